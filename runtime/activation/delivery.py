"""`Delivery`: the sink of a message that a durable actor sent with `Context.send`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

Failure = tuple[str, bool]
"""Why a delivery failed, and whether that counts as a try of the message."""


class Delivery:
    """One attempt to run a sent message on this node. It is never forwarded: if the actor moves, the sender repeats it.

    Attributes:
        message_id: The same in every attempt.
        sender: Names the sender's line. Empty for a turn of the runtime itself, whose argument is its work.
        number: Greater than the numbers of the sender's earlier messages.
        is_giving_up: Whether the message will not take effect, and the turn only records that.
        has_receipt: Whether the target has stored that it handled the message.
        ended: Resolves to None if the message has taken effect.
    """

    __slots__ = ("_judge", "ended", "has_receipt", "is_giving_up", "message_id", "number", "peer", "sender")

    def __init__(
        self, node_id: str, message_id: str, sender: str, number: int, judge: Callable[[BaseException], Failure]
    ) -> None:
        """Describe the attempt. `judge` is called at the moment when it fails."""
        self.peer, self.message_id, self.sender, self.number = node_id, message_id, sender, number
        self.is_giving_up = self.has_receipt = False
        self.ended: asyncio.Future[Failure | None] = asyncio.get_running_loop().create_future()
        self._judge = judge

    def reply(self, number: int, value: Any) -> None:
        """Note the success. The handler's result is dropped."""
        if not self.ended.done():
            self.ended.set_result(None)

    def fail(self, number: int, error: BaseException) -> None:
        """Note the failure."""
        if not self.ended.done():
            self.ended.set_result(self._judge(error))

    def item(self, number: int, value: Any) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

    def end(self, number: int) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

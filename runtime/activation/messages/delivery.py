"""The sinks of work that has an id instead of a caller: sent messages, and the code of runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ....security.identity import Identity

DeliveryFailure = tuple[str, bool]
"""Why a delivery failed, and whether that counts as a try of the message."""


@dataclass(slots=True, eq=False)
class WorkflowSink:
    """The sink of a run or a step. It takes no answer, because a record does.

    Attributes:
        peer: This node.
        message_id: The same each time that the code runs.
        caller: The client that has started the run.
        run_id: The id of the run's handle.
        try_number: In a step, the number of its try, from 1.
        emit: In a step, gives an item to the run's followers.
    """

    peer: str
    message_id: str
    caller: Identity | None
    run_id: str | None = None
    try_number: int | None = None
    emit: Callable[[object], None] | None = None

    def reply(self, number: int, value: Any = None) -> None:
        """Do nothing."""

    def fail(self, number: int, error: BaseException) -> None:
        """Do nothing."""

    item = end = reply


class DeliveryAttempt:
    """One attempt to run a sent message on this node. It is never forwarded: if the actor moves, the sender repeats it.

    Attributes:
        message_id: The same in every attempt.
        sender: Names the sender's line. Empty for a turn of the runtime itself, whose argument is its work.
        number: Greater than the numbers of the sender's earlier messages.
        is_giving_up: Whether the message will not take effect, and the turn only records that.
        run_id: The id for a run that the message begins, if its sender may look that run up.
        has_receipt: Whether the target has stored that it handled the message.
        follows: The sender's message before it, if that was begun at the same time.
        is_staged: Whether its turn has ended well, and waits for a shared commit.
        is_over: Whether the attempt has ended.
        failure: None unless it has ended without taking effect.
    """

    __slots__ = (
        "_judge",
        "_on_end",
        "_waiters",
        "failure",
        "follows",
        "has_receipt",
        "is_giving_up",
        "is_over",
        "is_staged",
        "message_id",
        "number",
        "peer",
        "run_id",
        "sender",
    )

    def __init__(
        self,
        node_id: str,
        message_id: str,
        sender: str,
        number: int,
        judge: Callable[[BaseException], DeliveryFailure],
        on_end: Callable[[DeliveryAttempt], None] | None = None,
    ) -> None:
        """Describe the attempt. `judge` is called at the moment when it fails, and `on_end` when it ends."""
        self.peer, self.message_id, self.sender, self.number = node_id, message_id, sender, number
        self.is_giving_up = self.has_receipt = self.is_staged = self.is_over = False
        self.run_id: str | None = None
        self.follows: DeliveryAttempt | None = None
        self.failure: DeliveryFailure | None = None
        self._judge, self._on_end = judge, on_end
        self._waiters: list[asyncio.Future[None]] = []

    def is_held_up(self) -> bool:
        """Return whether it must not run, because the message that it follows has not taken effect."""
        before, self.follows = self.follows, None
        if before is None:
            return False
        return before.failure is not None or before.is_giving_up or not (before.is_over or before.is_staged)

    def ended(self) -> asyncio.Future[None]:
        """Return a new future that resolves when the attempt ends. Cancelling it does not affect the attempt."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters = [one for one in self._waiters if not one.done()] if self._waiters else []
        self._waiters.append(waiter)
        if self.is_over:
            waiter.set_result(None)
        return waiter

    def end_with(self, failure: DeliveryFailure | None) -> None:
        """End the attempt, unless it has ended."""
        if self.is_over:
            return
        self.is_over, self.failure = True, failure
        if self._on_end is not None:
            self._on_end(self)
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    def reply(self, number: int, value: Any) -> None:
        """Note the success. The handler's result is dropped."""
        self.end_with(None)

    def fail(self, number: int, error: BaseException) -> None:
        """Note the failure."""
        if not self.is_over:
            self.end_with(self._judge(error))

    def item(self, number: int, value: Any) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

    def end(self, number: int) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

"""The reply targets of work that has an id instead of a waiting caller: the code of workflows, and durable messages.

A *sent* message is one of `Context.send`. It stays in its sender's outbox until a delivery has taken effect.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

DeliveryFailure = tuple[str, bool]
"""Why a delivery failed, and whether that counts as one of the message's limited tries."""


@dataclass(slots=True, eq=False)
class WorkflowReplyTarget:
    """The reply target of a workflow's run or step. It drops all answers, because the outcome goes into the history.

    It exists to tell the running code, through its envelope, on whose behalf it runs.

    Attributes:
        peer: The id of this node.
        message_id: The same each time that the code runs.
        caller: The client that has started the run.
        run_id: The id of the run's handle.
        try_number: In a step, the number of its try, from 1.
        emit: In a step, gives an item to the run's followers.
        finishes_before_move: In a step, whether a join waits for it even beyond ``drain_timeout``.
    """

    peer: str
    message_id: str
    caller: Identity | None
    run_id: str | None = None
    try_number: int | None = None
    emit: Callable[[object], None] | None = None
    finishes_before_move: bool = False

    def reply(self, number: int, value: Any = None) -> None:
        """Drop a result, an item or the end of a stream."""

    def fail(self, number: int, error: BaseException) -> None:
        """Drop an error."""

    item = reply
    end = reply


@dataclass(slots=True, eq=False, repr=False)
class DeliveryAttempt:
    """One attempt to run a sent message on this node, and the reply target of its turn.

    It is never forwarded: if the actor moves, the attempt fails, and the sender repeats the message.

    Attributes:
        peer: The id of this node.
        message_id: The same in every attempt.
        sender: Names the sender's sequence of messages. Empty for a turn of the runtime, whose argument is its work.
        number: Greater than the numbers of the sender's earlier messages.
        is_giving_up: Whether the message will not take effect, and the turn only records that.
        run_id: The id for a workflow run that the message begins, if its sender may look that run up.
        has_receipt: Whether the target has stored that it handled the message.
        follows: The attempt of the sender's previous message, if the two were begun together.
        is_staged: Whether its turn has succeeded, and waits for a shared commit.
        is_over: Whether the attempt has ended.
        failure: None unless it has ended without taking effect.
    """

    peer: str
    message_id: str
    sender: str
    number: int
    _judge: Callable[[BaseException], DeliveryFailure]
    """Classifies the attempt's error at the moment when it fails."""
    _on_end: Callable[[DeliveryAttempt], None] | None = None
    is_giving_up: bool = False
    has_receipt: bool = False
    is_staged: bool = False
    is_over: bool = False
    run_id: str | None = None
    follows: DeliveryAttempt | None = None
    failure: DeliveryFailure | None = None
    _waiters: Sequence[asyncio.Future[None]] = ()

    def is_held_up(self) -> bool:
        """Return whether this message must not run, because the sender's previous one has not taken effect.

        Ask once, as the turn begins: the link to the previous attempt is dropped.
        """
        previous = self.follows
        self.follows = None
        if previous is None:
            return False
        if previous.failure is not None or previous.is_giving_up:
            return True
        return not (previous.is_over or previous.is_staged)

    def ended(self) -> asyncio.Future[None]:
        """Return a new future that resolves when the attempt ends. Cancelling it does not affect the attempt."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiters = [other for other in self._waiters if not other.done()]  # without those that were cancelled
        waiters.append(waiter)
        self._waiters = waiters
        if self.is_over:
            waiter.set_result(None)
        return waiter

    def end_with(self, failure: DeliveryFailure | None) -> None:
        """End the attempt, with None for a success. Only the first call counts."""
        if self.is_over:
            return
        self.is_over = True
        self.failure = failure
        if self._on_end is not None:
            self._on_end(self)
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    # ---- as a reply target -----------------------------------------------------------------------

    def reply(self, number: int, value: Any) -> None:
        """End the attempt as a success. The handler's result is dropped."""
        self.end_with(None)

    def fail(self, number: int, error: BaseException) -> None:
        """End the attempt as a failure."""
        if not self.is_over:
            self.end_with(self._judge(error))

    def item(self, number: int, value: Any) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

    def end(self, number: int) -> None:
        """Raise `AssertionError`: a stream cannot be sent."""
        raise AssertionError("a sent message does not stream")

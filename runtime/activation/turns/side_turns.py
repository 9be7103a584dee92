"""The record of one activation's side turns: its running `read_only`, `background` and reentrant calls.

A side turn runs in a task of its own, concurrently with others. It is *blocking* if exclusive turns must wait for it.
That holds for all but streams and background calls, which may last for long.

At ``mailbox`` running background calls, the next one stays at the head of the queue, so order and backpressure work as
for any message. ``context.turn()`` goes ahead of the queue, so running calls can still finish.

Rejected: refusing that call, which would drop tells. A second queue, which would break the order of a sender's calls.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import NamedTuple

from ..messages.delivery import WorkflowReplyTarget
from ..messages.envelope import Envelope, ReplyTarget, key_of

NOTICE_DELAY = 0.25
"""Seconds that `on_terminated` keeps its place behind a message which waits for readers."""

BLOCK_GRACE = 5.0
"""Seconds for which the cancellation of a stream waits for the end of its `Context.turn` block."""

INDEX_AT = 2000
"""The number of side turns at which they are indexed in advance, so that the first search stays short."""


class SideTurn(NamedTuple):
    """One running side turn.

    Attributes:
        envelope: Its message.
        task: The task in which it runs.
        since: The monotonic time at which it began.
        is_blocking: Whether exclusive turns wait for it.
    """

    envelope: Envelope
    task: asyncio.Task[None]
    since: float
    is_blocking: bool


class SideTurns(dict[int, SideTurn]):
    """The running side turns by turn number. Change it only with `add` and `remove`.

    One is created for each reader of an otherwise idle actor, so the attributes have class defaults and there is no
    ``__init__``.

    Attributes:
        blocking: The number of turns that an exclusive turn must wait for.
        background: The number of background calls.
        steps: How many of those are steps of workflows, which do not count against the limit of background calls.
    """

    blocking = 0
    background = 0
    steps = 0

    _watched: tuple[int, Callable[[], None]] | None = None
    """The turn and the callback of `when_ended`."""
    _cancelled: dict[int, bool] | None = None
    """The turns that were cancelled, and whether `Context.cancel` did it."""
    _in_block: set[int] | None = None
    """The streams that are inside a `Context.turn` block."""
    _postponed: dict[int, asyncio.TimerHandle] | None = None
    """The cancellations that wait for the end of such a block, each with the timer that limits the wait."""
    _unblocked: asyncio.Future[None] | None = None
    """What the cell's task awaits in `unblocked`."""
    _timer: asyncio.TimerHandle | None = None
    """Limits that wait."""
    _by_call: dict[object, int] | None = None
    """Turn numbers by `key_of`. Built by the first search, because most side turns are never searched for."""

    # ---- the record ------------------------------------------------------------------------------

    def add(self, turn: int, side_turn: SideTurn) -> None:
        """Record a turn that has started."""
        self[turn] = side_turn
        envelope = side_turn.envelope
        self.blocking += side_turn.is_blocking
        self.background += envelope.message.options.background
        self.steps += type(envelope.reply_to) is WorkflowReplyTarget
        if self._by_call is not None:
            self._by_call[key_of(envelope)] = turn
        elif len(self) == INDEX_AT:
            self._index()

    def remove(self, turn: int) -> None:
        """Forget a turn that has ended, and wake whoever has waited for that."""
        envelope, task, _, is_blocking = self.pop(turn)
        self.blocking -= is_blocking
        self.background -= envelope.message.options.background
        self.steps -= type(envelope.reply_to) is WorkflowReplyTarget

        if self._by_call is not None:
            key = key_of(envelope)
            if self._by_call.get(key) == turn:  # a call that was sent twice has two turns with one key
                del self._by_call[key]
        if self._cancelled:
            self._cancelled.pop(turn, None)
            if self._postponed and turn in self._postponed:
                self._postponed.pop(turn).cancel()
        if self._in_block:
            self._in_block.discard(turn)

        if not self.blocking:
            self.wake()
        if self._watched is not None:
            watched_turn, callback = self._watched
            if watched_turn == turn:
                task.get_loop().call_soon(callback, context=Context())
                self._watched = None

    def when_ended(self, turn: int, callback: Callable[[], None]) -> None:
        """Call `callback` soon after a running turn has ended. It replaces an earlier callback."""
        self._watched = (turn, callback)

    def blocks(self, turn: int) -> bool:
        """Return whether a turn is running, and exclusive turns wait for it."""
        return turn in self and self[turn].is_blocking

    def turn_of(self, reply_to: ReplyTarget, number: int) -> int | None:
        """Return the number of the turn that handles a call, if there is one."""
        return self._index().get((reply_to, number))

    def holds(self, envelope: Envelope) -> bool:
        """Return whether a turn is handling this message."""
        return key_of(envelope) in self._index()

    def _index(self) -> dict[object, int]:
        if self._by_call is None:
            self._by_call = {key_of(side_turn.envelope): turn for turn, side_turn in self.items()}
        return self._by_call

    # ---- cancellation ----------------------------------------------------------------------------

    def cancel(self, turn: int, *, by_actor: bool = False) -> bool:
        """Cancel a turn's task, but only once, so that its clean-up is not interrupted. Return False the second time.

        A stream that is inside a `Context.turn` block is cancelled after the block, or after `BLOCK_GRACE`.
        """
        if self._cancelled is None:
            self._cancelled = {}
        if turn not in self or turn in self._cancelled:
            return False
        self._cancelled[turn] = by_actor
        task = self[turn].task
        if not self._is_in_block(turn):
            return task.cancel()
        if self._postponed is None:
            self._postponed = {}
        self._postponed[turn] = task.get_loop().call_later(BLOCK_GRACE, self._cancel_postponed, turn)
        return True

    def is_cancelled_by_actor(self, turn: int) -> bool:
        """Return whether `Context.cancel` has cancelled a turn."""
        return self._cancelled is not None and self._cancelled.get(turn, False)

    def enter_block(self, turn: int, task: object) -> None:
        """Shield a stream whose own task enters a `Context.turn` block: it may be a ``finally`` that saves its work."""
        side_turn = self.get(turn)
        if side_turn is not None and side_turn.envelope.message.streams and side_turn.task is task:
            if self._in_block is None:
                self._in_block = set()
            self._in_block.add(turn)

    def leave_block(self, turn: int, task: object) -> None:
        """End that shield. A postponed cancellation arrives where the stream next waits, unless in another block."""
        if not self._in_block or turn not in self._in_block or self[turn].task is not task:
            return
        self._in_block.remove(turn)
        if self._postponed and turn in self._postponed:
            loop = self[turn].task.get_loop()
            if not loop.is_closed():
                loop.call_soon(self._cancel_unless_in_block, turn)

    def _is_in_block(self, turn: int) -> bool:
        return self._in_block is not None and turn in self._in_block

    def _cancel_unless_in_block(self, turn: int) -> None:
        if not self._is_in_block(turn):
            self._cancel_postponed(turn)

    def _cancel_postponed(self, turn: int) -> None:
        """Carry out a postponed cancellation, unless that is done or the turn has ended."""
        if self._postponed and turn in self._postponed:
            self._postponed.pop(turn).cancel()
            self[turn].task.cancel()

    # ---- the wait of the cell's task -------------------------------------------------------------

    async def unblocked(self, *, is_timed: bool) -> None:
        """Wait until a turn ends and no blocking one is left, or for `wake`. If timed, wait at most `NOTICE_DELAY`.

        There can be only one waiter, so only the cell's own task may call this.
        """
        self._unblocked = asyncio.get_running_loop().create_future()
        if is_timed:
            self.limit_wait()
        try:
            await self._unblocked
        finally:
            if self._timer is not None:
                self._timer.cancel()
            self._unblocked = None
            self._timer = None

    def limit_wait(self) -> None:
        """Make a pending `unblocked` return within `NOTICE_DELAY`."""
        if self._unblocked is not None and self._timer is None:
            self._timer = self._unblocked.get_loop().call_later(NOTICE_DELAY, self.wake)

    def wake(self) -> None:
        """End a pending `unblocked`."""
        if self._unblocked is not None and not self._unblocked.done():
            self._unblocked.set_result(None)

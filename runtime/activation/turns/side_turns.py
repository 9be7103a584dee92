"""The side turns of one activation: its running `read_only`, `background` and reentrant calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context

from ..messages.delivery import WorkflowSink
from ..messages.envelope import Envelope, Sink, key_of

SideTurn = tuple[Envelope, "asyncio.Task[None]", float, bool]
"""(message, task, monotonic start time, whether it blocks exclusive turns)."""

NOTICE_DELAY = 0.25
"""Seconds that `on_terminated` keeps its place behind a message which waits for readers."""
BLOCK_GRACE = 5.0
"""Seconds for which the cancellation of a stream waits for its `Context.turn` block."""
INDEX_AT = 2000
"""The number of side turns at which they are indexed in advance, so that the first search stays short."""


class SideTurns(dict[int, SideTurn]):
    """The running side turns by turn number. Change it only with `add` and `remove`.

    Attributes:
        blocking: The number of turns that an exclusive turn must wait for: all but streams and background calls.
        background: The number of background calls.
        steps: How many of those are steps of runs, which take no room from the others.
    """

    blocking = background = steps = 0
    _watched: tuple[int, Callable[[], None]] | None = None
    _cancelled: dict[int, bool] | None = None
    _in_block: set[int] | None = None
    _postponed: dict[int, asyncio.TimerHandle] | None = None
    _unblocked: asyncio.Future[None] | None = None
    _timer: asyncio.TimerHandle | None = None
    _by_call: dict[object, int] | None = None
    """Turn numbers by `key_of`. Built by the first search, because most side turns are never looked for."""

    def add(self, turn: int, side_turn: SideTurn) -> None:
        """Record a turn that has started."""
        self[turn] = side_turn
        self.blocking += side_turn[3]
        self.background += side_turn[0].message.options.background
        self.steps += type(side_turn[0].sink) is WorkflowSink
        if self._by_call is not None:
            self._by_call[key_of(side_turn[0])] = turn
        elif len(self) == INDEX_AT:
            self._index()

    def remove(self, turn: int) -> None:
        """Forget a turn that has ended."""
        envelope, task, _, blocks = self.pop(turn)
        self.blocking -= blocks
        if self._by_call is not None and self._by_call.get(key := key_of(envelope)) == turn:
            del self._by_call[key]
        if self._cancelled:
            self._cancelled.pop(turn, None)
            if self._postponed and (timer := self._postponed.pop(turn, None)) is not None:
                timer.cancel()
        if self._in_block:
            self._in_block.discard(turn)
        self.background -= envelope.message.options.background
        self.steps -= type(envelope.sink) is WorkflowSink
        if not self.blocking:
            self.wake()
        if self._watched is not None and self._watched[0] == turn:
            task.get_loop().call_soon(self._watched[1], context=Context())
            self._watched = None

    def when_ended(self, turn: int, callback: Callable[[], None]) -> None:
        """Call `callback` soon after a running turn has ended. It replaces an earlier callback."""
        self._watched = turn, callback

    def cancel(self, turn: int, *, by_actor: bool = False) -> bool:
        """Cancel a turn's task only once, so that its clean-up is not interrupted. Return False the second time."""
        if self._cancelled is None:
            self._cancelled = {}
        if turn not in self or turn in self._cancelled:
            return False
        self._cancelled[turn] = by_actor
        task = self[turn][1]
        if not self._in_block or turn not in self._in_block:
            return task.cancel()
        self._postponed = self._postponed or {}
        self._postponed[turn] = task.get_loop().call_later(BLOCK_GRACE, self._cancel_postponed, turn, True)
        return True

    def enter_block(self, turn: int, task: object) -> None:
        """Postpone the cancellation of a stream that enters a block: it may be the ``finally`` that saves its work."""
        if turn in self and self[turn][0].message.streams and self[turn][1] is task:
            self._in_block = self._in_block or set()
            self._in_block.add(turn)

    def leave_block(self, turn: int, task: object) -> None:
        """Let a postponed cancellation arrive where the stream next waits, unless that is another block."""
        if self._in_block and turn in self._in_block and self[turn][1] is task:
            self._in_block.remove(turn)
            if self._postponed and turn in self._postponed and not (loop := self[turn][1].get_loop()).is_closed():
                loop.call_soon(self._cancel_postponed, turn, False)

    def _cancel_postponed(self, turn: int, is_overdue: bool) -> None:
        if self._postponed and turn in self._postponed and (is_overdue or turn not in (self._in_block or ())):
            self._postponed.pop(turn).cancel()
            self[turn][1].cancel()

    def is_cancelled_by_actor(self, turn: int) -> bool:
        """Return whether `Context.cancel` has cancelled a turn."""
        return self._cancelled is not None and self._cancelled.get(turn, False)

    async def unblocked(self, *, is_timed: bool) -> None:
        """Wait until a turn ends and no blocking one is left, for `wake`, or for `NOTICE_DELAY` if timed.

        Only the cell's drain task may wait.
        """
        self._unblocked = asyncio.get_running_loop().create_future()
        if is_timed:
            self.limit_wait()
        try:
            await self._unblocked
        finally:
            if self._timer is not None:
                self._timer.cancel()
            self._unblocked = self._timer = None

    def limit_wait(self) -> None:
        """Make a pending `unblocked` return within `NOTICE_DELAY`."""
        if self._unblocked is not None and self._timer is None:
            self._timer = self._unblocked.get_loop().call_later(NOTICE_DELAY, self.wake)

    def wake(self) -> None:
        """End a pending `unblocked`."""
        if self._unblocked is not None and not self._unblocked.done():
            self._unblocked.set_result(None)

    def blocks(self, turn: int) -> bool:
        """Return whether a turn is running, and exclusive turns wait for it."""
        return turn in self and self[turn][3]

    def turn_of(self, sink: Sink, number: int) -> int | None:
        """Return the number of the turn that handles a call, if there is one."""
        return self._index().get((sink, number))

    def holds(self, envelope: Envelope) -> bool:
        """Return whether a turn is handling this message."""
        return key_of(envelope) in self._index()

    def _index(self) -> dict[object, int]:
        if self._by_call is None:
            self._by_call = {key_of(side_turn[0]): turn for turn, side_turn in self.items()}
        return self._by_call

"""`Bursts`: spreads many pieces of background work that become ready together over iterations of the event loop.

One answer of the store, or one loop of tells, can make thousands of tasks ready. They would all run before the loop
reads a socket again. Here they wait in a line for each *kind* of work, and the lines take turns to start one timed
batch. This does not limit the requests that are with the store, so a distant database stays as busy. Pages are
read from the store whole, and only processed in batches, because smaller ones would cost round trips.

Unlike the work of `slices`, a piece runs users' code, whose cost cannot be estimated. It is measured instead: the tasks
that a batch has woken run in the next iteration, between two callbacks that read the clock.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from contextvars import Context
from functools import partial
from typing import Any, Final, NamedTuple

from ringcast._timing.batch_size import SLICE_SECONDS, BatchSize
from ringcast._timing.clock import monotonic
from ringcast._timing.yielding import call_after_pause

STORE_SLICE_SECONDS: Final = 0.01
"""The slice for deliveries of sent messages. They share statements, so shorter slices cost them their rate."""

BLOCKED_SECONDS: Final = 0.002
"""The time between two checks while all lines are blocked."""

BLOCKED_SECONDS_MAX: Final = 0.25
"""After this time a blocked line starts a batch anyway, because other work may keep it blocked for ever."""


class Kind(NamedTuple):
    """A kind of work, which has a line of its own.

    Attributes:
        name: Tells it from the others.
        slice_seconds: The time for one batch.
        is_blocked: Returns whether further pieces would only wait somewhere else, where that costs more.
    """

    name: Hashable
    slice_seconds: float = SLICE_SECONDS
    is_blocked: Callable[[], bool] | None = None


class _Line:
    """The pieces of one kind.

    Attributes:
        waiting: The function that starts each piece, in order. It gets the piece as its argument.
        batch_began: When the tasks of the latest batch began to run.
        ready_since: Since when only other work has kept it from starting the next.
    """

    def __init__(self, kind: Kind) -> None:
        self.waiting: OrderedDict[Hashable, Callable[[Any], None]] = OrderedDict()
        self.size = BatchSize(kind.slice_seconds)
        self.batch_began = monotonic()
        self.ready_since = self.batch_began

    def begin_batch(self) -> None:
        self.batch_began = monotonic()


class Bursts:
    """The background work of one node that waits for a later iteration."""

    def __init__(self) -> None:
        self._lines: dict[Kind, _Line] = {}
        """In the order of their turns. While there is any, a batch is running or scheduled."""
        self._first_passed_at: float | None = None
        """When the first task of this iteration called `wait`."""
        self._context = Context()

    @property
    def is_under_way(self) -> bool:
        """Whether any piece is waiting, or belongs to a batch whose tasks have yet to run."""
        return bool(self._lines)

    def add(self, kind: Kind, piece: Hashable, start: Callable[[Any], None]) -> None:
        """Have ``start(piece)`` called in a later iteration. It should wake a task. A waiting piece keeps its place."""
        if not self._lines:
            self._call_soon(call_after_pause, self._start_batch)
        if kind not in self._lines:
            self._lines[kind] = _Line(kind)
        self._lines[kind].waiting[piece] = start

    async def wait(self, kind: Kind, piece: Hashable) -> None:
        """Return at once if this iteration has time for a task's next step, and otherwise in a later one."""
        now = monotonic()
        if self._first_passed_at is None:
            self._first_passed_at = now
            self._call_soon(self._end_iteration)
        if kind in self._lines or now > self._first_passed_at + kind.slice_seconds:
            may_continue: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.add(kind, piece, partial(_wake, may_continue))
            await may_continue

    def hurry(self, kind: Kind, piece: Hashable) -> None:
        """Start a piece now if it is waiting, because it is no longer background work."""
        line = self._lines.get(kind)
        if line is not None and piece in line.waiting:
            start = line.waiting.pop(piece)
            start(piece)

    def length(self, kind: Kind) -> int:
        """Return how many pieces of a kind are waiting."""
        return len(self._lines[kind].waiting) if kind in self._lines else 0

    def hurry_oldest(self, kind: Kind) -> None:
        """Start the first piece of a kind that has some waiting."""
        self.hurry(kind, next(iter(self._lines[kind].waiting)))

    def hurry_all(self) -> None:
        """Start all waiting pieces now."""
        for kind, line in list(self._lines.items()):
            for piece in list(line.waiting):
                self.hurry(kind, piece)

    def _end_iteration(self) -> None:
        self._first_passed_at = None

    def _start_batch(self) -> None:
        """Start the oldest pieces of the line whose turn it is."""
        kind = self._next_kind()
        if kind is None:
            asyncio.get_running_loop().call_later(BLOCKED_SECONDS, self._start_batch, context=self._context)
            return
        line = self._lines[kind]
        count = min(line.size.count, len(line.waiting))
        began = monotonic()
        self._call_soon(line.begin_batch)
        try:
            for _ in range(count):
                piece, start = line.waiting.popitem(last=False)
                start(piece)
        finally:
            self._call_soon(self._end_batch, kind, count, monotonic() - began)

    def _next_kind(self) -> Kind | None:
        """Return the first kind that is not blocked, or that has been for too long."""
        now = monotonic()
        for kind, line in self._lines.items():
            if kind.is_blocked is None or not kind.is_blocked():
                return kind
            line.ready_since = now
            if now > line.batch_began + BLOCKED_SECONDS_MAX:
                return kind
        return None

    def _end_batch(self, kind: Kind, count: int, seconds_to_start: float) -> None:
        """Measure the batch whose tasks have just run, and let the next line have its turn after a pause."""
        now = monotonic()
        line = self._lines.pop(kind)
        if line.waiting:
            self._lines[kind] = line
            line.size.note_other_work(line.batch_began - line.ready_since, sharers=len(self._lines))
            line.size.note_batch(count, seconds_to_start + now - line.batch_began)
            line.ready_since = now
        if self._lines:
            call_after_pause(self._start_batch)

    def _call_soon(self, callback: Callable[..., None], *args: object) -> None:
        # The context is empty, so that no piece inherits the turn that happened to come first.
        asyncio.get_running_loop().call_soon(callback, *args, context=self._context)


def _wake(may_continue: asyncio.Future[None], piece: Hashable) -> None:
    if not may_continue.done():  # Its task may have been cancelled.
        may_continue.set_result(None)

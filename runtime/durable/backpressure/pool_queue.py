"""`PoolQueues`: where stored turns wait, without a timeout, before they ask an application's pool for a connection.

Pools serve their waiters in order. Only a few stored turns have a *slot* in that queue, so a caller finds few ahead of
it. A slot is given up as soon as the turn has its connection, so stored work can still use the whole pool.

A waiting turn blocks its actor. If a caller waits for that actor, the turn becomes *urgent*, and competes for separate
slots. That caller may even be a turn which holds the last connection. The wait in a slot has the usual timeouts, so the
queue always advances, and such a cycle ends as it would without this queue.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable
from contextvars import Context
from dataclasses import dataclass, field

from ringcast._timing.clock import monotonic

from .intake import ActorLoad
from .rules import ConnectWindow, FairQueue

SLOTS = 4
"""The stored turns in a pool's own queue. Taking a connection may need a round trip, so one would be too few."""

URGENT_SLOTS = 16
"""The same for urgent turns."""

CALLERS_PER_EXTRA_SLOT = 4
"""There is one more slot for so many other turns in the pool's queue, so that callers cannot starve stored work."""

CHECK_INTERVAL = 0.02
CHECKS_PER_SECOND = 5000
"""The least seconds between two searches for turns that have become urgent, and the most turns checked per second."""


@dataclass(slots=True, eq=False)
class StoredTurn:
    """A turn of stored work that needs a connection.

    Attributes:
        loads: What it counts as while it waits, for its own class and for that of its asker.
        is_urgent: Returns whether a caller is waiting for it to end.
        timeout: The most seconds for its whole wait. Only a turn whose asker will give up has one.
        has_slot: Set when it may ask the pool.
    """

    loads: tuple[ActorLoad, ...]
    is_urgent: Callable[[], bool]
    timeout: float | None = None
    has_slot: asyncio.Event = field(default_factory=asyncio.Event)

    def served(self, waited: float) -> None:
        """Tell its classes that it has got a connection after so many seconds."""
        # The load may have doubled since it joined the queue, and would now double again.
        has_time_to_spare = self.timeout is None or 4 * waited < self.timeout
        for load in self.loads:
            load.intake.served(has_time_to_spare=has_time_to_spare)


class _PoolLane:
    """Some slots, and the turns that wait for them. Handlers take turns."""

    def __init__(self, slots: int) -> None:
        self.waiting: FairQueue[StoredTurn] = FairQueue()
        self._slots = slots
        self._in_slots: set[StoredTurn] = set()

    def add(self, turn: StoredTurn) -> None:
        self.waiting.add(tuple((load.intake, load.handler) for load in turn.loads), turn)

    def discard(self, turn: StoredTurn) -> None:
        self.waiting.discard(turn)
        self._in_slots.discard(turn)

    def fill_slots(self, extra_slots: int) -> None:
        while self.waiting and len(self._in_slots) < self._slots + extra_slots:
            turn = self.waiting.pop()
            self._in_slots.add(turn)
            turn.has_slot.set()


class _PoolQueue:
    """The turns that need a connection of one pool. None stands for a turn that is not stored work."""

    def __init__(self) -> None:
        self.size = 0
        self.window = ConnectWindow()
        self._callers = 0
        self._normal = _PoolLane(SLOTS)
        self._urgent = _PoolLane(URGENT_SLOTS)
        self._loop = asyncio.get_running_loop()
        self._is_check_scheduled = False

    def join(self, turn: StoredTurn | None) -> None:
        self.size += 1
        if turn is None:
            self._callers += 1
        elif turn.is_urgent():
            self._urgent.add(turn)
        else:
            self._normal.add(turn)
        self._advance()

    def leave(self, turn: StoredTurn | None) -> None:
        self.size -= 1
        if turn is None:
            self._callers -= 1
        else:
            self._urgent.discard(turn)
            self._normal.discard(turn)
        if not self._loop.is_closed():  # The garbage collector may close a waiting coroutine that late.
            self._advance()

    def _advance(self) -> None:
        extra_slots = self._callers // CALLERS_PER_EXTRA_SLOT + self.window.size
        self._urgent.fill_slots(extra_slots)
        self._normal.fill_slots(extra_slots)
        if self._normal.waiting and not self._is_check_scheduled:
            self._is_check_scheduled = True
            delay = max(CHECK_INTERVAL, len(self._normal.waiting) / CHECKS_PER_SECOND)
            self._loop.call_later(delay, self._promote_urgent_turns, context=Context())

    def _promote_urgent_turns(self) -> None:
        """Find the turns whose actors have been called since. A hook in the mailbox would slow down every call."""
        self._is_check_scheduled = False
        for turn in [turn for turn in self._normal.waiting if turn.is_urgent()]:
            self._normal.discard(turn)
            self._urgent.add(turn)
        self._advance()


class PoolQueues:
    """The queues of one node. A pool has one only while some turn needs a connection from it."""

    def __init__(self) -> None:
        self._queues: dict[int, _PoolQueue] = {}
        """By the pool's `id`, because a pool need not be hashable."""

    @contextlib.asynccontextmanager
    async def slot(self, pool: object, turn: StoredTurn | None) -> AsyncGenerator[None]:
        """Enclose the taking of a connection. Stored work first waits for a slot; any other turn passes None."""
        queue = self._queues.get(id(pool))
        if queue is None:
            queue = self._queues[id(pool)] = _PoolQueue()
        queue.join(turn)
        began = monotonic()
        try:
            async with contextlib.AsyncExitStack() as waiting:
                if turn is not None:
                    if turn.timeout is not None:
                        await waiting.enter_async_context(asyncio.timeout(turn.timeout))
                    for load in turn.loads:
                        waiting.enter_context(load)
                        load.intake.at_pool[turn] = began
                        waiting.callback(load.intake.at_pool.pop, turn)
                    await turn.has_slot.wait()
                asked_at = monotonic()
                yield
                queue.window.connected(monotonic() - asked_at)
                if turn is not None:
                    turn.served(monotonic() - began)
        finally:
            queue.leave(turn)
            if not queue.size:
                del self._queues[id(pool)]

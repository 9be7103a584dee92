"""The single timer behind all reminders of a node, which paces those that are due together.

Each loop iteration serves a few active actors and activates a few idle ones. The pace drops while the store is behind,
because a store answers in groups and a large group would resume in one iteration.

A due actor whose class has too much stored work is *held* until the class's intake admits it; see `held_actors`.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic

from ....actors.ref import is_spawned
from ...activation.placement.class_names import stored_name
from ...flow.slices import UPDATE, SlicedWork
from ..rows.agenda import Agenda
from .held_actors import BATCH, HeldActors

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore
    from ..backpressure.intake import Intakes
    from ..turn.cell import TransactionalCell

LOOKAHEAD = 12.0
"""Seconds that a poll looks ahead. It exceeds the time between polls, so that a late one delays no reminder."""

HELD_PER_ACTIVATION = 32
"""So many actors are held in the time of one activation, so that those of other classes are reached soon."""

STORE_REQUESTS_MAX = 32
"""From this many paced requests to the store on, only one actor of each kind is served per `MIN_DELAY`."""

MIN_DELAY, MAX_DELAY = 0.001, 60.0
"""Bounds on the timer's delay in seconds. The wall clock may be adjusted during a long one."""

NOTED_MAX = 1000
"""How many of the reminders that were set after a clock jump are remembered, to be named in the log."""


class Alarms:
    """Schedules work by Unix time.

    Attributes:
        set_back: The seconds by which the clock has been set back so far; see `WallClock`.
    """

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        intakes: Intakes,
        find_handlers: Callable[[HostedClass, list[Any]], Awaitable[dict[Any, str]]],
    ) -> None:
        """`find_handlers` returns for which handlers some idle actors are due."""
        self._host = host
        self._store = store
        self._callbacks: Agenda[Callable[[], None]] = Agenda()
        self._idle: Agenda[tuple[HostedClass, Any]] = Agenda()
        self._intakes = intakes
        self._find_handlers = find_handlers
        self._held: dict[HostedClass, HeldActors] = {}
        self._timer: asyncio.Handle | None = None
        self._armed_for = math.inf
        self.set_back = 0.0
        self._noted: deque[tuple[float, str, str]] = deque(maxlen=NOTED_MAX)
        self.diverts: Callable[[HostedClass, Any], bool] = lambda kind, key: False
        """Takes over an actor that may be due only to expire, and returns whether it has."""
        self.is_diverted: Callable[[], bool] = lambda: False
        """Returns whether such work is under way."""
        host.wall_clock.listen(self._on_clock_jump)

    @property
    def earliest(self) -> float:
        """The Unix time of the first work, or infinity."""
        has_held = any(held.since for held in self._held.values())
        return 0.0 if has_held or self.is_diverted() else self._first

    @property
    def _first(self) -> float:
        return min(self._callbacks.earliest(), self._idle.earliest())

    def note_set(self, actor: str, reminder: str) -> None:
        """Remember that a reminder was given a fixed time, which may have been computed from a wrong clock."""
        self._noted.append((self._host.wall_clock.now(), actor, reminder))

    def _on_clock_jump(self, fall: float) -> None:
        """Set the timer anew. After a step back, have each actor look at its times."""
        if fall:
            self.set_back += fall
            for callback in list(self._callbacks):
                self._callbacks.put(callback, 0.0)
            now = self._host.wall_clock.now()
            while self._noted and self._noted[-1][0] > now:
                _, actor, reminder = self._noted.pop()
                what = "a reminder was set while the date was ahead; if its time came from that date, it fires late"
                self._host.log.warning(what, actor=actor, reminder=reminder, by_seconds=round(fall))
        if self._armed_for != -math.inf:
            self._armed_for = math.inf
            self._arm(self._first)

    def call_at(self, due: float, callback: Callable[[], None]) -> None:
        """Schedule a callback, or move it if it is scheduled."""
        self._callbacks.put(callback, due)
        self._arm(due)

    def cancel(self, callback: Callable[[], None]) -> None:
        """Remove a callback if it is scheduled."""
        self._callbacks.discard(callback)

    def expect(self, actor_class: HostedClass, key: Any, due: float) -> None:
        """Activate a keyed actor at the Unix time `due`, if this node still owns it then.

        Times more than `LOOKAHEAD` seconds away are left to a later poll.
        """
        if due - time.time() <= LOOKAHEAD and not is_spawned(key) and key not in self._held_since(actor_class):
            self._idle.put((actor_class, key), due)
            self._arm(due)

    def forget(self, actor_class: HostedClass, key: Any) -> None:
        """Undo `expect`."""
        self._idle.discard((actor_class, key))
        if actor_class in self._held:
            self._held[actor_class].discard(key)

    def stop(self) -> None:
        """Drop everything, and never set the timer again."""
        self._callbacks = Agenda()
        self._idle = Agenda()
        self._armed_for = -math.inf
        for held in self._held.values():
            held.clear()
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _arm(self, due: float) -> None:
        if due >= self._armed_for:
            return
        if self._timer is not None:
            self._timer.cancel()
        loop = self._host.loop
        wait = due - self._host.wall_clock.now()
        self._armed_for = due if wait > 0 else -math.inf
        if wait <= 0 and self._store.paced < STORE_REQUESTS_MAX:
            self._timer = loop.call_soon(self._ring, context=Context())
        else:
            self._timer = loop.call_later(min(max(wait, MIN_DELAY), MAX_DELAY), self._ring, context=Context())

    def _ring(self) -> None:
        now = self._host.wall_clock.now()
        self._armed_for = -math.inf
        try:
            for _ in range(BATCH if self._store.paced < STORE_REQUESTS_MAX else 1):
                if (callback := self._callbacks.take(now)) is not None:
                    callback()
                self._wake_next(now)
        finally:
            self._timer = None
            self._armed_for = math.inf
            self._arm(self._first)

    def _wake_next(self, now: float) -> None:
        """Wake the next idle actor that is due, or several if they are only held."""
        for _ in range(HELD_PER_ACTIVATION):
            actor = self._idle.take(now)
            if actor is None:
                return
            actor_class, key = actor
            if self._owns(actor_class, key) and not self.diverts(actor_class, key):
                self.wake(actor_class, key)
            if not self._held_since(actor_class):
                return

    def _owns(self, actor_class: HostedClass, key: Any) -> bool:
        host = self._host
        return (
            actor_class.is_here
            and host.router.stopped is None
            and host.classes.owner_or_none(actor_class, key) == host.node_id
        )

    def wake(self, actor_class: HostedClass, key: Any) -> None:
        """Activate a keyed actor, if this node owns it, as soon as its class takes more stored work."""
        is_in_memory = key in actor_class.cells
        if is_in_memory or (not self._held_since(actor_class) and self._intakes.of(actor_class).try_admit()):
            self._activate(actor_class, key)
        else:
            self._hold(actor_class, key)

    def _activate(self, actor_class: HostedClass, key: Any) -> None:
        if not self._owns(actor_class, key):
            return
        cell = actor_class.cells.get(key) or self._host.activate(actor_class, key)
        if cell.actor is None and cell.task is None:
            cast("TransactionalCell", cell).is_dormant = True
            cell.start()
        else:
            self._store.claims.insist(cell)

    # ---- held actors -----------------------------------------------------------------------------

    def _hold(self, actor_class: HostedClass, key: Any) -> None:
        if actor_class not in self._held:
            self._held[actor_class] = HeldActors(
                self._host,
                self._intakes.of(actor_class),
                activate=partial(self._activate, actor_class),
                after_due_ticks=self._call_for_next_batch,
                find_handlers=partial(self._find_handlers, actor_class),
            )
        self._held[actor_class].add(key)

    def _call_for_next_batch(self, callback: Callable[[], None]) -> None:
        """Schedule a callback that activates `BATCH` held actors. While the store is behind, it waits for each one."""
        pause = 0.0 if self._store.paced < STORE_REQUESTS_MAX else BATCH * MIN_DELAY
        self.call_at(self._host.wall_clock.now() + pause, callback)

    def _held_since(self, actor_class: HostedClass) -> dict[Any, float]:
        """Return the keys of a class's held actors, with the monotonic time since when each is held."""
        return self._held[actor_class].since if actor_class in self._held else {}

    def held_period(self, actor_class: HostedClass, key: Any) -> tuple[float, float] | None:
        """If an actor is held, return the Unix time at which that began, and the present one."""
        if key not in self._held_since(actor_class):
            return None
        now = self._host.wall_clock.now()
        return now - (monotonic() - self._held_since(actor_class)[key]), now

    def describe_held(self) -> Iterator[tuple[str, int, float]]:
        """Yield each class that has held actors, their number, and the monotonic time when the first was held."""
        for actor_class, held in self._held.items():
            if held.since:
                yield stored_name(actor_class.actor), len(held.since), next(iter(held.since.values()))

    def view_changed(self) -> None:
        """Forget the held actors that now belong to another node."""

        def forget_moved() -> SlicedWork:
            for actor_class, held in list(self._held.items()):
                for key in list(held.since):
                    if not self._owns(actor_class, key):
                        held.discard(key)
                    yield UPDATE

        if self._held:
            self._host.run_in_slices(forget_moved())

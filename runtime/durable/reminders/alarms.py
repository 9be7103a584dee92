"""The single timer behind all reminders of a node, which paces those that are due together.

Each loop iteration serves a few active actors and activates a few idle ones. The pace drops while the store is behind,
because a store answers in groups and a large group would resume in one iteration.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any, cast

from ....actors.ref import is_spawned
from ..rows.agenda import Agenda

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore
    from ..turn.cell import TransactionalCell

LOOKAHEAD = 12.0
"""Seconds that a poll looks ahead. It exceeds the time between polls, so that a late one delays no reminder."""

BATCH = 8
"""The active actors, and the idle actors, that are served in one loop iteration."""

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

    def __init__(self, host: Host, store: NodeStore) -> None:
        self._host, self._store = host, store
        self._callbacks: Agenda[Callable[[], None]] = Agenda()
        self._idle: Agenda[tuple[HostedClass, Any]] = Agenda()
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
        return 0.0 if self.is_diverted() else self._first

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

    def expect(self, kind: HostedClass, key: Any, due: float) -> None:
        """Activate a keyed actor at the Unix time `due`, if this node still owns it then.

        Times more than `LOOKAHEAD` seconds away are left to a later poll.
        """
        if due - time.time() <= LOOKAHEAD and not is_spawned(key):
            self._idle.put((kind, key), due)
            self._arm(due)

    def forget(self, kind: HostedClass, key: Any) -> None:
        """Undo `expect`."""
        self._idle.discard((kind, key))

    def stop(self) -> None:
        """Drop everything, and never set the timer again."""
        self._callbacks, self._idle, self._armed_for = Agenda(), Agenda(), -math.inf
        if self._timer is not None:
            self._timer.cancel()

    def _arm(self, due: float) -> None:
        if due >= self._armed_for:
            return
        if self._timer is not None:
            self._timer.cancel()
        loop, wait = self._host.loop, due - self._host.wall_clock.now()
        self._armed_for = due if wait > 0 else -math.inf
        if wait <= 0 and self._store.paced < STORE_REQUESTS_MAX:
            self._timer = loop.call_soon(self._ring, context=Context())
        else:
            self._timer = loop.call_later(min(max(wait, MIN_DELAY), MAX_DELAY), self._ring, context=Context())

    def _ring(self) -> None:
        now, self._armed_for = self._host.wall_clock.now(), -math.inf
        try:
            for _ in range(BATCH if self._store.paced < STORE_REQUESTS_MAX else 1):
                if (callback := self._callbacks.take(now)) is not None:
                    callback()
                if (actor := self._idle.take(now)) is not None and self._owns(*actor) and not self.diverts(*actor):
                    self.wake(*actor)
        finally:
            self._timer, self._armed_for = None, math.inf
            self._arm(self._first)

    def _owns(self, kind: HostedClass, key: Any) -> bool:
        host = self._host
        return kind.is_here and host.router.stopped is None and host.kinds.owner_or_none(kind, key) == host.node_id

    def wake(self, kind: HostedClass, key: Any) -> None:
        """Activate a keyed actor now, if this node owns it."""
        if not self._owns(kind, key):
            return
        cell = kind.cells.get(key) or self._host.activate(kind, key)
        if cell.actor is None and cell.task is None:
            cast("TransactionalCell", cell).is_dormant = True
            cell.start()
        else:
            self._store.claims.insist(cell)

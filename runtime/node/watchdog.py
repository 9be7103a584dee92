"""The watchdog: says who keeps the application's loop to itself.

A node whose loop stands still is alive, for its membership answers from a thread of its own, but
it makes no progress. The loop beats once in `BEAT` seconds; a thread looks at the beat, and when it
is late, names the code that runs. After a much longer time the node is given up.

That the loop is late says nothing of its code while the whole process stood still: it was stopped (Ctrl+Z,
``docker pause``), or its machine slept or was saved and restored. Then the thread has not looked in time either, and
the process has used no processor. Such time does not count, whichever of the two threads wakes first. Code that
computes without letting go of Python's global lock holds the thread up, too, but that uses the processor.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import traceback
from collections.abc import Callable
from time import monotonic, process_time

from ringcast.logger import get_logger

from ...discovery.threads import TickThread

BEAT = 0.25
"""Seconds between two beats, and between two looks at them."""


class Watchdog:
    """Watches one node's loop from a thread."""

    def __init__(self, node_id: str, limit: float, stuck_after: float, give_up: Callable[[], None]) -> None:
        """Complain when the loop has stood still for `limit` seconds; give up, once, after `stuck_after`."""
        self.lag_max = 0.0
        self._limit = limit
        self._stuck_after = stuck_after
        self._give_up = give_up
        self._log = get_logger("ringcast").bind(node=node_id)
        self._beat = 0.0
        self._told = 0.0
        self._looked = self._used = 0.0
        """When the thread looked last, and how much processor time the process had used by then."""
        self._away = self._away_at_beat = 0.0
        """Seconds for which the process stood still, by now and by the last beat."""
        self._thread = TickThread(f"ringcast watchdog {node_id}", BEAT, self._look)

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Begin; called on the loop's thread."""
        self._loop = loop
        self._watched = threading.get_ident()
        self._looked, self._used = monotonic(), process_time()
        self._on_beat()
        self._thread.start()

    def stop(self) -> None:
        """End; returns at once, and the thread soon after."""
        self._thread.stop()
        self._handle.cancel()

    def _on_beat(self) -> None:
        now = monotonic()
        if self._beat:
            self.lag_max = max(self.lag_max, self._late(now) - self._stood_still(now))
        self._beat, self._away_at_beat = now, self._away
        self._handle = self._loop.call_later(BEAT, self._on_beat)

    def _late(self, now: float) -> float:
        """Return for how long the loop has been late, as far as the thread knows."""
        return now - self._beat - BEAT - (self._away - self._away_at_beat)

    def _stood_still(self, now: float) -> float:
        """Return for how long the process did not run since the thread looked last."""
        overdue = now - self._looked - BEAT
        is_long = overdue > max(BEAT, self._limit / 2)  # a busy machine lets threads wait for a moment, too
        return overdue if is_long and process_time() - self._used < overdue / 2 else 0.0

    def _look(self) -> bool:
        """Look at the beat; return whether to look again."""
        now = monotonic()
        paused = self._stood_still(now)
        self._away += paused  # first, for the loop may beat in between
        self._looked, self._used = now, process_time()
        if paused >= self._limit:
            self._log.warning(
                "this process did not run: it was stopped, or its machine was; it goes on", for_seconds=round(paused, 1)
            )
        beat, late = self._beat, self._late(now)
        if late >= self._stuck_after:
            self._log.critical("the event loop stood still for too long: the node is given up", for_seconds=late)
            self._give_up()
            return False
        if late < self._limit or beat == self._told:
            return True
        self._told = beat
        frame = sys._current_frames().get(self._watched)
        where = "".join(traceback.format_stack(frame, limit=8)) if frame is not None else "unknown"
        self._log.warning(
            "the event loop stands still: a handler blocks it; use await, or asyncio.to_thread",
            for_seconds=round(late, 1),
            stack=where,
        )
        return True

"""The rule for log lines that repeat, as during an outage of the store or a flood of dead letters.

The first few lines of a kind are written. After that, one is written each minute for as long as the flood lasts: the
latest, with the number of those that were left out before it. A minute without any makes the next ones news again.
"""

import asyncio
import contextlib
from collections.abc import Callable, Hashable
from contextvars import Context
from dataclasses import dataclass

from ringcast._timing.clock import monotonic

PERIOD, BURST = 60.0, 10
"""Seconds between the lines of a flood, and the number of lines that are written before it counts as one."""

KINDS_MAX = 2000

Write = Callable[[int], object]
"""Writes a line, given the number of like lines that were left out since the one before."""


@dataclass(slots=True)
class _Period:
    began: float
    allowance: int
    held: int = 0
    latest: Write | None = None


class RepeatedLines:
    """The recent lines of all nodes of a process. It takes no lock, so a race of two threads can miscount."""

    def __init__(self) -> None:
        self._periods: dict[tuple[object, Hashable], _Period] = {}

    def offer(self, node: object, kind: Hashable, write: Write, burst: int = BURST) -> None:
        """Write a line now, or hold it back. Without an event loop, held lines are counted by the next one."""
        key = (node, kind)
        now = monotonic()
        period = self._periods.get(key)
        if period is None or not 0 <= now - period.began < PERIOD:
            held = 0 if period is None else period.held
            self._begin(key, 0 if held else burst - 1)
            write(held)
        elif period.allowance:
            period.allowance -= 1
            write(0)
        else:
            if not period.held:
                with contextlib.suppress(RuntimeError):
                    left = period.began + PERIOD - now
                    asyncio.get_running_loop().call_later(left, self._on_due, key, period.began, context=Context())
            period.held = period.held + 1
            period.latest = write

    def flush(self, node: object) -> None:
        """Write what is held back for a node that ends, and forget the node."""
        for key in list(self._periods):
            if key[0] == node:
                self._end(key)

    def _begin(self, key: tuple[object, Hashable], allowance: int) -> None:
        self._periods.pop(key, None)
        self._periods[key] = _Period(monotonic(), allowance)
        if len(self._periods) > KINDS_MAX:
            self._end(next(iter(self._periods.copy())))

    def _on_due(self, key: tuple[object, Hashable], began: float) -> None:
        if (period := self._periods.get(key)) is not None and period.began == began:
            self._end(key)
            self._begin(key, 0)

    def _end(self, key: tuple[object, Hashable]) -> None:
        if (period := self._periods.pop(key, None)) is not None and period.latest is not None:
            with contextlib.suppress(Exception):  # the application's log configuration must not fail a leaving node
                period.latest(period.held - 1)


repeated_lines = RepeatedLines()
"""A simulation replaces it with one of its own."""

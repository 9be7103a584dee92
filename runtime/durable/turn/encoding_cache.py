"""`EncodingCache`: keeps the packed records of a state for as long as it is packed often; see `codec.reuse`.

They take about as much memory as the state, and keeping them takes about as long as packing it. So an actor that is
seldom called keeps none, and one that has fallen idle drops them.
"""

from __future__ import annotations

import asyncio
from contextvars import Context

from ...codec.reuse import KeptRecords

LEAST_BYTES = 512
"""The size from which a state may have enough records."""

PERIOD, PACKINGS = 10.0, 3
"""Records are kept after so many packings, until so many seconds have passed without one. It may take twice that."""


class EncodingCache:
    """The recent packings of one state."""

    __slots__ = ("_count", "_is_used", "_kept", "_loop", "_timer")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count, self._is_used = 0, False
        self._kept: KeptRecords | None = None
        self._timer: asyncio.TimerHandle | None = None

    def records(self) -> KeptRecords | None:
        """Count a packing, and return the records to pack with, if any."""
        self._is_used = True
        if self._timer is None:
            self._look()
        if self._kept is None:
            self._count += 1
            self._kept = KeptRecords() if self._count >= PACKINGS else None
        return self._kept

    def _look(self) -> None:
        if self._is_used:
            self._is_used, self._timer = False, self._loop.call_later(PERIOD, self._look, context=Context())
        else:
            self.drop()

    def drop(self) -> None:
        """Forget the records."""
        if self._timer is not None:
            self._timer.cancel()
        self._count, self._kept, self._timer = 0, None, None

"""`EncodingCache`: decides whether a state is saved so often that the encodings of its records are worth caching.

With a cache, a save encodes only the records that have changed; `codec.reuse` does that. The cache takes about as much
memory as the state, and filling it takes about as long as encoding the state. So an actor that is seldom called gets
none, and one that has fallen idle loses it.

Without the GIL, no state gets a cache. There, Python stops all threads whenever it is asked what a record refers to.
Beside a thread that computes, that takes many times as long as encoding the record.
"""

import asyncio
from contextvars import Context

from ringcast.interpreter.gil import is_gil_off

from ...codec.reuse import KeptRecords

CACHE_FROM_BYTES = 512
"""The encoded size from which a state may have enough records for a cache to pay."""

CACHE_AFTER_ENCODINGS = 3
"""How often a state is encoded, without an idle period between, before it gets a cache."""

IDLE_PERIOD = 10.0
"""Seconds between two checks for idleness. The cache is dropped after a whole period without an encoding."""


class EncodingCache:
    """Counts the recent encodings of one state, and holds its cache while there are enough."""

    __slots__ = ("_encodings", "_loop", "_records", "_timer", "_was_used")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._encodings = 0
        self._was_used = False
        """Whether the state was encoded since the last check."""
        self._records: KeptRecords | None = None
        self._timer: asyncio.TimerHandle | None = None

    def use(self) -> KeptRecords | None:
        """Count an encoding that is about to be made. Return the cache for it, or None if the state has earned none."""
        self._was_used = True
        if self._timer is None:
            self._check_idleness()  # starts the timer
        if self._records is None:
            self._encodings += 1
            if self._encodings >= CACHE_AFTER_ENCODINGS and not is_gil_off():
                self._records = KeptRecords()
        return self._records

    def _check_idleness(self) -> None:
        """Drop the cache if it was not used since the last check. Otherwise check again after another period."""
        if not self._was_used:
            self.drop()
            return
        self._was_used = False
        self._timer = self._loop.call_later(IDLE_PERIOD, self._check_idleness, context=Context())

    def drop(self) -> None:
        """Free the cache, and count from zero again."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._records = None
        self._encodings = 0

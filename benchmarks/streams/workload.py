"""The events, and the arithmetic that every system runs on them. The peer imports this too."""

import json
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import ClassVar

WINDOW = 20
"""One event in this many closes a window, with few keys or many."""


@dataclass
class Totals:
    """The state of one key. Its checksum differs after a lost, repeated or reordered event."""

    checksum: int = 0
    window_sum: int = 0

    first_event_at: ClassVar[float] = 0.0
    """When this process handled its first event. The measurement leaves out imports and connecting to the broker."""

    def add(self, value: bytes) -> int | None:
        """Count an event, and return the sum of the window that it closes, if any."""
        if not Totals.first_event_at:
            Totals.first_event_at = time.perf_counter()
        reading: dict[str, int] = json.loads(value)
        self.checksum = (self.checksum * 31 + reading["amount"]) % (2**31 - 1)
        self.window_sum += reading["amount"]
        if reading["time"] % WINDOW:
            return None
        closed = self.window_sum
        self.window_sum = 0
        return closed


def events(keys: int, count: int) -> Iterator[tuple[int, bytes]]:
    """Yield keys and values. The keys take turns, which leaves a batch the fewest events for each."""
    for number in range(count):
        turn, key = divmod(number, keys)
        yield key, json.dumps({"time": key + turn, "amount": 1 + number % 997}).encode()


def expected(keys: int, count: int) -> tuple[dict[str, int], int]:
    """Return each key's checksum, and the sum of all closed windows. Call it before the measurement."""
    states: dict[str, Totals] = defaultdict(Totals)
    closed = sum(states[str(key)].add(value) or 0 for key, value in events(keys, count))
    Totals.first_event_at = 0.0
    return {key: state.checksum for key, state in states.items()}, closed

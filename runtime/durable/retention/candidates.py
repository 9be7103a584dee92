"""`Candidates`: the queue in which rows or receipts wait until the collector tries to remove them. No I/O."""

from collections.abc import Mapping
from typing import NamedTuple

ATTEMPTS_MAX = 8
"""How often the collector tries to remove a candidate before it leaves it to the next walk."""


class Candidate[V](NamedTuple):
    """The details of a row or a receipt, the monotonic time of the next attempt, and the attempts left."""

    value: V
    ready_at: float
    attempts_left: int


class Candidates[K, V]:
    """Candidates by key, oldest first. Forgetting one is harmless, because a walk finds it again."""

    def __init__(self, delay: float) -> None:
        """Let each candidate wait for `delay` seconds before each attempt."""
        self._delay = delay
        self._waiting: dict[K, Candidate[V]] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def __contains__(self, key: K) -> bool:
        return key in self._waiting

    def add(self, key: K, value: V, now: float, attempts: int = ATTEMPTS_MAX) -> None:
        """Add a candidate. If it is already waiting, its delay and its attempts start again."""
        self._waiting.pop(key, None)  # This moves it to the end, which keeps the dict sorted by time.
        self._waiting[key] = Candidate(value, now + self._delay, attempts)

    def take_ready(self, now: float) -> dict[K, Candidate[V]]:
        """Remove and return the candidates whose delay has passed."""
        ready: dict[K, Candidate[V]] = {}
        for key, candidate in self._waiting.items():
            if candidate.ready_at > now:
                break
            ready[key] = candidate
        for key in ready:
            del self._waiting[key]
        return ready

    def put_back(self, taken: Mapping[K, Candidate[V]], now: float, capacity: int, *, was_attempted: bool) -> None:
        """Let candidates wait for another attempt, if they have one left and fewer than `capacity` are waiting."""
        for key, candidate in taken.items():
            attempts_left = candidate.attempts_left - 1 if was_attempted else candidate.attempts_left
            # A key that was added again in the meantime has a newer value.
            if key not in self._waiting and attempts_left > 0 and len(self._waiting) < capacity:
                self._waiting[key] = Candidate(candidate.value, now + self._delay, attempts_left)

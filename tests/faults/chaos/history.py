"""The history of a service's replicas, and its checks. Times are on the machine's monotonic clock."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import pairwise

from .replica import KEYS, PLAIN

__all__ = ["Call", "History", "Turn"]


@dataclass(frozen=True, slots=True, order=True)
class Turn:
    """A turn, as its handler has reported it. `activation` is a random name."""

    at: float
    key: str
    activation: str
    epoch: int
    pid: int = 0


@dataclass(frozen=True, slots=True, order=True)
class Call:
    """A call that a process has made, with the count in its reply or else its error."""

    replied: float
    key: str
    sent: float
    count: int
    error: str
    pid: int


@dataclass(slots=True)
class History:
    """All turns and calls, in any order."""

    turns: list[Turn] = field(default_factory=list[Turn])
    calls: list[Call] = field(default_factory=list[Call])

    def served_after(self, since: float, pids: Collection[int]) -> float:
        """Return the seconds from `since` until each process has had a reply of each key; infinity if one has not.

        A call that was sent earlier counts only if it has waited, so that no reply from before a fault counts.
        """
        first = {(pid, key): math.inf for pid in pids for key in KEYS}
        for call in self.calls:
            is_later = call.sent >= since or call.replied >= max(since, call.sent + 1.0)
            if is_later and not call.error and (call.pid, call.key) in first:
                first[call.pid, call.key] = min(first[call.pid, call.key], call.replied - since)
        return max(first.values())

    def failures(self, since: float = 0.0) -> list[str]:
        """Describe the calls that have failed after a time."""
        return [f"{call.key}: {call.error}" for call in self.calls if call.error and call.replied >= since]

    def restarted(self, since: float) -> list[str]:
        """Return the plain keys that have had a new activation after a time."""
        before = {turn.activation for turn in self.turns if turn.at < since}
        return sorted({turn.key for turn in self.turns if turn.key in PLAIN and turn.activation not in before})

    def hosted_by(self, pids: Collection[int], at: float) -> list[str]:
        """Return the keys whose last turn before a time has run in one of these processes."""
        last = {turn.key: turn.pid for turn in sorted(self.turns) if turn.at < at}
        return [key for key, pid in last.items() if pid in pids]

    def longest_pause(self, keys: Collection[str], since: float, until: float) -> float:
        """Return the longest time of a period in which one of the keys has had no turn."""
        times = [sorted(turn.at for turn in self.turns if turn.key == key and since < turn.at < until) for key in keys]
        return max((end - start for ats in times for start, end in pairwise((since, *ats, until))), default=0.0)

    def violations(self) -> list[str]:
        """Describe each key that has acted twice, each epoch that has fallen, and each save that was lost."""
        return [*self._double_acts(), *self._lost_saves()]

    def _double_acts(self) -> Iterable[str]:
        last: dict[str, Turn] = {}
        replaced: set[str] = set()
        for turn in sorted(self.turns):
            before = last.get(turn.key, turn)
            if turn.activation != before.activation:
                replaced.add(before.activation)
                if turn.activation in replaced:
                    yield f"{turn.key} acted in epoch {turn.epoch} after its successor of epoch {before.epoch}"
                elif turn.epoch < before.epoch:
                    yield f"the epoch of {turn.key} fell from {before.epoch} to {turn.epoch}"
            last[turn.key] = turn

    def _lost_saves(self) -> Iterable[str]:
        """Each count is acknowledged once, and lies above all that were acknowledged before its call was sent."""
        acknowledged: dict[str, list[Call]] = defaultdict(list)
        for call in self.calls:
            if call.key not in PLAIN and not call.error:
                acknowledged[call.key].append(call)
        for key, calls in acknowledged.items():
            higher_replied, higher = math.inf, math.inf
            for call in sorted(calls, key=lambda call: -call.count):
                if call.count == higher or higher_replied < call.sent:
                    yield f"{key} lost a save: it counted to {call.count} again"
                higher_replied, higher = min(higher_replied, call.replied), call.count

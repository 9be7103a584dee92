"""`DeviceRests`: the submitter's rule for a device on which a function keeps failing. Pure.

A broken device fails each task at once, so it is always free, and would use up a backlog before a healthy one has
finished its first task. After a few failures in a row it therefore waits until the function has an outcome elsewhere.
If that is a success, the device *rests* for the function, and then gets one task to show whether it has recovered. If
the function fails everywhere, nothing rests.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

FAILURES_MAX = 3
"""So many failures in a row make a device suspect."""

WAIT_SECONDS = 1.0
"""How long a suspect device waits before it asks again. In the first such wait, the others may still be starting."""

REST_SECONDS = (60.0, 240.0, 600.0)
"""The first, second and further rests. Each ends with a task that may fail."""


class DevicePlace(NamedTuple):
    """The devices on which one chunk runs."""

    node: str
    devices: tuple[str, ...]


class DeviceRest(NamedTuple):
    """For how long a function keeps off some devices, and whether it is known to succeed elsewhere."""

    seconds: float
    has_succeeded_elsewhere: bool


@dataclass(slots=True)
class _DeviceOutcomes:
    """What has become of one function's tasks in one place. The first three fields describe the failures in a row."""

    failures: int = 0
    first_failed_at: float = -math.inf
    last_failed_at: float = -math.inf
    succeeded_at: float = -math.inf

    @property
    def is_suspect(self) -> bool:
        return self.failures >= FAILURES_MAX


class DeviceRests:
    """The outcomes of one submitter's tasks on devices."""

    def __init__(self) -> None:
        self._outcomes: dict[str, dict[DevicePlace, _DeviceOutcomes]] = {}

    def count(self, function: str, place: DevicePlace, now: float, *, has_failed: bool) -> None:
        """Record the outcome of a task."""
        places = self._outcomes.setdefault(function, {})
        if not has_failed:
            places[place] = _DeviceOutcomes(succeeded_at=now)
            return
        outcomes = places.setdefault(place, _DeviceOutcomes())
        if not outcomes.failures:
            outcomes.first_failed_at = now
        outcomes.failures += 1
        outcomes.last_failed_at = now

    def is_suspect(self, function: str, place: DevicePlace) -> bool:
        """Return whether a function keeps failing in a place."""
        outcomes = self._outcomes.get(function, {}).get(place)
        return outcomes is not None and outcomes.is_suspect

    def rest(self, function: str, place: DevicePlace, busy: Collection[DevicePlace], now: float) -> DeviceRest | None:
        """Return the rest of a suspect place that asks for a task, or None if it gets one.

        `busy` has the places in which the function is running.
        """
        places = self._outcomes[function]
        own = places[place]
        length = REST_SECONDS[min(own.failures - FAILURES_MAX, len(REST_SECONDS) - 1)]
        seconds_left = own.last_failed_at + length - now
        if seconds_left <= 0:
            return None
        if any(not other.is_suspect and other.succeeded_at >= own.first_failed_at for other in places.values()):
            return DeviceRest(seconds_left, has_succeeded_elsewhere=True)
        is_new_suspect = own.failures == FAILURES_MAX and now < own.last_failed_at + WAIT_SECONDS
        if is_new_suspect or any(not self.is_suspect(function, other) for other in busy):
            return DeviceRest(WAIT_SECONDS, has_succeeded_elsewhere=False)
        return None

    def forget(self, node: str) -> list[tuple[str, DevicePlace]]:
        """Forget a node that is gone. Return the suspects of its functions, which may have rested for its successes."""
        suspects: list[tuple[str, DevicePlace]] = []
        for function, places in self._outcomes.items():
            gone = [place for place in places if place.node == node]
            for place in gone:
                del places[place]
            suspects += [(function, place) for place, outcomes in places.items() if gone and outcomes.is_suspect]
        return suspects

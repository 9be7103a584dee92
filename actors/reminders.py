"""Schedules for `Context.remind`.

A reminder is stored with the actor's state, and fired by the node that owns the actor when it is due. A tick that no
node could fire on time is *missed*.
"""

from __future__ import annotations

from datetime import datetime
from typing import Literal, get_args

from ringcast.values import dataclass

__all__ = ["At", "Every", "Misfire"]

Misfire = Literal["once", "skip", "all"]


@dataclass(frozen=True, slots=True)
class At:
    """A reminder schedule that fires once. If the time is missed, it fires as soon as possible afterwards.

    Attributes:
        when: A timezone-aware datetime, or a Unix timestamp in seconds.
    """

    when: datetime | float

    def __post_init__(self) -> None:
        """Raise `TypeError` unless `when` is an aware datetime or a timestamp."""
        if isinstance(self.when, datetime):
            if self.when.tzinfo is None:
                raise TypeError(
                    f"At({self.when!r}) is ambiguous across machines: give it a time zone, such as "
                    f"datetime(…, tzinfo=timezone.utc)"
                )
        elif isinstance(self.when, bool) or not isinstance(self.when, (int, float)) or not abs(self.when) < 1e12:
            raise TypeError(f"At({self.when!r}): it takes a datetime with a time zone, or Unix seconds")

    @property
    def seconds(self) -> float:
        """The time in Unix seconds."""
        return self.when.timestamp() if isinstance(self.when, datetime) else float(self.when)


@dataclass(frozen=True, slots=True)
class Every:
    """A reminder schedule that fires periodically, starting after one period.

    Attributes:
        seconds: The period.
        misfire: How to catch up on missed ticks: ``"once"`` fires one tick for all of them, ``"skip"`` fires none, and
            ``"all"`` fires each.
    """

    seconds: float
    misfire: Misfire = "once"

    def __post_init__(self) -> None:
        """Validate the period and the misfire policy."""
        if isinstance(self.seconds, bool) or not isinstance(self.seconds, (int, float)) or not 0 < self.seconds < 1e12:
            raise TypeError(f"Every({self.seconds!r}): it takes seconds greater than 0")
        if self.misfire not in get_args(Misfire):
            raise TypeError(f'Every(misfire={self.misfire!r}): it takes "once", "skip" or "all"')

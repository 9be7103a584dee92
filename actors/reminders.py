"""Schedules for `Context.remind`.

A reminder is stored with the actor's state, and fired by the node that owns the actor when it is due. A tick that no
node could fire on time is *missed*.
"""

import contextlib
import time
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache, partial
from typing import Literal, get_args
from zoneinfo import ZoneInfo

Misfire = Literal["once", "skip", "all"]

PATTERN_MAX = 100_000
"""Characters of a `Cron` pattern. One that lists every value of every field has about 600."""

_BETWEEN_CHANGES = 7 * 86_400
"""Seconds within which no zone changes its offset twice."""

_NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}

_DELAY_MAX = 1e8
"""Seconds, about three years, below which the argument of `At` is meant as a delay."""


def in_seconds(delay: float | timedelta) -> float:
    """Return a duration in seconds."""
    return delay.total_seconds() if isinstance(delay, timedelta) else delay


@dataclass(frozen=True, slots=True)
class At:
    """A reminder schedule that fires once. If the time is missed, it fires as soon as possible afterwards.

    Attributes:
        when: A timezone-aware datetime, or a Unix timestamp in seconds.
    """

    when: datetime | float

    def __post_init__(self) -> None:
        """Raise `TypeError` unless `when` is an aware datetime or a timestamp, and `ValueError` if it is a delay."""
        if isinstance(self.when, datetime):
            if self.when.tzinfo is None:
                raise TypeError(
                    f"At({self.when!r}) is ambiguous across machines: give it a time zone, such as "
                    f"datetime(…, tzinfo=timezone.utc)"
                )
        elif isinstance(self.when, bool) or not isinstance(self.when, (int, float)) or not abs(self.when) < 1e12:
            raise TypeError(f"At({self.when!r}): it takes a datetime with a time zone, or Unix seconds")
        elif 0 < self.when < _DELAY_MAX < time.time():  # A test's clock may stand in that year.
            raise ValueError(
                f"At({self.when!r}) is a Unix time of long ago, and would fire at once: for a delay, use "
                f"After({self.when!r})"
            )

    @classmethod
    def after(cls, delay: float | timedelta) -> At:
        """Return the schedule for a time that is `delay`, in seconds or as a timedelta, from now."""
        return cls(time.time() + in_seconds(delay))

    @property
    def seconds(self) -> float:
        """The time in Unix seconds."""
        return self.when.timestamp() if isinstance(self.when, datetime) else float(self.when)


@dataclass(frozen=True, slots=True, init=False)
class After:
    """A reminder schedule that fires once, after a delay that starts when the reminder is set.

    Attributes:
        seconds: The delay. The constructor also takes a `timedelta`.
    """

    seconds: float

    def __init__(self, seconds: float | timedelta) -> None:
        """Raise `TypeError` unless the delay is 0 or more."""
        delay = in_seconds(seconds)
        if isinstance(delay, bool) or not isinstance(delay, (int, float)) or not 0 <= delay < 1e11:
            raise TypeError(f"After({seconds!r}): it takes seconds or a timedelta, of at least 0")
        object.__setattr__(self, "seconds", delay)


@dataclass(frozen=True, slots=True, init=False)
class Every:
    """A reminder schedule that fires periodically, starting after one period.

    Attributes:
        seconds: The period. The constructor also takes a `timedelta`.
        misfire: How to catch up on missed ticks: ``"once"`` fires one tick for all of them, ``"skip"`` fires none, and
            ``"all"`` fires each. A tick is missed if it is late by 5 s or half the period, whichever is shorter.
    """

    seconds: float
    misfire: Misfire = "once"

    def __init__(self, seconds: float | timedelta, misfire: Misfire = "once") -> None:
        """Raise `TypeError` for an invalid period or misfire policy."""
        object.__setattr__(self, "seconds", in_seconds(seconds))
        object.__setattr__(self, "misfire", misfire)
        self.__post_init__()

    def __post_init__(self) -> None:
        """Validate the period and the misfire policy."""
        if isinstance(self.seconds, bool) or not isinstance(self.seconds, (int, float)) or not 0 < self.seconds < 1e12:
            raise TypeError(f"Every({self.seconds!r}): it takes seconds greater than 0")
        if self.misfire not in get_args(Misfire):
            raise TypeError(f'Every(misfire={self.misfire!r}): it takes "once", "skip" or "all"')


@dataclass(frozen=True, slots=True)
class Cron:
    """A schedule by time of day, date and weekday, for `Context.remind` and `Context.every`.

    ``Cron("30 9 * * mon-fri", "Europe/Berlin")`` fires at 9:30 Berlin time on weekdays. Daylight saving follows Debian
    cron: a fixed time that is skipped fires when the gap ends, and one that occurs twice fires once.

    Attributes:
        pattern: ``minute hour day month weekday``, or ``@hourly``, ``@daily``, ``@weekly``, ``@monthly``, ``@yearly``.
            Fields take lists, ranges, steps, names, ``L`` (last) and ``mon#2`` (second Monday). If the minute or hour
            starts with ``*``, or there is a sixth, leading field for seconds, it simply matches the local clock.
        tz: An IANA time zone, by name or as a `ZoneInfo`.
        misfire: See `Every`. Timers ignore it.
    """

    pattern: str
    tz: str | tzinfo = "UTC"
    misfire: Misfire = "once"

    def __post_init__(self) -> None:
        """Raise `TypeError` for an invalid pattern, time zone or misfire policy."""
        if not isinstance(self.pattern, str):
            raise TypeError(f'Cron({self.pattern!r}): it takes a pattern such as "30 9 * * mon-fri"')
        if len(self.pattern) > PATTERN_MAX:
            raise TypeError(f"Cron({self.pattern!r:.60}…): a pattern has at most {PATTERN_MAX:,} characters")
        if not (isinstance(self.tz, str | ZoneInfo) or self.tz is UTC):  # a fixed offset may be named like a zone
            raise TypeError(f'Cron(tz={self.tz!r}): it takes a ZoneInfo, or a name such as "Europe/Berlin"')
        if self.misfire not in get_args(Misfire):
            raise TypeError(f'Cron(misfire={self.misfire!r}): it takes "once", "skip" or "all"')
        self.next_after(1e9)

    def next_after(self, seconds: float) -> float:
        """Return the first matching time after `seconds`. Both are Unix timestamps."""
        return next_match(self.pattern, str(self.tz), seconds)


Schedule = At | After | Every | Cron


def next_match(pattern: str, zone: str, after: float) -> float:
    """Implement `Cron.next_after` for a pattern and the name of a time zone."""
    from cronsim import CronSim, CronSimError

    try:
        start = datetime.fromtimestamp(after // 1, UTC if zone == "UTC" else ZoneInfo(zone))
    except KeyError, ValueError, OSError:
        raise TypeError(
            f'Cron(tz={zone!r}): no such time zone on this machine; give a name such as "Europe/Berlin", or install '
            f"the package tzdata"
        ) from None
    fields = _NICKNAMES.get(pattern.strip(), pattern).split()
    try:
        if len(fields) > 5 or any(field.startswith("*") for field in fields[:2]):
            with contextlib.suppress(StopIteration):
                return _next_on_the_clock(lambda clock: next(CronSim(" ".join(fields), clock)), start)
        for match in CronSim(" ".join(fields), start):
            if match.timestamp() > after:  # during a repeated hour, the first match may be in its first pass
                return match.timestamp()
    except CronSimError as error:
        raise TypeError(f'Cron({pattern!r}): {str(error).lower()}; it takes "minute hour day month weekday"') from None
    raise TypeError(f"Cron({pattern!r}) matches no date: check the day and the month")


def is_far_ahead(pattern: str, zone: str, due: float, now: float) -> bool:
    """Return whether waiting for `due` would leave out two matches or more, as after planning by a wrong clock.

    One is allowed for, and a minute, so that a clock which is merely behind repeats no tick.
    """
    minute = now // 60 * 60 + 120
    try:
        return due > minute and due > _second_match(pattern, zone, minute)
    except TypeError:  # this machine lacks the zone, which the tick reports
        return False


@lru_cache(maxsize=256)
def _second_match(pattern: str, zone: str, after: float) -> float:
    return next_match(pattern, zone, next_match(pattern, zone, after))


def _next_on_the_clock(next_after: Callable[[datetime], datetime], start: datetime) -> float:
    """Return when the clock of `start` next shows a match, searching each period with one UTC offset by itself."""

    def offset_at(seconds: int) -> int:
        return int((datetime.fromtimestamp(seconds, start.tzinfo).utcoffset() or timedelta()).total_seconds())

    def differs(offset: int, seconds: int) -> bool:
        return offset_at(seconds) != offset

    after = int(start.timestamp())
    while True:
        offset = offset_at(after + 1)
        match = int(next_after(datetime.fromtimestamp(after + offset, UTC)).timestamp()) - offset
        ahead = range(after + 1, min(match, after + _BETWEEN_CHANGES) + 1)
        if differs(offset, ahead[-1]):
            after += bisect_left(ahead, True, key=partial(differs, offset))
        elif (after := ahead[-1]) == match:
            return float(match)

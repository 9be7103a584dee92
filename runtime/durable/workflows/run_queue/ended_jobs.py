"""`EndedJobs`: counts the jobs that end on one node, for the dashboard and the metrics. No I/O and no clock.

The counts are only in memory, so they cost a job no write, and are lost with the node. The runs of a handler with
``concurrency=`` count as the jobs of its queue.
"""

import statistics
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Iterator
from typing import NamedTuple

MINUTES = 10
"""How many minutes count as recent, including the one that has begun."""

DURATIONS_KEPT = 50
"""The median is that of so many of a queue's latest jobs."""

DURATION_BUCKETS = (0.01, 0.1, 1.0, 3.0, 10.0, 60.0, 600.0, 3600.0)
"""The upper bounds of the histogram's buckets in seconds. One more bucket holds the rest."""

END_STATUSES = ("done", "failed", "cancelled")


class RecentJobs(NamedTuple):
    """The jobs of one queue that have ended in the last `MINUTES`.

    Attributes:
        ended: How many have ended in each minute, with any status. The present minute comes last.
        failed: How many of those have failed.
        median_seconds: None if the duration of none is known.
    """

    queue: str
    ended: list[int]
    failed: list[int]
    median_seconds: float | None


class QueueTally:
    """The jobs of one queue that have ended since the node started.

    Attributes:
        by_status: Their numbers.
        bucket_counts: The numbers of their durations in each of `DURATION_BUCKETS` and above. Not cumulative.
        seconds: The sum of their durations.
    """

    def __init__(self) -> None:
        self.by_status: dict[str, int] = dict.fromkeys(END_STATUSES, 0)
        self.bucket_counts = [0] * (len(DURATION_BUCKETS) + 1)
        self.seconds = 0.0
        self._by_minute: dict[int, Counter[str]] = {}
        self._durations: deque[tuple[int, float]] = deque(maxlen=DURATIONS_KEPT)
        """The minute and the duration of the latest jobs."""

    def add(self, status: str, seconds: float | None, minute: int) -> None:
        """Count a job that has ended in a minute of Unix time."""
        self.by_status[status] += 1
        if minute not in self._by_minute:
            # This also drops later minutes, which exist after the clock was set back.
            recent = _minutes_until(minute)
            self._by_minute = {kept: counts for kept, counts in self._by_minute.items() if kept in recent}
            self._by_minute[minute] = Counter()
        self._by_minute[minute][status] += 1
        if seconds is not None:
            self.bucket_counts[bisect_left(DURATION_BUCKETS, seconds)] += 1
            self.seconds += seconds
            self._durations.append((minute, seconds))

    def recent(self, queue: str, minute: int) -> RecentJobs | None:
        """Describe the `MINUTES` that end with `minute`. Return None if no job has ended in them."""
        minutes = _minutes_until(minute)
        if not any(counted in minutes for counted in self._by_minute):
            return None
        counts = [self._by_minute.get(one) or Counter[str]() for one in minutes]
        durations = [seconds for ended_in, seconds in self._durations if ended_in in minutes]
        return RecentJobs(
            queue,
            ended=[of_minute.total() for of_minute in counts],
            failed=[of_minute["failed"] for of_minute in counts],
            median_seconds=statistics.median(durations) if durations else None,
        )


class EndedJobs:
    """The jobs that have ended on one node.

    Attributes:
        tallies: By the name of the queue. The application's code bounds their number.
    """

    def __init__(self) -> None:
        self.tallies: dict[str, QueueTally] = {}

    def count(self, queue: str, status: str, seconds: float | None, now: float) -> None:
        """Count a job, once its end is saved. An attempt that is followed by another is no end.

        Args:
            queue: The name that ``ringcast status`` shows, such as ``shop.mail.run``.
            status: One of `END_STATUSES`.
            seconds: How long its last attempt took, or None if it made none, or that was cut off.
            now: The Unix time. With it, all nodes begin their minutes together.
        """
        if queue not in self.tallies:
            self.tallies[queue] = QueueTally()
        self.tallies[queue].add(status, seconds, int(now // 60))

    def recent(self, now: float) -> Iterator[RecentJobs]:
        """Describe each queue in which a job has ended in the last `MINUTES`."""
        for queue, tally in self.tallies.items():
            recent = tally.recent(queue, int(now // 60))
            if recent is not None:
                yield recent


def _minutes_until(minute: int) -> range:
    return range(minute - MINUTES + 1, minute + 1)

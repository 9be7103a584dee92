"""The workloads, and an ideal queue that gives each free process the oldest job at once, urgent ones first."""

import heapq
from collections.abc import Mapping
from random import Random
from typing import NamedTuple


class SleepingJob(NamedTuple):
    at: float
    seconds: float
    urgency: int = 0


class FleetLoad(NamedTuple):
    """`workers` has the processes of each worker. `timed` has the numbers of the jobs whose 95th percentile counts."""

    title: str
    workers: list[int]
    jobs: list[SleepingJob]
    timed: tuple[int, ...] = ()

    def figure(self, ends: Mapping[int, float]) -> float:
        """Return that percentile of the time from enqueuing to the end, or without timed jobs the last end."""
        times = sorted(ends[number] - self.jobs[number].at for number in self.timed)
        return times[int(0.95 * len(times))] if times else max(ends.values())

    def ideal(self) -> float:
        free_at = [0.0] * sum(self.workers)
        waiting = dict(enumerate(self.jobs))
        ends: dict[int, float] = {}
        while waiting:
            now = max(heapq.heappop(free_at), min(job.at for job in waiting.values()))
            _, number = min((-job.urgency, number) for number, job in waiting.items() if job.at <= now)
            ends[number] = now + waiting.pop(number).seconds
            heapq.heappush(free_at, ends[number])
        return self.figure(ends)


def _backlog(count: int) -> list[SleepingJob]:
    rng = Random(0)
    return [SleepingJob(0.002 * number, rng.uniform(2, 6)) for number in range(count)]


def _short_beside_long() -> FleetLoad:
    rng = Random(0)
    arrivals = sorted(rng.uniform(0, 60) for _ in range(200))
    jobs = [SleepingJob(at, 20 if rng.random() < 0.1 else 1) for at in arrivals]
    short = tuple(number for number, job in enumerate(jobs) if job.seconds == 1)
    return FleetLoad("Short jobs beside long ones, p95", [4] * 4, jobs, short)


_URGENT = [SleepingJob(4 + number, 1, urgency=1) for number in range(16)]

LOADS = {
    "equal": FleetLoad("8 workers of 4 processes", [4] * 8, _backlog(256)),
    "long": FleetLoad("8 long jobs for 8 workers", [1] * 8, [SleepingJob(0, 12)] * 8),
    "unequal": FleetLoad("Workers of 2, 2 and 12 processes", [2, 2, 12], _backlog(96)),
    "mixed": _short_beside_long(),
    "priority": FleetLoad("`priority=`, p95", [4] * 4, _backlog(128) + _URGENT, tuple(range(128, 144))),
    "burst": FleetLoad("600 jobs of 0.3 s at once, for 8 workers of 2", [2] * 8, [SleepingJob(0, 0.3)] * 600),
}
QUICK = FleetLoad("Workers of 1 and 2 processes", [1, 2], [SleepingJob(0, 0.3)] * 9)

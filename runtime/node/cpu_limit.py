"""`CpuLimit`: follows how much of the time the CPU limit of the process's cgroup holds it back."""

from collections import deque

from ringcast.system.hardware import CpuQuota, cpu_quota

WINDOW = 60.0
"""Seconds that `CpuLimit.throttled` looks back. The limit is read again as often, as a container can be resized."""

WINDOW_LEAST = 10.0
"""A younger node counts as having been idle before its start, so that the burst of starting is no finding."""


class CpuLimit:
    """Samples the cgroup's counter. One thread calls `sample`; the other members may be used from any.

    Attributes:
        throttled: The fraction of the last minute's periods in which the limit was reached.
    """

    def __init__(self) -> None:
        """Know no limit until the first sample."""
        self.throttled = 0.0
        self._quota: CpuQuota | None = None
        self._read_quota_at: float | None = None
        self._samples: deque[tuple[float, float]] = deque()
        """The time of each sample, and `CpuQuota.throttled_seconds` then."""

    @property
    def cores(self) -> float:
        """The limit in cores, or 0 if there is none."""
        quota = self._quota
        return 0.0 if quota is None else quota.cores

    def sample(self, now: float) -> None:
        """Read the counter. Without a limit this makes no system call, except to look for one once a minute."""
        if self._read_quota_at is None or now - self._read_quota_at >= WINDOW:
            self._read_quota_at = now
            quota = cpu_quota()
            if quota != self._quota:
                self._samples.clear()
                self._quota = quota

        total = self._total()
        if total is None:
            self.throttled = 0.0
            return

        samples = self._samples
        samples.append((now, total))
        while len(samples) > 2 and now - samples[1][0] >= WINDOW:
            samples.popleft()

        began, total_then = samples[0]
        throttled_seconds = max(total - total_then, 0.0)
        seconds = max(now - began, WINDOW_LEAST)
        self.throttled = min(throttled_seconds / seconds, 1.0)

    def throttled_since_sample(self) -> float:
        """Return the seconds since the last sample that belong to periods in which the limit was reached."""
        try:
            _, total_then = self._samples[-1]
        except IndexError:
            return 0.0
        return (self._total() or total_then) - total_then

    def _total(self) -> float | None:
        quota = self._quota
        return None if quota is None else quota.throttled_seconds()

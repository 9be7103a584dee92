"""Estimates duration histograms from a sample of events and their exact number.

A `Probe` measures the first events of each second, so rare events are all measured. Once its budget is spent, it
measures only during a short window. `Estimate.extrapolate` then lets those samples stand for the events that were
missed.
"""

from bisect import bisect_left
from collections import defaultdict

from .shapes import BUCKETS, Histogram


class Tally:
    """A histogram of durations, and the part of them that was spent on the event loop."""

    __slots__ = ("counts", "loop_seconds", "seconds")

    def __init__(self) -> None:
        self.counts = [0.0] * (len(BUCKETS) + 1)
        self.seconds = self.loop_seconds = 0.0

    def add(self, seconds: float, loop_seconds: float) -> None:
        """Count one event."""
        self.counts[bisect_left(BUCKETS, seconds)] += 1
        self.seconds += seconds
        self.loop_seconds += loop_seconds

    def merge(self, other: Tally, weight: float) -> None:
        """Count each event of `other` `weight` times."""
        self.counts = [own + weight * more for own, more in zip(self.counts, other.counts, strict=True)]
        self.seconds += weight * other.seconds
        self.loop_seconds += weight * other.loop_seconds

    def histogram(self) -> Histogram:
        """Return a copy in the report's shape."""
        return {"counts": list(self.counts), "seconds": self.seconds}


Samples = defaultdict[str, Tally]


class Probe:
    """Decides which events at one place are measured, and holds their samples by series."""

    def __init__(self, budget: int) -> None:
        """Measure `budget` events a second."""
        self.first: Samples = defaultdict(Tally)
        self.windowed: Samples = defaultdict(Tally)
        self.begun = 0
        self.has_missed = False
        """Whether events may have gone unmeasured since the last `Estimate.extrapolate`."""
        self.left = self._budget = budget
        self.is_on = False

    def renew(self) -> None:
        """Start a new second."""
        self.left = self._budget
        self.is_on = True

    def begin(self) -> Samples:
        """Count an event that is being measured, and return where its duration belongs."""
        self.begun += 1
        if not self.left:
            return self.windowed
        self.left -= 1
        if not self.left:
            self.has_missed = True
            self.is_on = False
        return self.first


class Estimate:
    """The histograms of probes whose events share one exact counter."""

    def __init__(self) -> None:
        self.probes: dict[object, Probe] = {}
        self.totals: Samples = defaultdict(Tally)
        self.latest: dict[str, Tally] = {}
        """For each series, the last samples that `extrapolate` has taken."""
        self.counted: int | None = None
        """The counter's value that `totals` accounts for; None until the first `extrapolate` after a pause."""

    def extrapolate(self, counter: int) -> None:
        """Add the new samples to `totals`, weighted so that they add up to the counter's growth."""
        probes = self.probes.values()
        counted = counter if self.counted is None else self.counted + sum(probe.begun for probe in probes)
        spent = [probe for probe in probes if probe.has_missed]
        typical = [item for probe in spent for item in probe.windowed.items()]
        typical = typical or [item for probe in spent for item in probe.first.items()]
        samples = sum(sum(tally.counts) for _, tally in typical)
        for series, tally in typical:
            self.totals[series].merge(tally, max(counter - counted, 0) / samples)
        is_deferred = bool(spent) and not typical  # the missed events wait for the next samples
        self.counted = counted if is_deferred else max(counted, counter)
        for probe in probes:
            for taken in (probe.first, probe.windowed):
                for series, tally in taken.items():
                    self.totals[series].merge(tally, 1)
                    self.latest[series] = tally
                taken.clear()
            probe.begun = 0
            probe.has_missed = not probe.left or (is_deferred and probe.has_missed)

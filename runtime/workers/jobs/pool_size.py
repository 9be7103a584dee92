"""`PoolSize`: decides how many job processes a node may have, if ``job_workers`` is not set. No I/O and no clock.

That default follows the cores, and a small container sees all cores of its host. So only four processes start
unchecked. Once one has loaded its job, the `minimum` rises to one for each 128 MiB, as far as processes of that size
fit at all. Beyond it the pool grows by one *spare* at a time, which is offered while another process of the usual size
would leave a tenth of the memory free. The extra processes of `JobTurns` count as memory, but never enlarge the pool.

A process reaches its size only while its first job runs. So the next check waits until the newest one has *settled*,
and a young process is expected to become as large as the others. While the usual size itself still rises, as in the
first jobs of a burst, no spare is offered.

A page that forks share counts once, and a further process is expected to add only what the others do not share with
their server. Whatever the pool's size, the node announces twice its cores as slots.

Rejected: always one process for each 128 MiB, which would slow small jobs that fit. Announcing the present size, which
would change the view with each process.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

PROCESSES_MIN = 4
"""The lowest default of ``job_workers``, and the number of processes that start whatever the memory."""

PROCESS_BYTES = 128 << 20
"""One process for each so many bytes of the limit starts whatever its jobs need, unless it is too large without."""

USABLE_SHARE = 0.9
"""The share of the limit up to which the pool grows."""

SETTLE_SECONDS = 0.1
"""How long the newest process must have been ready before the next one may start."""

START_SECONDS_MAX = 30.0
"""How long a process that does not become ready delays the next one. Its job's import may hang."""

RISE = 1.02
"""The factor by which a size must have grown to count as rising."""

STEADY_SHARE = 0.5
"""The usual size must not have risen for this share of a process's start, which shows how slow the machine is."""

RECENT_SECONDS = 5.0
"""For how long a process is young after its start and first growth, and for how long its largest size counts."""


@dataclass(slots=True, eq=False)
class SizedProcess:
    """One job process. Times are monotonic.

    Attributes:
        started_at: When the node asked for it.
        ready_at: When it had loaded its first job.
        function: The name of its present or latest job.
        loaded: Its size in bytes after the initializer and the imports, and before any job. 0 if that is unknown.
        current: Its latest size in bytes.
        peak: Its largest recent size, which it may need again for its next job.
        rose_at: When its size last rose while it was young. `size_at_rise` is the size that it then reached.
    """

    started_at: float
    ready_at: float = math.inf
    function: str = ""
    loaded: int = 0
    current: int = 0
    peak: int = 0
    peak_at: float = -math.inf
    rose_at: float = -math.inf
    size_at_rise: int = 0

    def is_young(self, now: float) -> bool:
        """Return whether it may not have reached its size yet. Short of CPU time, that growth takes many seconds."""
        return now < max(self.ready_at, self.rose_at) + RECENT_SECONDS

    def on_measured(self, size: int, now: float) -> None:
        """Take its present size in bytes."""
        self.current = size
        if size >= self.peak or now - self.peak_at > RECENT_SECONDS:
            self.peak = size
            self.peak_at = now
        if self.is_young(now) and size > RISE * self.size_at_rise:
            self.size_at_rise = size
            self.rose_at = now

    def expected_growth(self, usual: int, now: float) -> int:
        """Return how many more bytes it may need, if the processes of its function usually have `usual`."""
        expected = max(self.peak, usual) if self.is_young(now) else self.peak
        return expected - self.current

    @property
    def settled_at(self) -> float:
        """When its size says something about the next process."""
        return min(self.ready_at + SETTLE_SECONDS, self.started_at + START_SECONDS_MAX)


class PoolSize:
    """The size of one node's pool.

    Attributes:
        minimum: The number of jobs that may run, however much memory they take.
        highest_minimum: The `minimum` if the processes are small before their first job.
        usual_bytes: The expected size of the next process, by the latest measurement.
    """

    def __init__(self, maximum: int, limit_bytes: int) -> None:
        """Begin with four processes, and grow to at most `maximum`."""
        self.minimum = min(PROCESSES_MIN, maximum)
        self.highest_minimum = min(max(limit_bytes // PROCESS_BYTES, PROCESSES_MIN), maximum)
        self.usual_bytes = 0
        self._overall_bytes = 0
        """The usual size of all processes. It stands in for that of a function which has none."""
        self._limit_bytes = limit_bytes
        self._maximum = maximum
        self._size = self.minimum
        self._has_spare = False
        self._is_full = False
        """Whether less than a tenth was free at the latest measurement."""
        self._processes: dict[SizedProcess, None] = {}
        self._most_processes = 0
        """The most processes since the pool last shrank. Up to that number, a new one only replaces another."""
        self._newest: SizedProcess | None = None
        self._size_at_rise = 0
        self._rose_at = -math.inf
        """The usual size at its latest rise, and the time of that."""

    @property
    def allowed(self) -> int:
        """How many jobs may run now, without extra processes."""
        return self._size + self._has_spare

    def is_in_use(self, running: int) -> bool:
        """Return whether so many jobs fill the pool, which therefore needs measurements."""
        return running >= self._size and self.minimum < self._maximum

    def on_running(self, running: int) -> None:
        """Take the present number of jobs that have a turn."""
        if self._has_spare and running > self._size:
            self._size += 1
            self._has_spare = False
        elif running < self._size:
            self._has_spare = False  # it would be out of date by the time that a job needs it

    def on_started(self, process: SizedProcess) -> None:
        """Take a process that is about to start."""
        self._processes[process] = None
        if len(self._processes) > self._most_processes:
            self._most_processes = len(self._processes)
            self._newest = process

    def on_loaded(self, process: SizedProcess, size: int, others: int) -> None:
        """Take the size of a process before its first job, and set the `minimum` to as many as fit at that size.

        Args:
            process: A process that has run the initializer, and has imported its job.
            size: Its bytes, more than 0.
            others: The bytes of the node and its descendants, without the job processes.
        """
        process.loaded = size
        known = [each.loaded for each in self._processes if each.loaded]
        room = self._limit_bytes - others - sum(known)
        fitting = len(known) + room // size
        # The pool loses the places of a minimum that was too high, unless they are taken.
        if self._size == self.minimum:
            self._size = min(self._size, len(self._processes))
        self.minimum = min(max(fitting, PROCESSES_MIN), self.highest_minimum)
        self._size = max(self._size, self.minimum)
        self._has_spare = self._has_spare and self._size < self._maximum

    def on_ended(self, process: SizedProcess, *, do_jobs_wait: bool) -> None:
        """Forget a process. The pool shrinks, unless a waiting job can use the memory that has become free."""
        del self._processes[process]
        if self._newest is process:
            self._newest = None
        if self._is_full or not do_jobs_wait:
            self._most_processes = len(self._processes)
            self._size = max(min(self._size, len(self._processes)), self.minimum)
            self._has_spare = False

    def is_settled(self, running: int, now: float) -> bool:
        """Return whether the memory now shows what `running` jobs need. It does not while one lacks its process."""
        return len(self._processes) >= running and (self._newest is None or now >= self._newest.settled_at)

    def on_measured(
        self,
        used: int,
        limit: int,
        sizes: Mapping[SizedProcess, int],
        waiting: int,
        now: float,
        functions: Collection[str] = (),
    ) -> bool:
        """Offer or withdraw the spare. Return whether all processes fit that the waiting jobs could use.

        Args:
            used: The bytes that are in use, including those of the processes.
            limit: The bytes that may be used.
            sizes: The bytes of each process that could be measured, without those that it shares with its server.
            waiting: The number of jobs that wait for a process.
            now: The monotonic time.
            functions: The names of those jobs. Their processes show the size of the next one.
        """
        for process, size in sizes.items():
            process.on_measured(size, now)
        self._overall_bytes = _usual_size(self._processes) or self._overall_bytes
        self._note_rise(now)
        usual = {name: self._usual_size_of(name) for name in {*functions, *(each.function for each in self._processes)}}
        self.usual_bytes = max((usual[name] for name in functions), default=self._overall_bytes)
        free = USABLE_SHARE * limit - used
        self._is_full = free < 0
        free -= sum(process.expected_growth(usual[process.function], now) for process in self._processes)

        room_in_pool = self._maximum - self._size
        self._has_spare = room_in_pool > 0 and free >= self.usual_bytes and self._is_steady(functions, now)
        wanted = min(waiting, room_in_pool)
        return not wanted or free >= wanted * self.usual_bytes

    def _usual_size_of(self, function: str) -> int:
        return _usual_size(each for each in self._processes if each.function == function) or self._overall_bytes

    def _note_rise(self, now: float) -> None:
        """Remember when the usual size has last risen. The first measurement counts, unless all processes are old."""
        if self._overall_bytes > RISE * self._size_at_rise:
            has_young = any(process.is_young(now) for process in self._processes)
            if self._size_at_rise or has_young:
                self._rose_at = now
            self._size_at_rise = self._overall_bytes
        self._size_at_rise = min(self._size_at_rise, self._overall_bytes)

    def _is_steady(self, functions: Collection[str], now: float) -> bool:
        """Return whether the processes have stopped growing. Short of CPU time, one allocation can take seconds."""
        rises = [self._rose_at]
        if self.usual_bytes < self._overall_bytes:  # The larger processes of other functions hide the growth of these.
            rises += [process.rose_at for process in self._processes if process.function in functions]
        starts = (min(process.ready_at, now) - process.started_at for process in self._processes)
        slowest_start = min(max(starts, default=0.0), START_SECONDS_MAX)
        return now - max(rises) >= max(SETTLE_SECONDS, STEADY_SHARE * slowest_start)


def _usual_size(processes: Iterable[SizedProcess]) -> int:
    """Return the mean peak in bytes of the larger half of these processes, or 0 if none was measured.

    The smaller half is left out, because those processes may not have reached their size yet.
    """
    peaks = sorted(process.peak for process in processes if process.peak)
    larger_half = peaks[len(peaks) // 2 :]
    return sum(larger_half) // len(larger_half) if larger_half else 0

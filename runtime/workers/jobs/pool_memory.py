"""`PoolMemory`: measures a node's memory while it runs plain-function jobs, and acts on the result.

It lets the default pool grow as `PoolSize` decides, and logs the largest job when the memory is nearly used up. The
kernel may then kill the whole container, and that line is the only trace of the cause.
"""

import asyncio
import math
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast.system.hardware import memory_limit
from ringcast.system.memory_use import (
    HAS_CONTAINERS,
    container_bytes,
    family_bytes,
    machine_bytes,
    node_bytes,
    node_bytes_without,
    unshared_bytes,
)
from ringcast.system.own_threads import run_in_own_thread

from .pool_size import PROCESSES_MIN, USABLE_SHARE, PoolSize, SizedProcess

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...config import NodeConfig
    from .job_line import JobLine


POLL_SECONDS = 0.02
"""How often a full pool checks whether its newest process has settled."""

MEASURE_SECONDS = 0.1
"""The shortest pause between two measurements that lead to no action."""

PAUSE_PER_CPU_SECOND = 100
"""A measurement that has led to no action is followed by a pause of so many times its CPU time."""

PAUSE_SECONDS_MAX = 2.0

WARNING_SECONDS = 60.0
"""The shortest time between two warnings about the largest job."""


class JobIdentity(NamedTuple):
    """A job as the log names it. `task` is the path of the function that a task queue runs."""

    actor: str
    name: str
    id: str
    task: str | None = None


@dataclass(slots=True, eq=False)
class MeasuredProcess(SizedProcess):
    """A job process, with its id once it has one, and its present or latest job."""

    pid: int = 0
    job: JobIdentity | None = None


class _Measurement(NamedTuple):
    """The bytes that are used and allowed in all, and those of job processes by their ids."""

    used: int
    limit: int
    sizes: dict[int, int]


class PoolMemory:
    """The memory of one node's job processes. It costs nothing while no job has a turn."""

    def __init__(self, host: Host, line: JobLine, config: NodeConfig) -> None:
        self._host = host
        self._log = host.log.relaying_warnings()
        self._line = line
        self._processes: dict[MeasuredProcess, None] = {}
        self._loaded: dict[str, tuple[int, int]] = {}
        """The latest result of `_measure_loaded` for each function."""
        self._has_warned_of_size = False
        self._warned_of_job_at = -math.inf
        self._growing: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._size: PoolSize | None = None
        """None if the pool has a fixed size."""
        size = PoolSize(line.limit, memory_limit().size)
        if config.job_workers is None and size.minimum < line.limit:
            self._size = size
            line.allow(size.allowed)
        line.on_turns = self._on_turns

    def add(self, process: MeasuredProcess) -> None:
        """Count a process that is about to start. It must be removed again."""
        self._processes[process] = None
        if self._size is not None:
            self._size.on_started(process)

    def remove(self, process: MeasuredProcess) -> None:
        """Forget a process that has ended, or could not start."""
        del self._processes[process]
        if self._size is not None:
            self._size.on_ended(process, do_jobs_wait=bool(self._line.waiting_for_process))
            self._line.allow(self._size.allowed)

    async def measure_loaded(self, process: MeasuredProcess) -> None:
        """Measure a new process that has loaded its job, and must not run it yet. That may let further ones start."""
        size = self._size
        if size is None or size.highest_minimum <= PROCESSES_MIN:
            return
        measured = self._loaded.get(process.function)
        # A measurement delays the job, so it is repeated only while it may release a process that is held back.
        if measured is None or size.minimum < size.highest_minimum:
            measured = await run_in_own_thread(_measure_loaded, process.pid, list(self._by_pid()))
        own, others = measured
        if own and process in self._processes:  # It may have ended meanwhile.
            self._loaded[process.function] = measured
            size.on_loaded(process, own, others)
            self._line.allow(size.allowed)
            self._on_turns()

    def _on_turns(self) -> None:
        """Follow the number of running jobs, and start the measurements that it needs."""
        running = self._line.running
        size = self._size
        if size is not None:
            size.on_running(running)
            self._line.allow(size.allowed)
        if self._host.ended is not None:
            return
        if size is not None and size.is_in_use(running) and (self._growing is None or self._growing.done()):
            self._growing = self._host.background(self._grow(size))
        if HAS_CONTAINERS and running and (self._watching is None or self._watching.done()):
            self._watching = self._host.background(self._watch())

    def _by_pid(self) -> dict[int, MeasuredProcess]:
        return {process.pid: process for process in self._processes if process.pid}

    # ---- the size of the pool ----

    async def _grow(self, size: PoolSize) -> None:
        """Keep the pool's spare up to date for as long as the pool is full."""
        line = self._line
        while size.is_in_use(line.running):
            if not size.is_settled(line.running, monotonic()):
                await asyncio.sleep(POLL_SECONDS)
                continue
            processes = self._by_pid()
            measured, pause = await _timed(_measure_pool, list(processes))
            # Meanwhile a job may have ended, or have taken the spare of the previous measurement.
            if not (size.is_in_use(line.running) and size.is_settled(line.running, monotonic())):
                continue

            sizes: dict[SizedProcess, int] = {process: measured.sizes[pid] for pid, process in processes.items()}
            by_function = line.waiting_for_process
            waiting = sum(map(len, by_function.values()))
            do_all_fit = size.on_measured(measured.used, measured.limit, sizes, waiting, monotonic(), by_function)
            if not do_all_fit:
                self._warn_of_size(measured, size)
            running = line.running
            line.allow(size.allowed)
            if line.running == running:
                await self._pause(pause)

    async def _pause(self, seconds: float) -> None:
        """Wait before the next measurement, but not if a job takes the spare, so that the next one may be needed."""
        deadline = monotonic() + seconds
        running = self._line.running
        while monotonic() < deadline and self._line.running <= running:  # noqa: ASYNC110
            await asyncio.sleep(MEASURE_SECONDS)

    def _warn_of_size(self, measured: _Measurement, size: PoolSize) -> None:
        if self._has_warned_of_size:
            return
        self._has_warned_of_size = True
        self._log.warning(
            "job processes are held back, because the default of job_workers does not fit into the memory",
            job_workers=self._line.limit,
            processes=len(self._processes),
            process_mib=size.usual_bytes >> 20,
            used_mib=measured.used >> 20,
            limit_mib=measured.limit >> 20,
            advice="only those start that fit. Set NodeConfig(job_workers=…) to such a number, or add memory",
        )

    # ---- the largest job ----

    async def _watch(self) -> None:
        """Measure the memory for as long as jobs run."""
        pause = MEASURE_SECONDS
        while self._line.running:
            await asyncio.sleep(pause)
            if monotonic() < self._warned_of_job_at + WARNING_SECONDS:
                continue
            # A process that was started for a job which has yet to move here has nothing to name.
            processes = {pid: process for pid, process in self._by_pid().items() if process.job is not None}
            measured, pause = await _timed(_measure_if_nearly_full, list(processes))
            if measured is not None and measured.sizes:
                largest = max(measured.sizes, key=measured.sizes.__getitem__)
                self._warn_of_job(processes[largest], measured)

    def _warn_of_job(self, process: MeasuredProcess, measured: _Measurement) -> None:
        job = process.job
        assert job is not None
        self._warned_of_job_at = monotonic()
        self._log.warning(
            "the memory is nearly used up, and this job's process is the largest",
            actor=job.actor,
            job=job.name,
            method="run",
            **({} if job.task is None else {"task": job.task}),
            id=job.id,
            pid=process.pid,
            process_mib=measured.sizes[process.pid] >> 20,
            used_mib=measured.used >> 20,
            limit_mib=measured.limit >> 20,
            advice=(
                "the whole node may be killed. If this job is much larger than the others, NodeConfig(job_memory=…) "
                "lets it fail alone. Otherwise lower NodeConfig(job_workers=…), or add memory"
            ),
        )


async def _timed[T](measure: Callable[..., T], *args: object) -> tuple[T, float]:
    """Call a function on a thread. Return its result, and the seconds to wait before it is called again."""

    def call() -> tuple[T, float]:
        began = time.thread_time()
        result = measure(*args)
        pause = PAUSE_PER_CPU_SECOND * (time.thread_time() - began)
        return result, min(max(pause, MEASURE_SECONDS), PAUSE_SECONDS_MAX)

    return await run_in_own_thread(call)


def _measure_loaded(pid: int, pids: Collection[int]) -> tuple[int, int]:
    """Return the bytes of one job process, and those of the node and its descendants without all job processes."""
    return unshared_bytes([pid])[pid], node_bytes_without(pids)


def _measure_pool(pids: Collection[int]) -> _Measurement:
    """Measure the container, or else the node and its descendants. A page that forks share counts once."""
    limit = memory_limit()
    used = None if limit.group is None else container_bytes(limit.group)
    if used is None:
        used = node_bytes(pids, splits_shared=True)
    return _Measurement(used, limit.size, unshared_bytes(pids))


def _measure_if_nearly_full(pids: Collection[int]) -> _Measurement | None:
    """Return None while a tenth of the memory is free. That is the usual case, and takes little time."""
    limit = memory_limit()
    threshold = USABLE_SHARE * limit.size
    used = None if limit.group is None else container_bytes(limit.group)
    if used is None:
        # The first two measurements are quicker than the last, and never too low.
        used = machine_bytes() or limit.size
        if used > threshold:
            used = node_bytes(pids, splits_shared=False)
        if used > threshold:
            used = node_bytes(pids, splits_shared=True)
    if used <= threshold:
        return None
    # The quick way, because the container may have only moments left.
    return _Measurement(used, limit.size, family_bytes(pids, splits_shared=False))

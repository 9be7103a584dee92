"""`JobWorkers`: the processes in which a node runs plain-function jobs.

An attempt first gets a `Reservation`, and then runs in it. Everything that must not count towards the job's timeout
happens in the first part: waiting for a turn, starting a process, the initializer, and importing the job.
"""

import asyncio
import contextlib
import inspect
import math
import threading
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from ringcast._device_needs import DeviceNeed
from ringcast._timing.clock import monotonic
from ringcast.errors import Unreachable
from ringcast.system.memory_use import LIMITS_MEMORY, private_bytes
from ringcast.system.processes import PRELOADS
from ringcast.system.sigterm_guard import seconds_until_sigterm_is_known

from ... import framework
from ...activation.turns.carry import names_of, variables_of
from ..dedicated.job_memory import limit_error, limit_memory
from ..dedicated.links import POLL_SECONDS, ProcessLinks, RunningCall
from ..dedicated.process import DedicatedProcess, Launcher, ProcessDied
from ..dedicated.requests import INITIALIZE, LOAD_JOB, PROGRESS, RAISED, RETURNED, RUN_JOB
from ..execution import completed
from ..idle import IdleWorkers
from ..own_node.node_line import current_line
from ..own_node.thread_line import ThreadLine
from ..packing.variables import address_of_variable, import_variables, pickling
from .job_code import JobAddress, address_of, import_function, received_function
from .pool_memory import JobIdentity, MeasuredProcess, PoolMemory
from .preloaded_imports import restore_changes_of_imports
from .preloader import Preloader

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...config import NodeConfig
    from ...devices.holds import DeviceHold
    from .job_line import JobLine, PlaceInLine


class JobInterrupted(Unreachable):
    """The node has stopped an attempt, because another node may take the job over. It is not the job's fault."""


@dataclass(slots=True, eq=False)
class _JobProcess:
    """A process, and what it has done so far.

    Attributes:
        memory_limit: Its `NodeConfig.job_memory`, if that has an effect.
        is_preloaded: Whether it was forked after the jobs' imports.
        is_spent: Whether it has come near its memory limit, or has failed on a device or after a SIGTERM.
        served: The functions and Django tasks that have run in it.
        baseline_bytes: Its size after the first job of the latest of those, if it has a limit.
        imported: The addresses of its jobs by name.
    """

    process: DedicatedProcess
    measured: MeasuredProcess
    memory_limit: int | None
    is_preloaded: bool
    attempts: int = 0
    is_spent: bool = False
    served: set[str] = field(default_factory=set[str])
    baseline_bytes: int = 0
    imported: dict[str, JobAddress | None] = field(default_factory=dict[str, JobAddress | None])

    @property
    def is_reusable(self) -> bool:
        """Whether it may run another job. After a SIGTERM it may be about to be killed, or have lost its helpers."""
        worker = self.process.worker
        return not (self.process.is_ending or self.is_spent or worker.is_signalled or worker.has_met_memory_limit)

    def end_job(self, function: str) -> None:
        """Count a job, and spend a process in which repeated jobs have left half of the room in use, as leaks do.

        What the first job of a function leaves is no leak, but its imports or its model, which the next one needs too.
        """
        is_first = function not in self.served
        self.served.add(function)
        if self.memory_limit is None or not self.is_reusable:
            return
        size = private_bytes(self.process.worker.pid)
        if is_first:
            self.baseline_bytes = size
        if size >= (self.baseline_bytes + self.memory_limit) / 2:
            self.is_spent = True


class InlineJobs:
    """Runs jobs in threads of the node, for ``NodeConfig(inline_jobs=True)``. A test's mocks then apply to them."""

    def __init__(self, host: Host, initializer: Callable[[], object] | None) -> None:
        self._host = host
        self._initializer = initializer
        """None once it has succeeded."""
        self._lock = threading.Lock()

    async def run(
        self,
        attempt: Callable[..., object],
        function: object,
        args: tuple[object, ...],
        on_item: Callable[[Any], object] | None,
    ) -> Any:
        """Do what `Reservation.run` does, in a new thread.

        A cancellation leaves that thread running, but ends its calls through `own_node`.
        """
        loop = asyncio.get_running_loop()
        line = ThreadLine(self._host, copy_context(), names_of(self._host.router.carry))
        replies: asyncio.Queue[tuple[str, Any]] = asyncio.Queue()

        def reply(kind: str, value: object) -> None:
            with contextlib.suppress(RuntimeError):  # the thread has outlived the loop
                loop.call_soon_threadsafe(replies.put_nowait, (kind, value))

        def emit(item: object) -> None:
            reply(PROGRESS, item)

        def work() -> None:
            current_line.set(line)
            try:
                self._initialize()
                reply(RETURNED, completed(attempt(function, emit, *args)))
            except BaseException as error:
                reply(RAISED, error)

        threading.Thread(target=work, name="ringcast-job", daemon=True).start()
        while True:
            try:
                kind, value = await replies.get()
            except asyncio.CancelledError:
                line.close()
                raise
            if kind == RETURNED:
                return value
            if kind == RAISED:
                if isinstance(value, Exception):
                    raise value
                raise RuntimeError(
                    f"the job raised {value!r}; a job should return, or raise a subclass of Exception"
                ) from value  # `SystemExit` would end the node
            if on_item is not None and inspect.isawaitable(handled := on_item(value)):
                await handled

    def _initialize(self) -> None:
        with self._lock:
            if self._initializer is not None:
                completed(self._initializer())
                self._initializer = None


class JobWorkers:
    """Lends processes to jobs. They start on demand, and are kept for a while when they are idle."""

    def __init__(
        self,
        host: Host,
        launcher: Launcher,
        links: ProcessLinks,
        line: JobLine,
        config: NodeConfig,
        initializer: Callable[[], object] | None,
    ) -> None:
        self._host = host
        self._launcher = launcher
        self._links = links
        self._initializer = initializer
        self._attempts_max = config.jobs_per_worker
        self._line = line
        # A simulation has no threads, and calls the function in the node's process anyway.
        self._inline = InlineJobs(host, initializer) if config.inline_jobs and launcher.pool.has_processes else None
        has_processes = launcher.pool.has_processes and self._inline is None
        self._memory = PoolMemory(host, line, config) if has_processes else None
        self._memory_limit = config.job_memory if has_processes and LIMITS_MEMORY else None
        self._preloader = Preloader(host, launcher) if config.preload_jobs and has_processes and PRELOADS else None
        self._addresses: dict[str, tuple[object, JobAddress | None]] = {}
        """The latest job of each name, with its address."""
        self._code_version: object = None
        """Kept for one iteration of the loop, in which a batch of jobs starts. Finding it looks at each module."""
        self._idle: IdleWorkers[_JobProcess] = IdleWorkers(lambda idle: idle.process.retire())

    def join_line(
        self, function: str, need: DeviceNeed | None, on_turn: Callable[[], object] | None = None
    ) -> PlaceInLine:
        """Add a place to the line. Do that only here: until this object exists, no turn is held back for memory."""
        return self._line.add(function, need, on_turn)

    async def reserve(
        self, job: Any, cell: Cell, place: PlaceInLine, task: str | None = None, *, needs_new_process: bool = False
    ) -> Reservation:
        """Wait for a process that is ready to run a job. The caller must release the reservation.

        If the process cannot be started or prepared, `Reservation.run` raises the reason, as a failed attempt.

        Args:
            job: What the decorator has returned. Its ``__wrapped__`` is the function.
            cell: The activation that owns the process meanwhile.
            place: The job's place in the line. The reservation leaves it.
            task: For a task queue, the path of the function that it runs.
            needs_new_process: Whether no other job may have run in the process.

        Raises:
            NodeStopped: If the node has left its cluster.
        """
        name = place.function
        inline = self._inline if place.need is None else None  # A thread could not get a device's variables.
        reservation = Reservation(name, job, cell, inline, partial(self._release, place, task or name))
        try:
            await place.wait_for_turn()
            await self._wait_for_lease()
            if inline is None:
                try:
                    await self._prepare(reservation, name, job, cell, task, place.hold, needs_new_process)
                except Exception as error:
                    reservation.fail(error)
        except BaseException:
            reservation.release()
            raise
        place.began = monotonic()
        return reservation

    @property
    def preload_refusal(self) -> str | None:
        """Why `NodeConfig.preload_jobs` has had no effect, or None."""
        return None if self._preloader is None else self._preloader.refusal

    def stop(self) -> None:
        """Retire the idle processes. The others end with their links."""
        self._idle.retire_all()

    async def _wait_for_lease(self) -> None:
        # `LeaseWatch.permit` gives up after a few seconds, but a job waits for as long as the node is cut off.
        self._links.check_open()
        while not self._host.gate.is_open:
            await asyncio.sleep(10 * POLL_SECONDS if self._host.lease_watch.is_overdue else POLL_SECONDS)
            self._links.check_open()

    async def _prepare(
        self,
        reservation: Reservation,
        name: str,
        job: Any,
        cell: Cell,
        task: str | None,
        hold: DeviceHold | None,
        needs_new_process: bool,
    ) -> None:
        """Give a reservation a process that has loaded its job."""
        lent = self._take_idle() if hold is None else await self._take_held(hold)
        if needs_new_process and lent is not None and lent.served:
            lent.process.retire()  # The new one takes its place, and its share of the node's memory.
            await lent.process.wait_until_gone()
            lent = None
        is_new = lent is None
        if lent is None:
            lent = await (self._start_process(name) if hold is None else self._start_on_device(name, hold))
        lent.measured.function = name
        lent.measured.job = JobIdentity(cell.name, name, str(cell.key), task)
        reservation.lent = lent
        reservation.is_process_used = bool(lent.served)
        reservation.running = RunningCall("its set-up", monotonic())
        self._links.add(reservation, cell)
        if self._links.is_closed or not cell.is_registered:
            reservation.revoke("its actor has ended")  # while the process was starting
            return
        await self._load(lent, name, job, is_new=is_new)

    async def _start_process(self, name: str) -> _JobProcess:
        measured = MeasuredProcess(monotonic(), function=name)
        if self._memory is not None:
            self._memory.add(measured)
        try:
            starter = None if self._preloader is None else await self._preloader.starter()
            process = await self._launcher.start(f"job {name}", env={}, limits_threads=True, starter=starter)
        except BaseException:
            self._forget(measured)
            raise
        measured.pid = process.worker.pid
        process.gone.add_done_callback(lambda _: self._forget(measured))
        return _JobProcess(process, measured, self._memory_limit, is_preloaded=starter is not None)

    async def _start_on_device(self, name: str, hold: DeviceHold) -> _JobProcess:
        """Start a process that stays with its hold. It is not preloaded, and is no part of the pool's size."""
        process = await self._launcher.start(f"job {name}", env={}, limits_threads=True, hold=hold)
        started = _JobProcess(process, MeasuredProcess(monotonic()), self._memory_limit, is_preloaded=False)
        self._host.devices.attach(hold, started, process.retire, process.gone)
        return started

    async def _take_held(self, hold: DeviceHold) -> _JobProcess | None:
        """Return the process on a device, if any. If it must be replaced, wait until it is gone."""
        held: _JobProcess | None = hold.process
        if held is None or (held.is_reusable and held.process.code_version == self._launcher.code_version()):
            return held
        held.process.retire()
        await held.process.wait_until_gone()
        return None

    def _forget(self, measured: MeasuredProcess) -> None:
        if self._memory is not None:
            self._memory.remove(measured)

    async def _load(self, lent: _JobProcess, name: str, job: Any, *, is_new: bool) -> None:
        """Have a process load a job, and before that run the initializers if it `is_new`."""
        process = lent.process
        if is_new and lent.is_preloaded:
            await process.run_or_kill(INITIALIZE, process.pack(restore_changes_of_imports, ()))
        if is_new and lent.memory_limit is not None:
            await process.run_or_kill(INITIALIZE, process.pack(limit_memory, (lent.memory_limit,)))
        # A request of its own, because unpacking the application's initializer may already import its models.
        if is_new and framework.installed is not None:
            await process.run_or_kill(INITIALIZE, process.pack(framework.installed.worker_initializer(), ()))
        if is_new and self._initializer is not None:
            await process.run_or_kill(INITIALIZE, process.pack(self._initializer, ()))
        address = self._address_of(name, job)
        carried = variables_of(self._host.router.carry)
        if address is None:  # it is sent for each attempt, because the variables that it uses may have changed
            with pickling(carried):
                call = process.pack(received_function, (job.__wrapped__,))
            await process.run_or_kill(LOAD_JOB, call, name)
        elif lent.imported.get(name) != address:
            await process.run_or_kill(LOAD_JOB, process.pack(import_function, tuple(address)), name)
        lent.imported[name] = address
        if is_new and carried:
            addresses = [address_of_variable(variable) for variable in carried]
            await process.run_or_kill(INITIALIZE, process.pack(import_variables, (addresses,)))
        if is_new:
            if self._memory is not None and lent.measured.pid:  # One on a device is not measured.
                await self._memory.measure_loaded(lent.measured)
            lent.measured.ready_at = monotonic()

    def _address_of(self, name: str, job: object) -> JobAddress | None:
        known, address = self._addresses.get(name, (None, None))
        if known is not job:
            address = address_of(job)
            self._addresses[name] = job, address
        return address

    def _take_idle(self) -> _JobProcess | None:
        """Take an idle process, and retire those before it that cannot be used any more."""
        if self._code_version is None:
            self._code_version = self._launcher.code_version()
            self._host.loop.call_soon(setattr, self, "_code_version", None)
        while (idle := self._idle.take(lambda _: True)) is not None:
            if idle.is_reusable and idle.process.code_version == self._code_version:
                return idle
            idle.process.retire()
        return None

    def _release(self, place: PlaceInLine, function: str, reservation: Reservation) -> None:
        """Take a process back. If it must end, its turn is over only when it is gone."""

        def end_turn(_: object = None) -> None:
            self._links.remove(reservation)
            self._line.leave(place)

        lent = reservation.lent
        if lent is not None and reservation.has_failed is not None:
            # An error of CUDA lasts as long as its process, and would fail all later jobs.
            lent.is_spent |= reservation.has_failed and place.hold is not None
            lent.end_job(function)
        if lent is None:
            end_turn()
        elif not lent.is_reusable or lent.attempts >= (self._attempts_max or math.inf):
            self._links.remove(reservation)  # no job runs in it any more, so the actor need not wait
            lent.process.retire()
            lent.process.gone.add_done_callback(end_turn)
        else:
            if place.hold is None:  # Otherwise the hold keeps it.
                self._idle.add(lent)
            end_turn()


class Reservation:
    """The right to run one attempt of a job, and the `ProcessLink` of its process. A ``with`` block releases it."""

    def __init__(
        self, name: str, job: Any, cell: Cell, inline: InlineJobs | None, on_release: Callable[[Reservation], None]
    ) -> None:
        self.lent: _JobProcess | None = None
        self.name = name
        self.running: RunningCall | None = None
        self.has_failed: bool | None = None
        """Whether a call has raised. None if none has ended by itself."""
        self.has_failed_after_sigterm = False
        """Whether a call has failed after every process was signalled. That is no fault of the job."""
        self.is_process_used = False
        """Whether other jobs have run in the process."""
        self.lacked_room = False
        """Whether a call has failed after it met the memory limit in a used process, so that a new one may do."""
        self._job = job
        self._cell = cell
        self._inline = inline
        self._on_release: Callable[[Reservation], None] | None = on_release
        self._failure: Exception | None = None
        """Why the attempt cannot run, or was interrupted."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.release()

    @property
    def failure(self) -> Exception | None:
        """Before `run`, why the process could not be started or prepared."""
        return self._failure

    async def run(
        self, attempt: Callable[..., object], /, *args: object, on_item: Callable[[Any], object] | None = None
    ) -> Any:
        """Call ``attempt(function, emit, *args)`` in the process, and return its result or raise its exception.

        Each ``emit(item)`` there becomes an ``on_item(item)`` here, whose result is awaited if it is awaitable. A
        cancellation kills the process and its subprocesses, and is raised only when they are gone.

        Raises:
            WorkerLost: If the process has died.
            JobInterrupted: If the node has killed it, because the job may continue on another node.
        """
        times_out_at = monotonic() + (self._job._policy.timeout or math.inf)
        try:
            result = await self._run(attempt, args, on_item)
        except asyncio.CancelledError:  # It may be the job's timeout, as when it waits for a helper that has died.
            await self._check_for_sigterm(None, times_out_at)
            raise
        except Exception as error:
            await self._check_for_sigterm(error, times_out_at)
            self.lacked_room = self.is_process_used and self.process.worker.has_met_memory_limit
            if not (self.has_failed_after_sigterm or self.lacked_room):
                self.has_failed = True
            raise
        if self.has_failed is None:  # A further call reports a failure to Sentry.
            self.has_failed = False
        return result

    async def _check_for_sigterm(self, error: Exception | None, times_out_at: float) -> None:
        """Set `has_failed_after_sigterm` for a call that has raised an error, or was cancelled."""
        if self.lent is None or self.has_failed or isinstance(error, JobInterrupted):
            return
        worker = self.process.worker
        if error is None and not worker.is_signalled:
            return  # An ordinary cancellation does not wait for the server.
        seconds = seconds_until_sigterm_is_known(error)
        # The job's timeout runs on during this wait, and would replace its error. The factor allows for a busy machine.
        has_time = monotonic() + 2 * seconds < times_out_at
        deadline = monotonic() + (seconds if has_time else 0)
        while not await worker.has_server_got_sigterm():
            if monotonic() >= deadline:
                return
            await asyncio.sleep(POLL_SECONDS)
        self.has_failed_after_sigterm = True
        self.lent.is_spent = True

    async def _run(
        self, attempt: Callable[..., object], args: tuple[object, ...], on_item: Callable[[Any], object] | None
    ) -> Any:
        if self._inline is not None:
            return await self._inline.run(attempt, self._job.__wrapped__, args, on_item)
        if self._failure is None:
            assert self.lent is not None
            self.lent.attempts += 1
            self.running = RunningCall(self.name, monotonic())
            process = self.process
            try:
                with pickling(variables_of(self._cell.host.router.carry)):  # An argument may be of a script's class.
                    call = process.pack(attempt, args)
                return await process.run_or_kill(RUN_JOB, call, self.name, self.is_process_used, on_item=on_item)
            except Exception as error:
                # The process survives an exception, unless it has left subprocesses that would overlap with the retry.
                if not process.is_ending and not process.worker.has_subprocesses():
                    raise
                self.fail(error)

        if self.lent is not None:
            await self.process.wait_until_gone()
        assert self._failure is not None
        raise self._failure

    def release(self) -> None:
        """Give the process back. It is safe to call this repeatedly, but not during `run`."""
        on_release = self._on_release
        self._on_release = None
        self._failure = None  # Its traceback leads back here, which would be a cycle.
        if on_release is not None:
            on_release(self)

    def fail(self, error: Exception) -> None:
        """Kill the process, and have `run` raise an error. The first one counts."""
        if isinstance(error, ProcessDied):
            error = self._loss()
        if self._failure is None:
            self._failure = error
        if self.lent is not None:
            self.process.kill()

    def _loss(self) -> Exception:
        """Return the error for a process that has died."""
        assert self.lent is not None
        limit = self.lent.memory_limit
        if limit is not None and self.process.worker.has_met_memory_limit:
            return limit_error(limit, "it went on growing or did not end, and was killed")
        return self.process.loss(f"job {self.name}", self._cell.name, self.name)

    @property
    def process(self) -> DedicatedProcess:
        """The process, once there is one."""
        assert self.lent is not None
        return self.lent.process

    def revoke(self, why: str) -> None:
        """Interrupt the attempt."""
        cell = self._cell
        self.fail(JobInterrupted(f"job {self.name} was stopped: {why}", actor=cell.name, node=cell.host.node_id))

    def last_call(self) -> None:
        """Return None, because a revoked attempt is not waited for."""

    def begin_cleanup(self) -> None:
        """Do nothing, because a job has no clean-up."""

    def end(self) -> asyncio.Future[None]:
        """Interrupt an attempt that has outlasted its activation's tasks."""
        self.revoke("its actor has ended")
        gone = self.process.gone
        gone.add_done_callback(lambda _: self.release())
        return gone

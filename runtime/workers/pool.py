"""`WorkerPool`: a node's worker processes, their starters, and the folders that they share. Each node has one.

A worker inherits the hash seed of its starter, so there is a starter for each seed in use. A simulation substitutes the
pool as a whole.
"""

import asyncio
import contextlib
import multiprocessing
import os
import sys
import threading
import zlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.cancellation import shielded
from ringcast.interpreter.event_loop import running_loop
from ringcast.system.processes import WorkerEntry, WorkerStarter, new_starter
from ringcast.system.shared_files import MEMORY_FOLDER

from ..logs.recent import RecentLog
from .execution import DedicatedWorker, Dedication, PooledWorker, Scope, Worker
from .idle import IdleWorkers
from .process_worker import ProcessWorker
from .storage.files import Files
from .storage.folders import make_folder, remove_abandoned, remove_folder
from .worker_main import Setup, work
from .worker_pipes import WorkerOutput

if TYPE_CHECKING:
    from ..devices.holds import DeviceHold

AttachProcess = Callable[[object, Callable[[], None], "asyncio.Future[str]"], None]
"""`NodeDevices.attach` for one hold."""

EXIT_SECONDS = 2.0
"""How long a worker has to exit before it is killed."""

THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "LOKY_MAX_CPU_COUNT",
)
"""Set to a task's slots. Libraries read them once, so a worker only runs tasks with one number of slots."""

_DEDICATED_MODULES = ("ringcast.runtime.isolation.inside.actor_main",)
"""With their imports, the code of dedicated workers. Each would spend a quarter of its start on importing it."""


class WorkerPool:
    """Starts workers on demand, and keeps idle ones for a while."""

    has_processes = True

    def __init__(self, node: str, data_dir: str | None, log: RecentLog) -> None:
        """Start nothing yet. Files go to `data_dir`, or the temporary folder, when shared memory is full."""
        self._node = node
        self._data_dir = data_dir
        self.generation = ""
        """The cluster's generation id, used as the workers' hash seed: it is random, and equal on all members."""
        self._output = WorkerOutput(node, log)
        self.carried_names = frozenset[str]()
        """The names of the variables of ``Node(carry=…)``."""
        self._folders: list[str] = []
        self._folder_locks: list[int] = []
        # The first file needs the folders, and a starter, which removes them if the node is killed.
        self.files = Files(self._folders, lambda: self._starter_for(_hash_seed(self.generation)), running_loop())
        self._lock = threading.Lock()
        self._starters: dict[int, WorkerStarter] = {}
        self._private_starters: dict[ProcessWorker, WorkerStarter] = {}
        """The starters that each serve one worker, because that needs an environment of its own from the start."""
        self._preloaded: WorkerStarter | None = None
        """The starter that has imported the application, or is doing so."""
        self._workers: set[ProcessWorker] = set()
        self._dedicated: set[ProcessWorker] = set()
        """Those among them that run no tasks."""
        self._idle: IdleWorkers[ProcessWorker] = IdleWorkers(_ask_to_exit)
        self._is_stopped = False

    def processes(self) -> set[ProcessWorker]:
        """Return the workers that have started."""
        return {worker for worker in self._workers if worker.pid}

    @property
    def disk_folder(self) -> str:
        """A private folder that is removed when the node ends. It exists from the first `acquire`."""
        return self._folders[-1]

    async def acquire(self, slots: int, most: int, *, is_for_dask: bool = False, scope: Scope) -> PooledWorker:
        """Return a worker for tasks of `slots` cores, keeping about `most` processes.

        Up to as many again stay for other scopes, so that two submitters in turn do not replace each other's workers.

        Dask's workers have a constant hash seed, as they have without ringcast: Dask groups by `hash`, and a
        computation can outlast a generation.

        Raises:
            OSError: If no process can be started.
        """
        seed = _hash_seed("ringcast" if is_for_dask else self.generation)
        worker = self._idle.take(lambda idle: idle.slots == slots and idle.seed == seed and idle.suits(scope))
        if worker is None:
            self._make_room(slots, seed, most)
            worker = await self._start_worker(slots, seed)
        worker.enter(scope)
        return worker

    async def acquire_on(self, hold: DeviceHold, attach: AttachProcess, slots: int, scope: Scope) -> PooledWorker:
        """Return the worker on a device, or replace it if it does not suit. It must be given to `release_held`.

        Raises:
            OSError: If no process can be started.
        """
        seed = _hash_seed(self.generation)
        worker: ProcessWorker | None = hold.process
        if worker is not None and (worker.is_spent or worker.seed != seed or not worker.suits(scope)):
            _ask_to_exit(worker)
            await shielded(worker.ended)
        if worker is None or worker.ended.done():
            self._starter_for(seed)  # It has the folders, and removes them if the node is killed.
            environment = {**hold.environment(os.environ), **dict.fromkeys(THREAD_VARIABLES, str(slots))}
            worker = self._worker_with_environment({**environment, "PYTHONHASHSEED": str(seed)}, seed, hold)
            attach(worker, partial(_ask_to_exit, worker), worker.ended)
            await self._connect(worker, environment, is_on_device=True)
        worker.enter(scope)
        return worker

    def release_held(self, worker: Worker, *, is_usable: bool) -> bool:
        """Take back a worker on a device, and return whether it can run another order. Its hold keeps or ends it."""
        assert isinstance(worker, ProcessWorker)
        if not is_usable:
            worker.kill()
            worker.close()
        return not worker.is_spent

    async def dedicate(
        self,
        dedication: Dedication,
        scope: Scope,
        *,
        env: Mapping[str, str],
        limits_threads: bool,
        starter: WorkerStarter | None = None,
        hold: DeviceHold | None = None,
    ) -> DedicatedWorker:
        """Start a worker that belongs to the caller until it ends.

        Args:
            dedication: What it runs.
            scope: Its modules, and where its output goes.
            env: Further environment variables.
            limits_threads: Whether numerical libraries get one thread, unless the node's environment says otherwise.
            starter: The result of `start_preloaded`, to use in place of a bare starter.
            hold: The devices that it uses.

        Raises:
            OSError: If no process can be started.
        """
        seed = _hash_seed(self.generation)
        starter = starter or self._starter_for(seed)
        inherited = os.environ if hold is None else hold.environment(os.environ)
        limits = dict.fromkeys(THREAD_VARIABLES if limits_threads else (), "1")
        if env or hold is not None:
            worker = self._worker_with_environment(
                {**limits, **inherited, "PYTHONHASHSEED": str(seed), **env}, seed, hold
            )
        else:
            worker = ProcessWorker(starter, self.disk_folder, 0, seed, self._output)
        self._dedicated.add(worker)
        await self._connect(worker, {**limits, **inherited, **env})
        worker.enter(scope)
        worker.send(dedication)
        return worker

    async def start_preloaded(self, function: Callable[[str], None], content: bytes, seconds: float) -> WorkerStarter:
        """Return a starter that has imported the application, so that the workers which it forks need not.

        Its numerical libraries get one thread, unless the node's environment says otherwise.

        Args:
            function: Makes the imports in the starter's process. It gets the path of a file with `content`.
            content: What to import. It goes through a file, because it is too large for a command line.
            seconds: How long the function may take.

        Raises:
            PreloadRefused: If the function has raised, has taken too long, or has made a fork unsafe.
            OSError: If no process can be started.
        """
        with self._lock:
            self._prepare_start()
        if self._preloaded is not None:
            self._preloaded.kill()  # it has died
        path = os.path.join(self.disk_folder, "preload")
        _write(path, content)
        entry = self._entry(self._folders)._replace(preload=(_name_of(function), path))
        limits = dict.fromkeys(THREAD_VARIABLES, "1")
        starter = new_starter(entry, {**limits, **os.environ, "PYTHONHASHSEED": str(_hash_seed(self.generation))})
        self._preloaded = starter
        try:
            await starter.wait_for_preload(seconds)
        finally:
            with contextlib.suppress(OSError):
                os.remove(path)
        return starter

    def _worker_with_environment(
        self, environment: Mapping[str, str], seed: int, hold: DeviceHold | None
    ) -> ProcessWorker:
        """Start a worker from a new interpreter. Variables such as LD_LIBRARY_PATH have no effect after a fork."""
        entry = self._entry(folders=[])._replace(is_on_device=hold is not None)
        starter = new_starter(entry, environment, None if hold is None else hold.descriptor)
        try:
            worker = ProcessWorker(starter, self.disk_folder, 0, seed, self._output)
        except OSError:
            starter.kill()
            raise
        self._private_starters[worker] = starter
        return worker

    def _entry(self, folders: list[str]) -> WorkerEntry:
        return WorkerEntry(_name_of(work), _name_of(remove_folder), folders, imports=_DEDICATED_MODULES)

    def release(self, worker: Worker, *, is_usable: bool) -> None:
        """Take back a worker, and kill it unless it can run another order."""
        assert isinstance(worker, ProcessWorker)
        if is_usable and not worker.ended.done():
            self._idle.add(worker)
            if worker.is_spent:
                self._idle.retire(worker)
        else:
            worker.kill()
            worker.close()

    def disband(self, submitter: str, group: str | None) -> None:
        """End the idle workers that serve only this submitter; with `group`, only that group's."""
        for worker in list(self._idle.workers):
            if worker.owner == submitter and group in (None, worker.group):
                self._idle.retire(worker)

    async def stop(self) -> None:
        """End all processes, and remove all files."""
        with self._lock:
            self._is_stopped = True
        exits = [worker.ended for worker in self._workers]
        self._idle.retire_all()
        if exits:
            await asyncio.wait(exits, timeout=EXIT_SECONDS)
        starters = [*self._private_starters.values(), *self._starters.values()]
        if self._preloaded is not None:
            starters.append(self._preloaded)
        self._private_starters.clear()
        for worker in list(self._workers):
            worker.forget("was stopped")
        for starter in starters:
            await starter.stop()
        await self._output.close(EXIT_SECONDS)
        for folder in self._folders:
            remove_folder(folder)
        while self._folder_locks:
            os.close(self._folder_locks.pop())

    def _make_room(self, slots: int, seed: int, most: int) -> None:
        """Retire one idle worker if there are too many processes for tasks."""
        count = len(self._workers) - len(self._dedicated)
        if count < most:
            return
        candidates = [worker for worker in self._idle.workers if worker.slots != slots or worker.seed != seed]
        if not candidates and count >= 2 * most:
            candidates = list(self._idle.workers)
        if candidates:
            self._idle.retire(candidates[0])

    async def _start_worker(self, slots: int, seed: int) -> ProcessWorker:
        worker = ProcessWorker(self._starter_for(seed), self.disk_folder, slots, seed, self._output)
        await self._connect(worker, {**os.environ, **dict.fromkeys(THREAD_VARIABLES, str(slots))})
        return worker

    async def _connect(self, worker: ProcessWorker, environment: dict[str, str], *, is_on_device: bool = False) -> None:
        """Watch a new worker, and wait until it is ready."""
        self._workers.add(worker)
        self._end_unused_starters()
        worker.ended.add_done_callback(lambda _: self._on_ended(worker))

        try:
            authkey = bytes(multiprocessing.current_process().authkey)
            setup = Setup(self._node, self._folders, environment, sys.argv, authkey, is_on_device, self.carried_names)
            await worker.connect(setup)
        except BaseException:
            worker.close()
            raise

    def _on_ended(self, worker: ProcessWorker) -> None:
        self._workers.discard(worker)
        self._dedicated.discard(worker)
        self.files.remove_partial(worker.pid)
        if worker in self._private_starters:
            self._private_starters.pop(worker).kill()
        if worker in self._idle.workers:
            self._idle.retire(worker)
        else:  # a process that escaped the worker's group may keep the socket open
            asyncio.get_running_loop().call_later(EXIT_SECONDS, worker.close)

    def _end_unused_starters(self) -> None:
        """Kill the starters of former seeds. One that was stopped could remove the node's files."""
        used = {_hash_seed(self.generation), *(worker.seed for worker in self._workers)}
        with self._lock:
            for seed in self._starters.keys() - used:
                self._starters.pop(seed).kill()

    def _starter_for(self, seed: int) -> WorkerStarter:
        """Return the starter for a seed, creating it if need be. May be called from any thread."""
        with self._lock:
            self._prepare_start()
            if seed in self._starters and not self._starters[seed].is_alive():
                self._starters.pop(seed).kill()
            if seed not in self._starters:
                entry = self._entry(self._folders)
                self._starters[seed] = new_starter(entry, {**os.environ, "PYTHONHASHSEED": str(seed)})
            return self._starters[seed]

    def _prepare_start(self) -> None:
        if self._is_stopped:
            raise ChildProcessError(f"no worker process can be started, because node {self._node} has stopped")
        if not self._folders:
            self._make_folders()

    def _make_folders(self) -> None:
        for parent in dict.fromkeys((MEMORY_FOLDER, self._data_dir)):
            with contextlib.suppress(OSError):
                remove_abandoned(parent)
                folder, lock = make_folder(parent)
                self._folders.append(folder)
                if lock is not None:
                    self._folder_locks.append(lock)
        if not self._folders:
            raise PermissionError("tasks need a writable folder: set TMPDIR, or give the node a data_dir")


def _ask_to_exit(worker: ProcessWorker) -> None:
    """Ask an idle worker to exit, and kill it if it does not."""
    worker.close()
    asyncio.get_running_loop().call_later(EXIT_SECONDS, worker.kill)


def _write(path: str, content: bytes) -> None:
    with open(path, "wb") as file:
        file.write(content)


def _name_of(function: Callable[..., object]) -> str:
    return f"{function.__module__}:{function.__name__}"


def _hash_seed(default: str) -> int:
    """Return a PYTHONHASHSEED. The node's own is not used, because Dask sets it in whichever process calls Dask."""
    return zlib.crc32(os.fsencode(os.environ.get("RINGCAST_TASK_HASH_SEED") or default))

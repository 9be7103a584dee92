"""`WorkerPool`: a node's worker processes, their fork server, and the folders that they share.

A simulation substitutes it as a whole.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import zlib

from .execution import Worker
from .files import Files
from .process_worker import ProcessWorker
from .worker_main import Setup

IDLE_SECONDS = 60.0
EXIT_SECONDS = 2.0
"""How long a worker may be idle, and how long it then has to exit before it is killed."""

MEMORY_FOLDER = "/dev/shm"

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


class WorkerPool:
    """Starts workers on demand, and keeps idle ones for a while."""

    def __init__(self, node: str, data_dir: str | None) -> None:
        """Start nothing yet. Files go to `data_dir`, or the temporary folder, when shared memory is full."""
        self._node, self._data_dir = node, data_dir
        self._folders: list[str] = []
        self.files = Files(self._folders, self._serving)
        self._lock = threading.Lock()
        self._server: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._workers: set[ProcessWorker] = set()
        self._idle: dict[ProcessWorker, asyncio.TimerHandle] = {}
        self._is_stopped = False

    @property
    def disk_folder(self) -> str:
        """A private folder that is removed when the node ends. It exists from the first `acquire`."""
        return self._folders[-1]

    async def acquire(self, slots: int, most: int) -> Worker:
        """Return a worker for tasks of `slots` cores, keeping about `most` processes.

        Raises:
            OSError: If no process can be started.
        """
        for worker in reversed(self._idle):
            if worker.slots == slots:
                self._idle.pop(worker).cancel()
                return worker
        if self._idle and len(self._workers) >= most:
            self._retire(next(iter(self._idle)))
        worker = ProcessWorker(self._serving(), self.disk_folder, slots)
        self._workers.add(worker)
        worker.ended.add_done_callback(lambda _: self._on_ended(worker))
        environment = {**os.environ, **dict.fromkeys(THREAD_VARIABLES, str(slots))}
        try:
            await worker.connect(Setup(self._node, self._folders, environment, sys.argv))
        except BaseException:
            worker.close()
            raise
        return worker

    def release(self, worker: Worker, *, is_usable: bool) -> None:
        """Take back a worker, and kill it unless it can run another order."""
        assert isinstance(worker, ProcessWorker)
        if is_usable and not worker.ended.done():
            self._idle[worker] = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._retire, worker)
        else:
            worker.kill()
            worker.close()

    async def stop(self) -> None:
        """End all processes, and remove all files."""
        with self._lock:
            self._is_stopped = True
        exits = [worker.ended for worker in self._idle]
        for worker in list(self._idle):
            self._retire(worker)
        if exits:
            await asyncio.wait(exits, timeout=EXIT_SECONDS)
        for worker in list(self._workers):
            worker.forget("was stopped")
        if self._server is not None:
            process, connection = self._server
            with connection, contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            while process.poll() is None:  # noqa: ASYNC110 (no thread can be started while the interpreter exits)
                await asyncio.sleep(0.005)
        for folder in self._folders:
            shutil.rmtree(folder, ignore_errors=True)

    def _retire(self, worker: ProcessWorker) -> None:
        self._idle.pop(worker).cancel()
        worker.close()
        asyncio.get_running_loop().call_later(EXIT_SECONDS, worker.kill)

    def _on_ended(self, worker: ProcessWorker) -> None:
        self._workers.discard(worker)
        if worker in self._idle:
            self._retire(worker)
        else:  # a process that escaped the worker's group may keep the socket open
            asyncio.get_running_loop().call_later(EXIT_SECONDS, worker.close)

    def _serving(self) -> socket.socket:
        """Return the connection to the fork server, starting it if need be. May be called from any thread."""
        with self._lock:
            if self._is_stopped:
                raise ChildProcessError(f"node {self._node} has stopped")
            if not self._folders:
                self._make_folders()
            if self._server is None or self._server[0].poll() is not None:
                if self._server is not None:
                    self._server[1].close()
                self._server = self._start_server()
            return self._server[1]

    def _make_folders(self) -> None:
        for parent in (MEMORY_FOLDER, self._data_dir):
            with contextlib.suppress(OSError):
                self._folders.append(os.path.abspath(tempfile.mkdtemp(prefix="ringcast-tasks-", dir=parent)))
        if not self._folders:
            raise PermissionError("tasks need a writable folder: set TMPDIR, or give the node a data_dir")

    def _start_server(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair()
        program = (
            f"import sys; sys.path[:] = sys.argv[1:]; from {__package__}.forkserver import main; "
            f"main({theirs.fileno()}, {os.getpid()}, {self._folders!a})"
        )
        with theirs, contextlib.ExitStack() as on_error:
            on_error.enter_context(ours)
            process = subprocess.Popen(
                [sys.executable, "-c", program, *map(str, sys.path)],
                stdin=subprocess.DEVNULL,
                env={**os.environ, "PYTHONHASHSEED": _hash_seed()},
                pass_fds=[theirs.fileno()],
                start_new_session=True,  # Ctrl-C and signals to the node's group must leave it to clean up
            )
            on_error.pop_all()
        return process, ours


def _hash_seed() -> str:
    """Return the workers' PYTHONHASHSEED. Dask groups by `hash`, which must therefore agree between nodes.

    The node's own value is not used, because Dask sets that variable in whichever process calls it.
    """
    return str(zlib.crc32(os.fsencode(os.environ.get("RINGCAST_TASK_HASH_SEED") or "ringcast")))

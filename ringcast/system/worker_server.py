"""The `Starter` of Unix: a server process with one thread that starts workers, and cleans up after its parent.

It has imported nothing of the application, because a process that is forked after a library has started threads can
hang. When the parent ends in any way, the server kills the workers and removes the folders. A worker could not do that
for itself while a task holds the interpreter lock.

A request is the file descriptors of a worker's `Ends`, and the server answers with a byte once it has them. It writes
the worker's exit code to the control socket. Each worker leads a process group.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pkgutil
import select
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Mapping

from ..interpreter.memory import exempt_existing_objects
from . import process_groups
from .child import DYING_SECONDS, INTERRUPTING, PIPES, Child, Ends, Exit, Parent, WorkerEntry, calling, in_background
from .pipes import POLL_SECONDS
from .shared_files import allow_descriptors

assert sys.platform != "win32"

PARENT_SECONDS = 0.5
"""How often to check that the parent lives. A child that it has forked can keep its socket open."""

OOM_SCORE = 500
"""Added to a worker's ``oom_score_adj``, so that Linux kills it before its node when memory runs out."""

SPARE_DESCRIPTORS = 64
"""How many more files the parent must be allowed to open when it starts a worker. A Mac begins with a limit of 256."""

_PR_SET_PDEATHSIG = 1
_HANDLED = (signal.SIGCHLD, signal.SIGTERM)


class WorkerServer:
    """The parent's handle to a server."""

    def __init__(self, entry: WorkerEntry, environment: Mapping[str, str], *, forks: bool) -> None:
        """Start a server that forks its workers, or else starts a new interpreter for each."""
        self._connection, theirs = socket.socketpair()
        self._forks = forks
        self.is_strict = entry.is_strict
        self._in_flight: deque[Child] = deque()
        self._answers: socket.socket | None = None
        """The loop's own copy of the connection, which `kill` on another thread leaves open."""
        with theirs, contextlib.ExitStack() as on_error:
            on_error.enter_context(self._connection)
            self._process = subprocess.Popen(
                [sys.executable, *calling(serve, theirs.fileno(), os.getpid(), tuple(entry), forks)],
                stdin=subprocess.DEVNULL,
                stdout=None if sys.__stdout__ else subprocess.DEVNULL,  # workers redirect these, so they must exist
                stderr=None if sys.__stderr__ else subprocess.DEVNULL,
                env=environment,
                pass_fds=[theirs.fileno()],
                start_new_session=True,  # Ctrl-C and signals to the parent's group must leave it to clean up
            )
            on_error.pop_all()

    def start(self, folder: str, shared_bytes: int, on_exit: Callable[[Exit], None]) -> Child:
        if not self._forks:
            with contextlib.suppress(OSError):
                allow_descriptors(len(os.listdir("/dev/fd")) + SPARE_DESCRIPTORS)
        return _Served(self, folder, shared_bytes, on_exit)

    def request(self, child: Child, descriptors: list[int]) -> None:
        """Ask for a worker, and tell `child` when its descriptors have arrived or the server has ended."""
        if self._answers is None:
            self._answers = self._connection.dup()
            asyncio.get_running_loop().add_reader(self._answers.fileno(), self._on_answer)
        socket.send_fds(self._connection, [b"w"], descriptors)
        self._in_flight.append(child)
        if self._forks:  # not macOS, so none is lost in flight, and waiting would double what a worker needs
            child.handed_over()

    def is_alive(self) -> bool:
        return self._process.poll() is None

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._connection.close()

    async def stop(self) -> None:
        self._confirm(len(self._in_flight))
        with self._connection, contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        while self.is_alive():  # noqa: ASYNC110 (no thread can be started while the interpreter exits)
            await asyncio.sleep(0.005)

    def _on_answer(self) -> None:
        assert self._answers is not None
        answers = b""
        with contextlib.suppress(OSError):
            answers = self._answers.recv(4096)
        self._confirm(len(answers or self._in_flight))

    def _confirm(self, count: int) -> None:
        for _ in range(count):
            self._in_flight.popleft().handed_over()
        if self._answers is not None and not self._in_flight:
            asyncio.get_running_loop().remove_reader(self._answers.fileno())
            self._answers.close()
            self._answers = None


class _Served(Child):
    def __init__(self, server: WorkerServer, folder: str, shared_bytes: int, on_exit: Callable[[Exit], None]) -> None:
        self._server = server
        self._pid = 0
        self._detached: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None
        super().__init__(folder, shared_bytes, on_exit)

    def _start(self, ends: Ends) -> None:
        self._server.request(self, [ends.data.fileno(), ends.control.fileno(), ends.shared, *ends.pipes])
        self._loop.add_reader(self._control.fileno(), self._on_code)

    def is_ready_as(self, pid: int) -> None:
        if not self.memory.closed:  # the id of a worker that has ended may be another's
            self._pid = pid

    def interrupt(self) -> None:
        if self._pid:
            with contextlib.suppress(OSError):
                os.kill(self._pid, INTERRUPTING)

    def track_descendants(self) -> None:
        if self._pid:
            self._detached = process_groups.groups_below(self._pid) - {self._pid}

    def has_descendants(self) -> bool:
        return bool(self._pid and (self._detached or process_groups.groups_below(self._pid)))

    def kill(self) -> None:
        if self._pid and self._server.is_strict:
            self._detached |= process_groups.groups_below(self._pid) - {self._pid}
        for group in self._groups():
            process_groups.kill_group(group)

    def suspend(self, is_suspended: bool) -> None:
        if is_suspended:
            self.track_descendants()
        for group in self._groups():
            process_groups.suspend_group(group, is_suspended)
        if not is_suspended:
            self._detached.clear()  # by the time of a kill, these ids may belong to other processes

    def resident_bytes(self) -> int | None:
        return process_groups.resident_bytes(self._pid) if self._pid else None

    def _groups(self) -> list[int]:
        return [self._pid, *self._detached] if self._pid else []

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._pid = 0
        self._loop.remove_reader(self._control.fileno())
        super().close()

    def _on_code(self) -> None:
        try:
            code = int(self._control.recv(64))
        except (OSError, ValueError):
            self.kill()
            exit = Exit("ended together with the server that had started it")
        else:
            name = {-number: number.name for number in signal.Signals}.get(code, "unnamed")
            how = f"was killed by signal {-code} ({name})" if code < 0 else f"ended with exit code {code}"
            exit = Exit(how, is_crash=code < 0)
        self._loop.remove_reader(self._control.fileno())
        self._report_exit(exit, self._loop.time() + DYING_SECONDS)

    def _report_exit(self, exit: Exit, deadline: float) -> None:
        """Report the exit. A strict starter first waits for the descendants, which may still hold a device."""
        may_wait = self._server.is_strict and self._loop.time() < deadline
        if may_wait and process_groups.has_living_members(self._groups()):
            self.kill()
            self._timer = self._loop.call_later(POLL_SECONDS, self._report_exit, exit, deadline)
        else:
            self._on_exit(exit)


def serve(descriptor: int, parent: int, fields: tuple[str, str, list[str], bool], forks: bool) -> None:
    """Run as the server of the process `parent`, and go on as a worker in each forked child."""
    entry = WorkerEntry(*fields)
    remove = pkgutil.resolve_name(entry.remove)
    if forks:
        pkgutil.resolve_name(entry.work)
        exempt_existing_objects()  # collections in workers would copy the shared pages
    os.set_inheritable(descriptor, False)
    workers: dict[int, int] = {}
    wakeup, waker = socket.socketpair()
    with socket.socket(fileno=descriptor) as requests, wakeup, waker:
        waker.setblocking(False)
        signal.set_wakeup_fd(waker.fileno(), warn_on_full_buffer=False)
        for number in _HANDLED:
            signal.signal(number, lambda number, frame: None)
        descriptors = _serve(requests, wakeup, parent, workers, _fork if forks else lambda it: _spawn(entry.work, it))
        signal.set_wakeup_fd(-1)
    if descriptors:
        for control in workers.values():
            os.close(control)
        for number in _HANDLED:
            signal.signal(number, signal.SIG_DFL)
        work(entry.work, descriptors, os.getppid())
        return
    for pid in workers:
        detached = process_groups.groups_below(pid) if entry.is_strict else ()
        for group in (pid, *detached):
            process_groups.kill_group(group)
    for pid in workers:
        os.waitpid(pid, 0)
    for folder in entry.folders:
        remove(folder)


def _serve(
    requests: socket.socket,
    wakeup: socket.socket,
    parent: int,
    workers: dict[int, int],
    start: Callable[[list[int]], int],
) -> list[int]:
    """Return a worker's descriptors in a forked child, and none in the server when its parent has ended."""
    poll = select.poll()
    poll.register(requests, select.POLLIN)
    poll.register(wakeup, select.POLLIN)
    while os.getppid() == parent:
        ready = dict(poll.poll(PARENT_SECONDS * 1000))
        if wakeup.fileno() in ready:
            wakeup.recv(4096)
            _reap(workers)
        if requests.fileno() not in ready:
            continue
        try:
            request, descriptors, _, _ = socket.recv_fds(requests, 1, 3 + PIPES)
            requests.send(request)
        except ConnectionError:
            break
        if not request:
            break
        with contextlib.suppress(OSError):  # if the start fails, the parent sees the sockets close
            pid = start(descriptors)
            if pid == 0:
                return descriptors
            workers[pid] = descriptors.pop(1)
            os.set_inheritable(workers[pid], False)
        for descriptor in descriptors:
            os.close(descriptor)
    return []


def _fork(descriptors: list[int]) -> int:
    pid = os.fork()
    with contextlib.suppress(OSError):
        os.setpgid(pid, pid)  # in both processes, so that neither goes on without the group
    return pid


def _spawn(name: str, descriptors: list[int]) -> int:
    command = [sys.executable, *calling(work, name, descriptors, os.getpid())]
    return os.posix_spawn(sys.executable, command, os.environ, setpgroup=0)


def _reap(workers: dict[int, int]) -> None:
    while workers and (ended := os.waitpid(-1, os.WNOHANG))[0]:
        pid, status = ended
        process_groups.kill_group(pid)
        control = workers.pop(pid)
        with contextlib.suppress(OSError):
            os.write(control, b"%d" % os.waitstatus_to_exitcode(status))
        os.close(control)


def work(name: str, descriptors: list[int], server: int) -> None:
    """Run as a worker, which also ends if the server itself is killed."""
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    if sys.platform == "linux":
        with contextlib.suppress(ImportError, OSError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        with contextlib.suppress(OSError, ValueError), open("/proc/self/oom_score_adj", "r+b", buffering=0) as score:
            os.pwrite(score.fileno(), b"%d" % min(int(score.read()) + OOM_SCORE, 1000), 0)
    else:
        in_background(lambda: _end_with(server))
    data, control, shared, *pipes = descriptors
    ends = Ends(socket.socket(fileno=data), socket.socket(fileno=control), shared, pipes)
    pkgutil.resolve_name(name)(Parent(ends))


def _end_with(server: int) -> None:
    while os.getppid() == server:
        time.sleep(PARENT_SECONDS)
    process_groups.kill_group(os.getpid())

"""The fork server: a process with one thread that forks a node's workers, and cleans up after the node.

It has imported nothing of the application, because a process that is forked after a library has started threads can
hang. When the node ends in any way, the server kills the workers and removes the node's files. A worker could not do
that for itself while a task holds the interpreter lock.

A request is the file descriptors for a `WorkerMain`. The worker's exit code is written to the second of them.
"""

from __future__ import annotations

import contextlib
import gc
import os
import select
import signal
import socket
import sys

from .folders import remove_folder
from .subprocesses import kill_group
from .worker_main import DESCRIPTORS, WorkerMain

PARENT_SECONDS = 0.5
"""How often to check that the node lives. A child that the node has forked can keep its socket open."""

OOM_SCORE = 500
"""Added to a worker's ``oom_score_adj``, so that Linux kills it before its node when memory runs out."""

_PR_SET_PDEATHSIG = 1
_HANDLED = (signal.SIGCHLD, signal.SIGTERM)


def main(descriptor: int, parent: int, folders: list[str]) -> None:
    """Serve the node with the process id `parent`, or run a worker in a forked child."""
    gc.freeze()  # collections in workers would copy the shared pages
    workers: dict[int, int] = {}
    wakeup, waker = socket.socketpair()
    with socket.socket(fileno=descriptor) as node, wakeup, waker:
        waker.setblocking(False)
        signal.set_wakeup_fd(waker.fileno(), warn_on_full_buffer=False)
        for number in _HANDLED:
            signal.signal(number, lambda number, frame: None)
        descriptors = _serve(node, wakeup, parent, workers)
        signal.set_wakeup_fd(-1)
    if descriptors:
        for control in workers.values():
            os.close(control)
        _become_worker(descriptors)
        return
    for pid in workers:
        kill_group(pid)
    for pid in workers:
        os.waitpid(pid, 0)
    for folder in folders:
        remove_folder(folder)


def _serve(node: socket.socket, wakeup: socket.socket, parent: int, workers: dict[int, int]) -> list[int]:
    """Return a worker's descriptors in a forked child, and none in the server when the node has ended."""
    poll = select.poll()
    poll.register(node, select.POLLIN)
    poll.register(wakeup, select.POLLIN)
    while os.getppid() == parent:
        ready = dict(poll.poll(PARENT_SECONDS * 1000))
        if wakeup.fileno() in ready:
            wakeup.recv(4096)
            _reap(workers)
        if node.fileno() not in ready:
            continue
        request, descriptors, _, _ = socket.recv_fds(node, 1, DESCRIPTORS)
        if not request:
            break
        with contextlib.suppress(OSError):  # if the fork fails, the node sees the sockets close
            pid = os.fork()
            if pid == 0:
                return descriptors
            workers[pid] = descriptors.pop(1)
            os.setpgid(pid, pid)
        for descriptor in descriptors:
            os.close(descriptor)
    return []


def _reap(workers: dict[int, int]) -> None:
    while workers and (ended := os.waitpid(-1, os.WNOHANG))[0]:
        pid, status = ended
        kill_group(pid)
        control = workers.pop(pid)
        with contextlib.suppress(OSError):
            os.write(control, b"%d" % os.waitstatus_to_exitcode(status))
        os.close(control)


def _become_worker(descriptors: list[int]) -> None:
    os.setpgid(0, 0)
    for number in _HANDLED:
        signal.signal(number, signal.SIG_DFL)
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    if sys.platform == "linux":  # also end if the server itself is killed
        with contextlib.suppress(ImportError, OSError):
            import ctypes

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        with contextlib.suppress(OSError, ValueError), open("/proc/self/oom_score_adj", "r+b", buffering=0) as score:
            os.pwrite(score.fileno(), b"%d" % min(int(score.read()) + OOM_SCORE, 1000), 0)
    WorkerMain.is_this_process = True
    WorkerMain(*descriptors).serve()

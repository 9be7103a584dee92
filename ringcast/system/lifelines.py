"""A supervised process, and the socket to its supervisor: the *lifeline*, which ends when the supervisor does.

The lifeline is the process's standard input. On Windows that is a pipe, from which the process reads a copy of the
socket. The process has a group of its own, so Ctrl-C reaches only the supervisor.
"""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence

if sys.platform == "win32":
    from .worker_jobs import interpreter


class Supervised:
    """A process, and the supervisor's end of its lifeline."""

    def __init__(self, process: asyncio.subprocess.Process, lifeline: socket.socket) -> None:
        """Use `supervised` instead."""
        self.process = process
        self.lifeline = lifeline
        self._was_asked = False

    def stop(self) -> None:
        """Send SIGTERM, or on Windows close the lifeline. A second call kills the process."""
        with contextlib.suppress(OSError):
            if self._was_asked:
                self.process.kill()
            elif sys.platform == "win32":
                self.lifeline.shutdown(socket.SHUT_WR)
            else:
                self.process.terminate()
        self._was_asked = True


@contextlib.asynccontextmanager
async def supervised(arguments: Sequence[str], environment: Mapping[str, str]) -> AsyncGenerator[Supervised]:
    """Start this Python with arguments that make it call `take_lifeline`. The lifeline closes with the block."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        if sys.platform == "win32":
            python, environment = interpreter(environment)
            process = await asyncio.create_subprocess_exec(
                python,
                *arguments,
                stdin=subprocess.PIPE,
                env=environment,
                creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
            )
            assert process.stdin is not None
            with contextlib.suppress(OSError):  # it has ended already
                process.stdin.write(theirs.share(process.pid))  # `theirs` must stay open until it has been taken
            process.stdin.close()
        else:
            process = await asyncio.create_subprocess_exec(
                sys.executable, *arguments, stdin=theirs.fileno(), env=environment, process_group=0
            )
            theirs.close()
        yield Supervised(process, ours)


def take_lifeline() -> socket.socket:
    """Return this process's lifeline, and redirect standard input to the null device.

    Otherwise subprocesses of the user's code would inherit the socket and hold it open.
    """
    if sys.platform == "win32":
        with open(0, "rb", closefd=False) as given:
            lifeline = socket.fromshare(given.read())
        lifeline.set_inheritable(False)
    else:
        lifeline = socket.socket(fileno=os.dup(0))
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.close(nothing)
    return lifeline


async def until_closed(lifeline: socket.socket) -> None:
    """Wait until the supervisor, which has nothing more to write, closes its end."""
    lifeline.setblocking(False)
    with contextlib.suppress(OSError):
        await asyncio.get_running_loop().sock_recv(lifeline, 1)

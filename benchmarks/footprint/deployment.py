"""Starts the processes of one system in a folder of their own, and reads what they use from /proc."""

import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import psutil

WAIT_LIMIT = 240.0

_psutil = cast("Any", psutil)


class Deployment:
    """A folder, the variables of one cluster, and its processes, which end with `stack`.

    Args:
        stack: Removes the folder and ends the processes.
        python: The interpreter of all processes.
        source: The checkout from which they import ringcast.
        variables: Added to their environment.
    """

    def __init__(self, stack: ExitStack, python: Path, source: Path, **variables: str) -> None:
        self.folder = Path(stack.enter_context(TemporaryDirectory()))
        self._stack = stack
        self._python = python
        self._environment = os.environ | {
            "PYTHONPATH": os.pathsep.join([str(source), str(self.folder)]),
            "XDG_DATA_HOME": str(self.folder),
            "RINGCAST_LISTEN": "127.0.0.1:0",
            "RINGCAST_SPLIT_BRAIN": "store",
            "RINGCAST_DISCOVERY": "none",
            **variables,
        }

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start Python, with pipes for its input and output."""
        process = subprocess.Popen(
            [self._python, *arguments],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.enter_context(process)
        self._stack.callback(_kill, process)
        return process

    def run(self, *arguments: str) -> None:
        subprocess.run([self._python, *arguments], cwd=self.folder, env=self._environment, check=True)


def tell(process: subprocess.Popen[str], line: str) -> None:
    assert process.stdin is not None
    print(line, file=process.stdin, flush=True)


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line: str = process.stdout.readline()
    if not line:
        raise RuntimeError(f"{process.args!r} has exited")
    return line


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + WAIT_LIMIT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {WAIT_LIMIT:.0f} s: {what}")
        time.sleep(0.05)


def cpu_seconds(processes: list[subprocess.Popen[str]]) -> float:
    """Return the CPU time of some processes and their descendants, also of those that have ended."""
    seconds = 0.0
    for process in _with_descendants(processes):
        with suppress(_psutil.NoSuchProcess):
            seconds += sum(process.cpu_times()[:4])
    return seconds


def megabytes(processes: list[subprocess.Popen[str]]) -> float:
    """Return the anonymous memory of some processes and their descendants. A page that they share counts once.

    The files of the interpreter and its libraries do not count, because the kernel can drop and reread them.
    """
    kilobytes = 0
    for process in _with_descendants(processes):
        with suppress(OSError):
            summary = Path(f"/proc/{process.pid}/smaps_rollup").read_text()
            kilobytes += sum(map(int, re.findall(r"^Pss_Anon: +(\d+)", summary, re.MULTILINE)))
    return kilobytes / 1024


def _with_descendants(processes: list[subprocess.Popen[str]]) -> list[Any]:
    roots = [_psutil.Process(process.pid) for process in processes]
    return [one for root in roots for one in (root, *root.children(recursive=True))]


def _kill(process: subprocess.Popen[str]) -> None:
    if process.poll() is None:
        for one in _with_descendants([process]):
            with suppress(_psutil.NoSuchProcess):
                one.kill()

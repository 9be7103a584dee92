"""Functions for tasks. Workers import this module, so it imports little."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from ringcast import task

runs: list[Any] = []
"""The tasks begun in this process: async tasks, and all tasks of a simulation."""


class Picky(Exception):
    def __init__(self, code: int, *, reason: str) -> None:
        super().__init__(f"{code}: {reason}")
        self.code = code


class Unloadable:
    def __reduce__(self) -> tuple[Any, ...]:
        return int, ("not a number",)


def echo(value: Any) -> Any:
    return value


@task(expose=True)
def add(one: Any, other: Any = 1) -> Any:
    return one + other


def is_vowel(letter: str) -> bool:
    return letter in {"a", "e", "i", "o", "u"}


@task(expose=True)
def fail_on_three(number: int) -> int:
    if number == 3:
        raise KeyError(number)
    return number


@task
def nap[T](tag: T, seconds: float = 0.02) -> T:
    runs.append(tag)
    time.sleep(seconds)
    return tag


@task(retry_on=KeyError, retries=2)
def flaky(tag: str, failures: int) -> int:
    runs.append(tag)
    if runs.count(tag) <= failures:
        raise KeyError(tag)
    return runs.count(tag)


@task(expose=True)
async def wait(tag: Any, seconds: float) -> Any:
    runs.append(tag)
    try:
        await asyncio.sleep(seconds)
    finally:
        runs.append(("ended", tag))
    return tag


async def wait_twice(seconds: float) -> None:
    try:
        await asyncio.sleep(seconds)
    finally:
        await asyncio.Event().wait()


def hold(folder: Path | None, *, is_stubborn: bool = False) -> int:
    """Create `begun` in the folder, and wait for `go`."""
    while folder is not None and not (folder / "go").exists():
        try:
            (folder / "begun").touch()
            while not (folder / "go").exists():
                time.sleep(0.01)
        except asyncio.CancelledError:
            (folder / "cancelled").touch()
            if not is_stubborn:
                raise
    return os.getpid()


def die_on(fatal: int, log: Path, number: int) -> int:
    if number == fatal:
        with log.open("a") as file:
            file.write("x")
        os._exit(7)
    return number


def start_a_family(folder: Path, *, is_detached: bool = False, holds_the_lock: bool = False) -> None:
    """Start a child with a child of its own, write the three ids to `pids` in the folder, and go on for minutes."""
    program = "import os, subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1], str(os.getpid())])"
    youngest = "import os, sys, time; print(sys.argv[1], os.getpid(), flush=True); time.sleep(200)"
    command = [sys.executable, "-c", program, youngest]
    child = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=is_detached)
    assert child.stdout is not None
    (folder / "part").write_text(f"{os.getpid()} {child.stdout.readline()}")
    (folder / "part").rename(folder / "pids")
    if holds_the_lock:
        sum(range(10**10))
    time.sleep(200)

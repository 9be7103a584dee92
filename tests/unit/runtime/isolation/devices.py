"""A driver that misbehaves on request, and an actor that isolates it."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self, cast

import psutil

from ringcast import Actor, Isolated

SEEN_AT_IMPORT = os.environ.get("DEVICE_NUMBER")


class Driver:
    def __init__(self, log: Path | None = None) -> None:
        self.log = log
        self.notes: list[object] = []

    def __enter__(self) -> Self:
        self.write("enter")
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.write("exit")

    def write(self, word: str) -> None:
        if self.log is not None:
            with self.log.open("a") as file:
                print(word, file=file)

    def pid(self) -> int:
        return os.getpid()

    def note(self, value: object, *, after: float = 0.0) -> list[object]:
        time.sleep(after)
        self.notes.append(value)
        return self.notes

    def count(self, stop: int, pause: float = 0.0) -> Iterator[int]:
        try:
            for number in range(stop):
                self.note(number, after=pause)
                yield number
        finally:
            self.notes.append("closed")

    def throw(self, error: BaseException) -> None:
        raise error

    def crash(self) -> None:
        # Python 3.15 has no `_read_null`, and on Windows `_sigsegv` causes no access violation.
        segfault = getattr(faulthandler, "_read_null", None) or cast("Any", faulthandler)._sigsegv
        segfault()

    def start_helper(self, *, is_detached: bool) -> int:
        command = [sys.executable, "-S", "-c", "import time; time.sleep(100)"]
        self.helper = subprocess.Popen(command, start_new_session=is_detached)
        return self.helper.pid


class Device(Actor, name="tests.isolation.Device"):
    """Lets a test use its context, and records why it has stopped."""

    latest: dict[str, Device] = {}  # noqa: RUF012
    driver: Isolated[Driver] | None = None
    stop_reason: str | None = None

    async def touch(self) -> None:
        Device.latest[self.context.key] = self

    async def on_stop(self, reason: str) -> None:
        self.stop_reason = reason
        if self.driver is not None:
            await self.driver.call(Driver.write, "on_stop")


async def device_on(node: Any, key: str = "one") -> Device:
    """Return the running actor itself."""
    await node.ref(Device, key).touch()
    return Device.latest.pop(key)


def is_running(pid: int) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    return False


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)

"""An application whose work stays on known lines, each of which has a comment with its name."""

import asyncio
import ctypes
import sys
import threading
import time
from collections.abc import Callable

from ringcast import Actor, job

SECRET = "a value that no report may show"


def burn(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sum(range(20_000))  # burn


class Mill(Actor, name="hot.Mill"):
    async def grind(self, secret: str) -> int:
        return sum(range(300_000)) + len(secret)  # handler

    async def doze(self) -> None:
        await asyncio.sleep(0.01)


class Driver(Actor, name="hot.Driver", isolated=True):
    async def hold_the_gil(self, seconds: int) -> int:
        return int(ctypes.PyDLL(None).sleep(seconds))  # gil

    async def hold_among_threads(self, seconds: int) -> None:
        ended = threading.Event()
        for _ in range(40):
            threading.Thread(target=wait_deep_down, args=(20, ended)).start()
        exec(compile("sleep(seconds)", "größe.py", "exec"), {"sleep": ctypes.PyDLL(None).sleep, "seconds": seconds})
        ended.set()

    async def share_the_gil(self, seconds: int) -> None:
        def spin() -> None:
            started.wait()
            burn(end - time.monotonic())

        end = time.monotonic() + seconds
        started = threading.Event()
        threads = [threading.Thread(target=spin) for _ in range(100)]
        for thread in threads:
            thread.start()
        started.set()
        for thread in threads:
            thread.join()


def wait_deep_down(depth: int, ended: threading.Event) -> bool:
    return wait_deep_down(depth - 1, ended) if depth else ended.wait()


@job(name="hot.crunch")
def crunch(seconds: float) -> None:
    burn(seconds)


@job(name="hot.deep")
def burn_deep_down(depth: int) -> None:
    def descend(left: int) -> None:
        return descend(left - 1) if left else burn(60)

    sys.setrecursionlimit(2 * depth)
    descend(depth)


@job(name="hot.wait")
def wait_in_c(seconds: int) -> int:
    return int(ctypes.CDLL(None).sleep(seconds))  # job


def nap(seconds: float) -> None:
    time.sleep(seconds)  # task


def without_wraps(function: Callable[[float], None]) -> Callable[[float], None]:
    def wrapper(seconds: float) -> None:
        function(seconds)

    return wrapper


@job(name="hot.first")
@without_wraps
def first(seconds: float) -> None:
    burn(seconds)


@job(name="hot.second")
@without_wraps
def second(seconds: float) -> None:
    burn(seconds)

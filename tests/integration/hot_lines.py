"""An application whose work stays on known lines, each of which has a comment with its name."""

import asyncio
import ctypes
import time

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


@job(name="hot.crunch")
def crunch(seconds: float) -> None:
    burn(seconds)


@job(name="hot.wait")
def wait_in_c(seconds: int) -> int:
    return int(ctypes.CDLL(None).sleep(seconds))  # job


def nap(seconds: float) -> None:
    time.sleep(seconds)  # task

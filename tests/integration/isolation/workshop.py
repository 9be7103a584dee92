"""A node whose jobs and isolated objects misbehave. It takes commands as lines of JSON, and works in one folder.

Each copy of a piece of work appends a line to the file of its name, with the state of all earlier copies' processes.
Only the first copy misbehaves.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import itertools
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import psutil

import ringcast  # the workers import this module too, and are spared the import of `Node`
from ringcast import Actor, Backoff, CallError, RunHandle, job, using

CRASHES = ("segfault", "sigkill")
HANGS = ("hang_in_c", "held_gil", "subprocess")
TIMEOUT = 4.0


def state_of(pid: int) -> str:
    """Return "gone", "dying", "suspended" or "running"."""
    try:
        status = psutil.Process(pid).status()
        if status in ("zombie", "dead"):
            return "gone"
        if status == "stopped":
            return "suspended"
        # Linux wakes a killed process so that it can exit. It is then listed as running, but executes no more code.
        return "dying" if sys.platform == "linux" and has_pending_kill(pid) else "running"
    except psutil.NoSuchProcess, FileNotFoundError, ProcessLookupError:
        return "gone"


def has_pending_kill(pid: int) -> bool:
    words = Path(f"/proc/{pid}/status").read_text().split()
    pending_signals = int(words[words.index("ShdPnd:") + 1], 16)
    return bool(pending_signals & (1 << (signal.SIGKILL - 1)))


def copies_in(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def work(name: str) -> None:
    """Do the work of a name such as ``job-segfault-0``."""
    how = name.split("-")[1]
    earlier = [state_of(pid) for copy in copies_in(Path(name)) for pid in copy["pids"]]
    began = time.monotonic()
    helpers: list[subprocess.Popen[bytes]] = []
    if not earlier and how in (*CRASHES, "subprocess"):
        helpers.append(subprocess.Popen(["sleep", "300"]))
    if not earlier and how == "subprocess":
        helpers.append(subprocess.Popen(["sleep", "300"], start_new_session=True))
    pids = [os.getpid(), *(helper.pid for helper in helpers)]
    with open(name, "a") as file:
        file.write(json.dumps({"pids": pids, "began": began, "earlier": earlier}) + "\n")
    if earlier:
        return

    match how:
        case "segfault":
            wait_for_file("crash")
            ctypes.string_at(0)
        case "sigkill":
            wait_for_file("crash")
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang_in_c":
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            ctypes.CDLL(None).sleep(300)
        case "held_gil":
            ctypes.PyDLL(None).sleep(300)
        case "subprocess":
            helpers[0].wait()
        case _:
            wait_for_file("finish")
            time.sleep(0.2)
            Path(f"{name}.finished").touch()


def wait_for_file(name: str) -> None:
    deadline = time.monotonic() + 300
    while not os.path.exists(name) and time.monotonic() < deadline:
        time.sleep(0.05)


@job(name="workshop.patient", tries=2, backoff=Backoff(first=0.01))
def patient(name: str) -> None:
    work(name)


@job(name="workshop.limited", tries=2, backoff=Backoff(first=0.01), timeout=TIMEOUT)
def limited(name: str) -> None:
    work(name)


class Bit:
    def work(self, name: str) -> None:
        work(name)


deadlines: dict[str, asyncio.Timeout] = {}
"""The means to cancel each tool's running call."""


class Tool(Actor, name="workshop.Tool"):
    async def on_start(self) -> None:
        timeout = TIMEOUT if self.context.key.startswith("limited") else None
        self.bit = await self.context.isolate(Bit, call_timeout=timeout)

    async def use(self) -> None:
        async with asyncio.timeout(None) as deadlines[self.context.key]:
            await self.bit.call(Bit.work, self.context.key)


class Commands:
    def __init__(self, node: ringcast.Node) -> None:
        self.node = node
        self.runs: dict[str, RunHandle[None]] = {}
        self.calls: dict[str, asyncio.Future[None]] = {}

    async def members(self) -> int:
        return len(self.node.members)

    async def local_key(self, prefix: str) -> str:
        for number in itertools.count():
            if await self.is_local(f"{prefix}-{number}"):
                return f"{prefix}-{number}"
        raise AssertionError

    async def is_local(self, key: str) -> bool:
        return (await self.node.locate(self.node.ref(Tool, key))).id == self.node.id

    async def enqueue(self, name: str) -> None:
        self.runs[name] = await self.node.enqueue(limited if name.startswith("limited") else patient, name)

    async def call(self, key: str) -> None:
        self.calls[key] = asyncio.ensure_future(using(self.node.ref(Tool, key), timeout=300).use())

    async def call_until_answered(self, keys: list[str]) -> None:
        async def insist(key: str) -> None:
            while True:
                with contextlib.suppress(CallError):
                    return await self.node.ref(Tool, key).use()
                await asyncio.sleep(0.02)

        async with asyncio.timeout(90):
            await asyncio.gather(*map(insist, keys))

    async def cancel(self, name: str) -> None:
        if name in self.runs:
            await self.runs[name].cancel()
        else:
            self.calls[name].cancel()
            deadlines[name].reschedule(0)

    async def outcome(self, name: str) -> str:
        try:
            await (self.runs[name].result() if name in self.runs else self.calls[name])
        except CallError as error:
            return type(error).__name__
        return "done"


async def obey(commands: Commands) -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    print(json.dumps(commands.node.address), flush=True)
    async for line in lines:
        name, *args = json.loads(line)
        print(json.dumps(await getattr(commands, name)(*args)), flush=True)


def main() -> None:
    host, *seeds = sys.argv[1:]
    node = ringcast.Node(
        listen=f"{host}:0",
        discovery=[ringcast.Seeds(seeds)] if seeds else [],
        secret="secret",
        store="sqlite:///store.db",
        hosts=[__name__],  # so it has its share of the keys as soon as it is a member
        config=ringcast.NodeConfig(profile="lan", drain_timeout=TIMEOUT, job_workers=8),
    )

    async def serve() -> None:
        async with node:
            tasks = [asyncio.create_task(node.serve_forever()), asyncio.create_task(obey(Commands(node)))]
            await next(asyncio.as_completed(tasks))

    ringcast.run(serve())

"""Starts the processes of each system, and times their loads in turn."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, cast

import asyncpg
import psutil

from benchmarks.harness.machine import seconds_used_by
from benchmarks.servers import NoServer, Server, postgresql_server

from .peers import PAGE_PEERS, PEERS, ROOT
from .rows import KEYS, MEMORY, RELEASE, STREAMS, Cost, Work

SECONDS = {"local": 0.05, "new": 0.03, "remote": 0.1, "memory": 1.0, "web": 0.4, "saved": 0.5}
"""The length of one load's round, in each setting. With ``-far`` after its name, the database is 1 ms away."""
WAIT_LIMIT = 300.0
CONNECTIONS = 300
"""The systems of a setting share one PostgreSQL, and their pools together exceed its default limit."""
PACKAGES = (":!benchmarks", ":!docs", ":!examples", ":!tests")
"""Git pathspecs for the source of any commit. Its folders vary: up to 0.7, ``security/`` was at the top level."""


class Absent(Exception):
    """A system is not installed here. Its rows are left out, and the run does not fail."""


class Process:
    """A process that runs `worker.serve`."""

    def __init__(self, program: str, process: asyncio.subprocess.Process) -> None:
        self.program, self.process = program, process
        self.address = ""

    async def answer(self) -> Any:
        assert self.process.stdout
        try:
            line = await asyncio.wait_for(self.process.stdout.readline(), WAIT_LIMIT)
        except TimeoutError:
            raise RuntimeError(f"{self.program} gave no answer within {WAIT_LIMIT:.0f} s") from None
        if not line:
            raise RuntimeError(f"{self.program} ended, with the error above")
        return json.loads(line)

    async def ask(self, *request: object) -> Any:
        assert self.process.stdin
        self.process.stdin.write(f"{json.dumps(request)}\n".encode())
        return await self.answer()

    async def end(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()


class Stage(AsyncExitStack):
    """The processes of one setting, which end with the block. They keep their files in `folder`."""

    def __init__(self, folder: Path, scale: float) -> None:
        super().__init__()
        self._folder, self._scale = folder, scale
        self._keys = str(max(int(KEYS * scale), 100))
        self._postgresql: Server | None = None
        self._servers: list[int] = []

    async def measure(self, works: Sequence[Work], rounds: int, absent: dict[str, str]) -> dict[Work, list[Cost]]:
        """Return the cost of each work in each round. Note in `absent` what is not installed, and why."""
        if MEMORY in works:
            kilobytes = await self._memory_of_a_stream()
            return {MEMORY: [Cost(kilobytes, kilobytes)]}
        systems: dict[str, list[Process]] = {}
        for setting, system in dict.fromkeys((work.setting, work.system) for work in works):
            try:
                systems[system] = await self._start_system(setting, system)
            except Absent as reason:
                absent["PostgreSQL" if isinstance(reason.__cause__, NoServer) else system] = str(reason)
        taken = {work: list[Cost]() for work in works if work.system in systems}
        for work in taken:
            await systems[work.system][0].ask("warm up", work.load)
        for number in range(rounds):
            for work in reversed(taken) if number % 2 else taken:  # so that no work always follows the same one
                taken[work].append(await self._round(work, systems[work.system]))
        return taken

    async def _round(self, work: Work, processes: Sequence[Process]) -> Cost:
        length = SECONDS[work.setting.partition("-")[0]] * self._scale
        before = await self._cpu(processes)
        count, seconds = await processes[0].ask("round", work.load, length)
        return Cost(seconds / count * 1e6, (await self._cpu(processes) - before) / count * 1e6)

    async def _cpu(self, processes: Sequence[Process]) -> float:
        """Return the seconds that these processes and the database servers have used."""
        seconds: float = sum([await process.ask("cpu") for process in processes])
        return seconds + sum(map(seconds_used_by, self._servers))

    async def _memory_of_a_stream(self) -> float:
        cluster, count = uuid.uuid4().hex, max(int(STREAMS * self._scale), 100)
        server = await self._start("calls.with_streams", cluster, "server")
        caller = await self._start("calls.with_streams", cluster, server.address)
        memory = cast("Any", psutil).Process(server.process.pid).memory_info
        await caller.ask("run", MEMORY.load, 100)
        before = memory().rss
        await caller.ask("run", MEMORY.load, count)
        return float(memory().rss - before) / count / 1000

    async def _start_system(self, setting: str, system: str) -> list[Process]:
        """Return the system's processes, the calling one first."""
        if setting.startswith("web"):
            return await self._start_web(setting, system)
        peer, cluster = (PEERS | PAGE_PEERS).get(system), uuid.uuid4().hex
        if peer and not peer.python.exists():
            raise Absent("it is not installed; run `python -m benchmarks peers`")
        if system == "erlang" and not shutil.which("erlc"):
            raise Absent("it is not installed; on Debian, its package is erlang-base")
        checkout = self._earlier(system) if system == RELEASE else ROOT

        async def start(role: str) -> Process:
            if system == "erlang":
                return await self._start("calls.with_erlang", role)
            if peer:
                return await self._start(f"calls.with_{system}", role, python=str(peer.python))
            return await self._start("calls.with_ringcast", cluster, role, system, checkout=checkout)

        if setting != "remote":
            return [await start("local")]
        server = await start("server")
        return [await start(server.address), server]

    async def _start_web(self, setting: str, way: str) -> list[Process]:
        cluster, keys = uuid.uuid4().hex, self._keys
        database = await self._database(cluster, setting)
        seed = (
            [await self._start("calls.with_fastapi", cluster, "server", database, keys)] if way == "elsewhere" else []
        )
        web = await self._start("calls.with_fastapi", cluster, way, database, keys, *(node.address for node in seed))
        return [await self._start("calls.web_callers", keys, web.address), web, *seed]

    async def _database(self, cluster: str, setting: str) -> str:
        """Make a database, and return its address."""
        if self._postgresql is None:
            try:
                self._postgresql = self.enter_context(postgresql_server(max_connections=CONNECTIONS))
            except NoServer as error:
                raise Absent(str(error)) from error
            assert self._postgresql.process
            self._postgresql.stop_signal = signal.SIGQUIT  # its data is thrown away, so it needs no last checkpoint
            self._servers.append(self._postgresql.process.pid)
        connection = await cast("Any", asyncpg).connect(self._postgresql.address)
        await connection.execute(f"CREATE DATABASE run_{cluster}")
        syncs = [await connection.fetchval(f"SHOW {name}") for name in ("fsync", "synchronous_commit")]
        await connection.close()
        if syncs != ["on", "on"]:
            raise RuntimeError("PostgreSQL does not sync its commits")
        port = str(self._postgresql.port)
        if setting.endswith("-far"):
            port = (await self._start("calls.distance", port)).address
        return f"postgresql://ringcast@127.0.0.1:{port}/run_{cluster}"

    def _earlier(self, commit: str) -> Path:
        """Return a folder with an earlier commit's packages, and today's benchmarks."""
        checkout = self._folder / commit
        if not checkout.exists():
            command = ["git", "archive", commit, *PACKAGES]
            archive = subprocess.run(command, cwd=ROOT, capture_output=True) if shutil.which("git") else None
            if archive is None or archive.returncode:
                raise Absent("the commit is not in this checkout's history")
            checkout.mkdir()
            subprocess.run(["tar", "x"], cwd=checkout, input=archive.stdout, check=True)
            (checkout / "benchmarks").symlink_to(ROOT / "benchmarks")
        return checkout

    async def _start(self, program: str, *words: str, python: str = sys.executable, checkout: Path = ROOT) -> Process:
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("RINGCAST_", "COVERAGE_"))
        }
        env = inherited | {"XDG_DATA_HOME": str(self._folder), "RINGCAST_LOG": "error"}
        command, pipe = (python, "-m", f"benchmarks.{program}", *words), subprocess.PIPE
        started = Process(
            program, await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, cwd=checkout, env=env)
        )
        self.push_async_callback(started.end)
        started.address = await started.answer()
        return started

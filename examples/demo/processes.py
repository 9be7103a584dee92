"""Starts and ends the child processes of census.py."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

CENSUS = Path(__file__).resolve().parent.parent / "census.py"


@dataclass
class Child:
    """A node process."""

    process: asyncio.subprocess.Process
    pid: int = 0
    node: str = ""
    files: int = 0
    killed_after: float | None = None

    async def line(self) -> str:
        assert self.process.stdout
        line = (await self.process.stdout.readline()).decode().strip()
        if not line:
            raise RuntimeError("a node process ended before it was ready")
        return line

    async def started(self) -> None:
        """Wait until the imports have run, and learn the pid. On Windows, `process` may be only a launcher."""
        self.pid = int(await self.line())

    async def replays(self) -> int:
        """Return how many calls the node has answered from the store; 0 of one that was killed."""
        if self.killed_after is not None:
            return 0
        assert self.process.stdin
        self.process.stdin.write(b"how many?\n")
        return int(await self.line())

    async def end(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        try:
            await asyncio.wait_for(self.process.wait(), 5)
        except TimeoutError:
            self.process.kill()
            await self.process.wait()


async def start(*arguments: str, log: IO[bytes]) -> asyncio.subprocess.Process:
    pipe = asyncio.subprocess.PIPE
    command = [sys.executable, str(CENSUS), *arguments]
    return await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=log, start_new_session=True)


@contextlib.asynccontextmanager
async def node_processes(n: int, cluster: str, store: str, log: IO[bytes]) -> AsyncGenerator[list[Child]]:
    """Start the nodes; they have run their imports, and are joining, when the block begins."""
    children: list[Child] = []
    try:
        for _ in range(n):
            children.append(Child(await start("--node", cluster, "--store", store, log=log)))
        await asyncio.gather(*[child.started() for child in children])
        yield children
    finally:
        await asyncio.gather(*[child.end() for child in children])

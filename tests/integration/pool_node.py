"""A node with a pool's actor whose start waits for a file. Release 0.8 runs this program too."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import ringcast
from ringcast import Actor, Node, Seeds


class GatedPrinter(Actor, name="pools.GatedPrinter"):
    def __init__(self, folder: str, loading_pid: int) -> None:
        self._folder = Path(folder)
        self._is_loading = os.getpid() == loading_pid

    async def _wait_for(self, name: str) -> None:
        while not (self._folder / name).exists():  # noqa: ASYNC110
            await asyncio.sleep(0.02)

    async def on_start(self) -> None:
        if self._is_loading:
            await self._wait_for("load")

    async def ping(self) -> None:
        """Show the caller which actors are loading."""

    async def print(self, label: int) -> None:
        await self._wait_for("load")
        await asyncio.sleep(0.1)
        (self._folder / f"{label}.{os.getpid()}.label").touch()


async def serve(cluster: str, seed: str) -> None:
    seeds = [Seeds([seed])]
    async with Node(cluster=cluster, listen="127.0.0.1:0", discovery=seeds, bootstrap="join", hosts=[__name__]):
        await asyncio.to_thread(sys.stdin.read)


def main() -> None:
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its folder"
    asyncio.run(serve(*sys.argv[1:]))

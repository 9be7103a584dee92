"""With real processes, a retry leaves a machine that kills each worker, although that machine is always free."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from ringcast import Node, NodeConfig, Seeds, job

pytestmark = pytest.mark.slow

BOARD = f"import asyncio, sys, {__name__} as module; asyncio.run(module.run_board(*sys.argv[1:]))"


def render(scene: int) -> int:
    if os.environ.get("IS_SMALL_BOARD"):
        os.kill(os.getpid(), signal.SIGKILL)  # as the kernel does when memory runs out
    time.sleep(0.5)
    return scene


@job(name="machines.stitch", tries=3)
def stitch(scene: int) -> int:
    return render(scene)


def new_node(secret: str, folder: str, *seeds: str) -> Node:
    return Node(
        cluster="machines",
        secret=secret.encode(),
        listen="127.0.0.1:0",
        discovery=[Seeds(seeds)] if seeds else [],
        store=f"sqlite:///{folder}/jobs.db",
        hosts=[__name__],
        config=NodeConfig(profile="wan", task_slots=1, job_workers=2),
    )


async def run_board(secret: str, folder: str, seed: str) -> None:
    async with new_node(secret, folder, seed):
        await asyncio.to_thread(sys.stdin.read)


@contextlib.asynccontextmanager
async def desktop_beside_board(folder: Path) -> AsyncGenerator[Node]:
    secret = os.urandom(32).hex()
    async with new_node(secret, str(folder)) as desktop:
        environment = os.environ | {"IS_SMALL_BOARD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
        arguments = ["-c", BOARD, secret, str(folder), desktop.address]
        board = await asyncio.create_subprocess_exec(
            sys.executable, *arguments, env=environment, stdin=asyncio.subprocess.PIPE
        )
        try:
            while len(desktop.members) < 2:
                assert board.returncode is None
                await asyncio.sleep(0.1)
            yield desktop
        finally:
            await board.communicate(b"")


async def test_a_map_and_jobs_end_on_the_machine_that_can_run_them(tmp_path: Path) -> None:
    async with desktop_beside_board(tmp_path) as desktop:
        assert await desktop.map(render, range(8)) == list(range(8))
        for scene in range(8):
            handle = await desktop.enqueue(stitch, scene)
            assert await handle.result() == scene

"""Beside release 0.8, a tell that is meant for a loading actor is handled once, whichever node has that actor."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from pathlib import Path

import pytest

from ringcast import Node, props, tell
from tests.integration import pool_node
from tests.released.check import extract
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

LABELS = 12


def printed_in(folder: Path) -> list[int]:
    return sorted(int(file.name.partition(".")[0]) for file in folder.glob("*.label"))


async def print_labels(node: Node, folder: Path, loading_pid: int) -> None:
    pool = await node.pool(props(pool_node.GatedPrinter, str(folder), loading_pid), per_node=1)
    for _ in range(4):
        await pool.ping()
    for label in range(LABELS):
        await tell(pool.print, label)
    (folder / "load").touch()
    async with asyncio.timeout(60):
        while len(printed_in(folder)) < LABELS:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    await node.stop(pool)


async def test_no_tell_is_lost_or_repeated(tmp_path: Path) -> None:
    source = extract("ae54cd9e", tmp_path / "release")
    shutil.copy(pool_node.__file__, source / "tests" / "integration")
    async with Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], hosts=[pool_node.__name__]) as node:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", f"from {pool_node.__name__} import main; main()", node.cluster, str(node.address)),
            cwd=source,
            env=os.environ | {"PYTHONPATH": str(source)},
            stdin=asyncio.subprocess.PIPE,
        )
        try:
            await node.wait_for_members(2, 120)
            for loading_pid in (os.getpid(), process.pid):
                folder = tmp_path / str(loading_pid)
                folder.mkdir()
                await print_labels(node, folder, loading_pid)
                assert printed_in(folder) == list(range(LABELS))
        finally:
            process.kill()
            await process.wait()

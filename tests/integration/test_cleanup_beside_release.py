"""Expiry and erasure remove everything while a node of release 0.6 shares the cluster, and cleans up too."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from pathlib import Path

import pytest

from ringcast import Node, NodeConfig
from ringcast.runtime.durable.access import scan
from ringcast.stores import with_removal
from tests.integration import cleanup_node
from tests.integration.cleanup_node import Report
from tests.integration.test_ends import python, server, store
from tests.released.check import extract
from tests.unit.runtime.places import new_cluster

__all__ = ["server", "store"]  # fixtures

pytestmark = pytest.mark.slow

KEYS = 20
TIMEOUT = 120.0


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = extract("d7a2022f", tmp_path_factory.mktemp("release"))
    shutil.copy(cleanup_node.__file__, source / "tests" / "integration")
    return source


async def use_and_wait_for_cleanup(node: Node) -> None:
    for number in range(KEYS):
        await node.ref(Report, f"personal expired {number}").brief()
        await node.ref(Report, f"public {number}").lasting()
    erased = [node.ref(Report, f"personal erased {number}") for number in range(KEYS)]
    owners = {await report.lasting() for report in erased}
    assert len(owners) == 2
    for report in erased:
        assert await node.erase(report)

    opened = with_removal(await node._parts.store.opened())
    while True:
        rows = [head[0] async for page in scan.heads(opened, '["beside.') for head in page]
        if not any("personal" in row for row in rows):
            break
        await asyncio.sleep(0.5)
    assert len([run async for run in node.runs(Report)]) == KEYS


async def test_nothing_is_left(store: str, release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in cleanup_node.FREQUENT_PASSES:
        monkeypatch.setattr(module, name, value)
    hosts = [cleanup_node.__name__]
    config = NodeConfig(task_slots=0)
    async with Node(cluster=new_cluster(), discovery=[], store=store, hosts=hosts, config=config) as node:
        program = f"from {cleanup_node.__name__} import main; main()"
        old = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", program, store, node.cluster, str(node.address)),
            cwd=release,
            env=os.environ | {"PYTHONPATH": str(release)},
            stdin=asyncio.subprocess.PIPE,
        )
        try:
            async with asyncio.timeout(TIMEOUT):
                await node.wait_for_members(2)
                await use_and_wait_for_cleanup(node)
        finally:
            assert old.stdin is not None
            old.stdin.close()
            await old.wait()

    await python("-m", "ringcast", "store", "backup", tmp_path / "backup", "--store", store)
    backup = (tmp_path / "backup").read_bytes()
    assert b"public" in backup
    assert b"personal" not in backup

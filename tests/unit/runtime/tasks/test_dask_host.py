"""The life of Dask's processes, with a stand-in for the library. tests/integration/test_dask.py runs Dask itself."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ringcast import Node, NodeConfig
from ringcast.runtime.tasks.dask_cluster import dask_host
from tests.unit.runtime.places import eventually, new_cluster


@pytest.mark.slow
@pytest.mark.thorough
async def test_processes_restart_and_failed_starts_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start_server(kind: str, certificate: str, failing: str, options: dict[str, Any]) -> str:
        if kind == failing:
            raise ImportError("no distributed here")
        (tmp_path / f"{kind}.{os.getpid()}").touch()
        return "tls://127.0.0.1:1"

    monkeypatch.setattr(dask_host, "start_server", start_server)
    monkeypatch.setattr(dask_host, "RESTART_SECONDS", 0.01)
    node = Node(cluster=new_cluster(), discovery=[], hosts=[], config=NodeConfig(task_slots=3))
    async with asyncio.timeout(120), node:
        cluster, pool = node._parts.tasks.dask_cluster, node.executor()
        async with cluster("", "", 2):
            assert pool.slots == 1
            (worker,) = started(tmp_path)
            os.kill(worker, signal.SIGKILL)
            await eventually(lambda: len(started(tmp_path)) == 2, 60)
        assert pool.slots == 3
        with pytest.raises(ImportError, match="no distributed"):
            await cluster("", "Scheduler", None).__aenter__()
        with capture_logs() as logs:
            async with cluster("", "Worker", None):
                assert pool.slots == 3
        assert any("no distributed" in line.get("reason", "") for line in logs)


def started(folder: Path) -> list[int]:
    return [int(file.suffix[1:]) for file in folder.glob("Worker.*")]

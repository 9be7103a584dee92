"""Replicas whose store decides, as real processes in network namespaces, with a real PostgreSQL.

The limits in seconds are left to ``make chaos`` and to tests/simulation/test_replicas.py.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.faults.chaos import network
from tests.faults.chaos.process import ROOT
from tests.faults.chaos.replicas import CASES, tried
from tests.faults.chaos.service import Replica, service
from tests.servers import program

pytestmark = pytest.mark.slow

RELEASE = "c998b3c"
OUTAGE = 14
SHORT = "one of two"


@pytest.fixture(autouse=True)
def _needs_root_nft_and_postgresql() -> None:  # pyright: ignore[reportUnusedFunction]
    for name in ("ip", "nft", "postgres"):
        program(name)
    if (reason := network.why_not()) is not None:
        pytest.skip(reason)


async def broken(case: str) -> list[str]:
    counts = [figure for figure in await tried(CASES[case], OUTAGE) if figure.promise == "0"]
    assert counts
    return [f"{figure.what}: {figure.measured}" for figure in counts if not figure.is_kept]


@pytest.mark.smoke
async def test_one_of_two_replicas_goes_on_alone_and_the_other_comes_back() -> None:
    assert await broken(SHORT) == []


@pytest.mark.alone  # no lease may lapse
@pytest.mark.parametrize("case", [case for case in CASES if case != SHORT])
async def test_a_case_keeps_its_promises(case: str) -> None:
    assert await broken(case) == []


@pytest.fixture
def released(tmp_path: Path) -> str:
    """Return a ``PYTHONPATH`` with the release's package and today's tests."""
    archive = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("the git history is not here")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive.stdout, check=True)
    shutil.rmtree(tmp_path / "tests")
    path = f"{tmp_path}{os.pathsep}{ROOT}"
    words = [sys.executable, "-P", "-c", "import ringcast; print(ringcast.__file__)"]
    assert subprocess.check_output(words, env={**os.environ, "PYTHONPATH": path}, text=True).startswith(str(tmp_path))
    return path


@pytest.mark.alone  # no lease may lapse
async def test_a_released_cluster_lets_the_store_decide_and_goes_back_node_by_node(released: str) -> None:
    async with service(12) as made:
        new = {"RINGCAST_DISCOVERY": "seeds:" + ",".join(f"{host.address}:7400" for host in made.free)}
        old = {**new, "RINGCAST_SPLIT_BRAIN": "", "PYTHONPATH": released}

        async def roll(running: list[Replica], changes: dict[str, str]) -> None:
            began, generation = time.monotonic(), running[0].generation
            for _ in range(len(running)):
                await running.pop(0).stop()
                running += await made.running(1, running, changes)
            assert made.history.failures(began) == []
            assert running[0].generation == generation

        running = await made.running(1, changes=old)
        running += await made.running(3, running, old)
        await roll(running, new)

        for one in running[:2]:
            await asyncio.to_thread(network.silent, one.host)
        await made.settled(running[2:])
        # A node's counters are up to a quarter of a second older than its view.
        await made.until(lambda: any(one.takeovers for one in running[2:]), "no takeover was counted")
        for one in running[:2]:
            await asyncio.to_thread(network.heal, one.host)
        await made.settled(running)

        await roll(running, old)
    assert made.history.violations() == []

"""Tests that name no store stay away from this user's data, and each begins with an empty one."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = """
import os, subprocess, sys
import pytest, pytest_asyncio
from ringcast import DurableActor, Node

class Count(DurableActor[dict[str, int]], name="test.Count"):
    async def add(self) -> int:
        self.state["n"] = self.state.get("n", 0) + 1
        return self.state["n"]

@pytest.mark.parametrize("again", range(2))
async def test_two_nodes_of_a_test_find_one_store_which_was_empty(again):
    async with Node(cluster="live", discovery=[]) as one, Node(cluster="live", discovery=[]) as two:
        assert await one.ref(Count, "a").add() == 1
        assert await two.ref(Count, "a").add() == 2

async def test_a_store_that_is_named_is_used_as_it_is_named(tmp_path):
    for count in (1, 2):
        async with Node(cluster="live", discovery=[], store=f"sqlite:///{tmp_path}/named.db") as node:
            assert await node.ref(Count, "a").add() == count

async def test_a_folder_that_is_named_is_used_as_it_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    async with Node(cluster="live", discovery=[]) as node:
        await node.ref(Count, "a").add()
    assert (tmp_path / "ringcast" / "state" / "live.db").exists()

@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service():
    async with Node(cluster="fixture", discovery=[]) as node:
        yield node

@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("count", [1, 2])
async def test_a_fixture_of_several_tests_keeps_its_store(service, count):
    assert await service.ref(Count, "a").add() == count
"""


def test_no_test_touches_the_data_of_its_user(tmp_path: Path) -> None:
    (tmp_path / "test_live.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text(
        "[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\n"
    )
    (tmp_path / "tmp").mkdir()
    environment = os.environ | {
        "XDG_DATA_HOME": str(tmp_path / "user"),
        "TMPDIR": str(tmp_path / "tmp"),
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "RINGCAST_LOG": "critical",
    }
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:xdist", "test_live.py"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stdout + done.stderr
    assert not (tmp_path / "user").exists()
    assert [path.name for path in (tmp_path / "tmp").iterdir() if path.name.startswith("ringcast")] == []

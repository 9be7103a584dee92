"""A forked process gets its own identity, and leaves its parent's resources alone."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("forking.py")
LIMIT = 40.0


def _begin(what: str, folder: Path, **settings: str) -> subprocess.Popen[bytes]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
    usual = {"RINGCAST_CLUSTER": f"forks-{uuid.uuid4().hex[:12]}", "RINGCAST_LOG": "error"}
    usual |= {"XDG_DATA_HOME": str(folder), "PYTHONPATH": str(PROGRAM.parents[2]), "PYTHONWARNINGS": "ignore"}
    return subprocess.Popen(
        [sys.executable, str(PROGRAM), what],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment | usual | settings,
        cwd=folder,
    )


def _said(what: str, folder: Path, **settings: str) -> Any:
    with _begin(what, folder, **settings) as process:
        out, errors = process.communicate(timeout=LIMIT)
    assert process.returncode == 0, errors.decode()
    return json.loads(out)


def test_workers_that_are_forked_of_one_module_are_one_cluster(tmp_path: Path) -> None:
    parent, *workers = _said("preload", tmp_path)
    assert sorted(worker["hit"] for worker in workers) == [1, 2], "they share the actor that a ref of before names"
    for drawn in ("id", "key", "start"):
        assert len({worker[drawn] for worker in workers}) == len(workers), f"two have one {drawn}"
    assert parent["id"] not in [worker["id"] for worker in workers]
    assert all(worker["early"] == worker["id"] for worker in workers), "what was read before the start stays"


def test_a_child_neither_uses_nor_disturbs_the_node_of_its_parent(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/store.db"
    seen = _said("running", tmp_path, RINGCAST_STORE=store, RINGCAST_STORE_SHARED="yes")  # by nodes that look for none
    for said in seen["misused"] + seen["multiprocessing"]:
        assert f"node {seen['id']} runs in process" in said
        assert "was forked from that: `async with node:` makes this one a member" in said
    hit, total, *ids = seen["own"]
    assert hit == 1
    assert total == 3, "the store is open in both"
    assert len({seen["id"], *ids}) == 3
    assert seen["signals"] == []
    assert seen["ends True"] == 0
    assert seen["ends False"] == 7, "a child that goes on in its parent's loop is told so"
    assert seen["totals"] == [1, 2, 4, 5, 6, 7]


def test_a_child_holds_neither_the_port_nor_the_folder_of_a_parent_that_was_killed(tmp_path: Path) -> None:
    settings = {"RINGCAST_DISCOVERY": "none", "RINGCAST_DATA_DIR": str(tmp_path / "node")}
    with _begin("hold", tmp_path, **settings) as first:
        assert first.stdout is not None
        address = json.loads(first.stdout.readline())
        first.kill()
        first.wait(LIMIT)  # its child goes on until this test closes what it reads
        with _begin("hold", tmp_path, RINGCAST_LISTEN=address, **settings) as second:
            assert second.stdout is not None
            said = second.stdout.readline()
            second.kill()
        assert json.loads(said or "null") == address


def test_each_lifespan_has_a_node_of_its_own(tmp_path: Path) -> None:
    seen = _said("again", tmp_path)
    assert [hit for _, hit in seen] == [1, 1, 1, 1]
    assert len({node for node, _ in seen}) == 4

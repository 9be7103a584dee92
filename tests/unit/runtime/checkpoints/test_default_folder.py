"""Checkpoints of nodes without a ``data_dir``."""

# ruff: noqa: ASYNC240

from __future__ import annotations

import asyncio
import errno
import shutil
import stat
from pathlib import Path
from typing import Any

import pytest

from ringcast import CallError, Node, NodeConfig, Seeds, props
from ringcast.runtime.checkpoints.folders import default_root, remove_unused_folders
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.checkpoints.test_checkpoints import Knob


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    return default_root()


def lone_node(**options: Any) -> Node:
    return Node(**{"discovery": [], "config": NodeConfig(task_slots=0), **options})


async def swap(value: object, **options: Any) -> object:
    """Run a node that saves a value, and return the one that it has found."""
    async with lone_node(**options) as node:
        knob = node.ref(Knob, 1)
        found = await knob.load()
        await knob.save(value)
    return found


def folders_in(root: Path) -> list[Path]:
    return sorted(path for path in root.iterdir() if path.is_dir())


def fill_disk(c: Cluster, number: int) -> None:
    def fail() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    c.sim.machine(f"node-{number}").disk.on_sync = fail


async def test_the_folder_appears_with_the_first_copy_and_holds_no_identity(root: Path) -> None:
    async with lone_node() as first:
        assert await first.ref(Knob, 1).load() is None
        await (await first.spawn(props(Knob))).save("of an unnamed actor")
        assert not root.exists()
        await first.ref(Knob, 1).save(22)
    async with lone_node() as second:
        assert await second.ref(Knob, 1).load() == 22
        assert second.id != first.id
    [folder] = folders_in(root)
    assert {file.name.partition("-")[0] for file in folder.iterdir()} <= {"lock", "checkpoint", "provisional"}
    assert stat.S_IMODE(root.stat().st_mode) == stat.S_IMODE(folder.stat().st_mode) == 0o700


@pytest.mark.parametrize("last", [0, 1])
async def test_nodes_of_one_machine_have_a_folder_each_and_the_latest_value_survives(root: Path, last: int) -> None:
    async with lone_node() as first:
        await first.ref(Knob, 1).save(1)
        async with lone_node(discovery=[Seeds([first.address])]) as second:
            await first.wait_for_members(2)
            await first.ref(Knob, 1).save(22)
            assert len(folders_in(root)) == 2
            nodes = [first, second]
            await nodes[1 - last].leave()
            await nodes[last].ref(Knob, 1).save(44)
    assert await swap(45) == 44
    assert await swap(46) == 45
    assert len(folders_in(root)) == 2


async def test_a_file_is_also_removed_from_the_unused_folders(root: Path) -> None:
    async with lone_node() as first, lone_node() as second:
        await first.ref(Knob, 1).save("old")
        await second.ref(Knob, 1).save("new")
        await first.leave()
        [file] = {path.name for path in root.glob("*/checkpoint-*")}
        folder = second._instance.parts.checkpoints._folder
        assert folder is not None
        folder.remove(file)  # as when a deletion expires
    assert await swap(1) is None


async def test_other_clusters_and_projects_have_their_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_private(tmp_path / "lab.secret", Secret((new_key(1),)).render())
    assert await swap("plain") is None
    assert await swap("named", cluster="shop") is None
    assert await swap("with a secret", secret="lab.secret") is None
    (tmp_path / "other").mkdir()
    monkeypatch.chdir(tmp_path / "other")
    assert await swap("another project") is None
    assert await swap("named", cluster="shop") == "named"


async def test_the_value_outlasts_a_new_key_and_a_move_of_the_secret(tmp_path: Path) -> None:
    secret = tmp_path / "lab.secret"
    write_private(secret, Secret((new_key(1),)).render())
    await swap(1, secret=secret)
    write_private(secret, Secret((new_key(2),)).render())
    assert await swap(2, secret=secret) == 1
    assert await swap(3, secret=secret.rename(tmp_path / "moved.secret")) == 2


async def test_a_node_without_a_usable_home_starts_and_names_the_remedy(root: Path) -> None:
    root.parent.mkdir(parents=True)
    root.write_text("not a folder")
    async with lone_node() as node:
        assert await node.ref(Knob, 1).load() is None
        with pytest.raises(CallError, match=r"cannot write to its default folder.*data_dir="):
            await node.ref(Knob, 1).save(1)


async def test_a_test_run_removes_only_the_folders_of_stopped_nodes(root: Path) -> None:
    async with lone_node(cluster="fixture") as node:
        await node.ref(Knob, 1).save("kept")
        await swap("removed")
        remove_unused_folders(root)
    assert await swap(1) is None
    assert await swap(1, cluster="fixture") == "kept"


@pytest.mark.parametrize("stop", ["leave", "power_off"])
@simulated
async def test_two_machines_keep_the_value_when_both_restart(root: Path, stop: str) -> None:
    async with cluster(2, split_brain="continue") as c:
        await c.ref(Knob, 1).save(22)
        for node in c.nodes:
            await getattr(c, stop)(node)
        await asyncio.gather(*map(c.start, c.nodes))
        await c.settled()
        assert await c.ref(Knob, 1).load() == 22
    assert not root.exists()


@pytest.mark.parametrize("working", [0, 1, 2])
@simulated
async def test_a_checkpoint_is_refused_only_if_no_member_can_write_it(working: int) -> None:
    async with cluster(3) as c:
        for number in {0, 1, 2} - {working}:
            fill_disk(c, number)
        await c.ref(Knob, 1).save(1)
        fill_disk(c, working)
        with pytest.raises(CallError, match=r"No space left.*data_dir="):
            await c.ref(Knob, 1).save(2)


async def test_a_new_data_dir_begins_with_the_values_and_then_has_its_own(tmp_path: Path, root: Path) -> None:
    await swap(22)
    async with lone_node(data_dir=tmp_path / "node"):
        pass
    await swap("later, without the data_dir")
    assert await swap(23, data_dir=tmp_path / "node") == 22


async def test_the_value_outlasts_the_naming_of_a_store() -> None:
    await swap(22)
    assert await swap(23, store="memory:") == 22
    assert await swap(24, store="memory:") == 23


async def test_the_value_follows_a_moved_project_but_not_a_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "pyproject.toml").touch()
    monkeypatch.chdir(tmp_path / "shop")
    await swap(22)
    monkeypatch.chdir(shutil.copytree(tmp_path / "shop", tmp_path / "staging"))
    assert await swap(1) is None
    monkeypatch.chdir(tmp_path)
    monkeypatch.chdir((tmp_path / "shop").rename(tmp_path / "moved"))
    assert await swap(23) == 22
    assert await swap(24) == 23


async def test_a_node_that_takes_its_projects_other_secret_keeps_its_folder() -> None:
    await swap(22, store="memory:")
    async with lone_node(discovery=None, hosts=[]):
        assert await swap(23, discovery=None, store="memory:") == 22
    assert await swap(24, store="memory:") == 23

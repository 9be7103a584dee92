"""A ``~`` in a ``data_dir`` stands for the home directory. A node's data in a folder of that name must move."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from ringcast import Actor, ConfigError, Node

SECRET = os.urandom(32)


class Thermostat(Actor, name="home.Thermostat"):
    async def set(self, degrees: int) -> int:
        before = await self.context.last_checkpoint(0)
        await self.context.checkpoint(degrees)
        return before


async def start_and_set(data_dir: str | Path | None) -> int:
    """Return what the node has found in its checkpoint."""
    async with Node(discovery=[], listen="127.0.0.1:0", secret=SECRET, store="memory:", data_dir=data_dir) as node:
        return await node.ref(Thermostat, "hall").set(21)


@pytest.fixture(autouse=True)
def folders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("home", "first", "second"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "first")


@pytest.mark.parametrize("given", ["~/lab", Path("~/lab"), None])
async def test_the_checkpoints_are_found_from_any_working_directory(
    given: str | Path | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if given is None:
        monkeypatch.setenv("RINGCAST_DATA_DIR", "~/lab")
    assert await start_and_set(given) == 0
    monkeypatch.chdir(tmp_path / "second")
    assert await start_and_set(given) == 21
    assert (tmp_path / "home/lab/node").exists()
    assert not (tmp_path / "first/~").exists()


async def test_data_in_a_folder_called_tilde_is_found_after_the_named_move(tmp_path: Path) -> None:
    assert await start_and_set("./~/my lab/a") == 0
    assert await start_and_set("~/other") == 0
    with pytest.raises(ConfigError, match="literally called ~") as refusal:
        await start_and_set("~/my lab/a")
    await asyncio.to_thread(subprocess.check_call, str(refusal.value).split("`")[1], shell=True)
    assert await start_and_set("~/my lab/a") == 21


async def test_a_folder_in_the_home_is_neither_preferred_nor_overwritten(tmp_path: Path) -> None:
    await start_and_set("~/lab")
    await start_and_set("./~/lab")
    with pytest.raises(ConfigError, match=f"exists already.*data_dir='{tmp_path}/first/~/lab'"):
        await start_and_set("~/lab")
    assert await start_and_set(f"{tmp_path}/first/~/lab") == 21


async def test_a_node_without_a_usable_home_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").touch()  # Permissions would not stop root.
    monkeypatch.setenv("HOME", str(tmp_path / "file"))
    with pytest.raises(ConfigError, match="data_dir="):
        await start_and_set("~/lab")

    monkeypatch.setattr(os.path, "expanduser", str)  # as for a container's user without a name
    with pytest.raises(ConfigError, match="no home directory"):
        await start_and_set("~/lab")
    assert not (tmp_path / "first/~").exists()

"""A ``~`` in a ``data_dir`` stands for the home directory, unless a node relies on a folder of that name."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from structlog.testing import capture_logs

from ringcast import Actor, Node

SECRET = os.urandom(32)


class Thermostat(Actor, name="home.Thermostat"):
    async def set(self, degrees: int) -> int:
        before = await self.context.last_checkpoint(0)
        await self.context.checkpoint(degrees)
        return before


class Start(NamedTuple):
    """What a node has found in its checkpoint, and whether it has warned of a folder called ``~``."""

    degrees: int
    has_warned: bool


async def start_and_set(data_dir: str | Path | None) -> Start:
    with capture_logs() as entries:
        async with Node(discovery=[], listen="127.0.0.1:0", secret=SECRET, store="memory:", data_dir=data_dir) as node:
            degrees = await node.ref(Thermostat, "hall").set(21)
    return Start(degrees, any("folder called ~" in entry["event"] for entry in entries))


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
    assert await start_and_set(given) == Start(0, has_warned=False)
    monkeypatch.chdir(tmp_path / "second")
    assert await start_and_set(given) == Start(21, has_warned=False)
    assert (tmp_path / "home/lab/node").exists()
    assert not (tmp_path / "first/~").exists()


async def test_the_literal_folder_of_an_earlier_release_stays_in_use(tmp_path: Path) -> None:
    assert await start_and_set("./~/lab") == Start(0, has_warned=False)
    (tmp_path / "home/lab").mkdir()
    assert await start_and_set("~/lab") == Start(21, has_warned=True)
    assert await start_and_set("~/other") == Start(0, has_warned=False)
    assert (tmp_path / "home/other/node").exists()


async def test_a_node_without_a_usable_home_still_starts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").touch()  # Permissions would not stop root.
    monkeypatch.setenv("HOME", str(tmp_path / "file"))
    assert await start_and_set("~/lab") == Start(0, has_warned=True)
    assert (tmp_path / "first/~/lab/node").exists()


async def test_a_home_that_has_become_read_only_does_not_start_an_empty_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await start_and_set("~/lab")
    real_access = os.access

    def access(path: str | Path, mode: int, **options: Any) -> bool:  # Permissions would not stop root.
        is_refused = mode == os.W_OK and Path(path).is_relative_to(tmp_path / "home")
        return not is_refused and real_access(path, mode, **options)

    monkeypatch.setattr(os, "access", access)
    assert await start_and_set("~/lab") == Start(21, has_warned=False)
    assert not (tmp_path / "first/~").exists()

"""A node on the loopback saves no checkpoint in a default folder that its container takes with it."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, ConfigError, Node, props
from ringcast.runtime.node import default_store
from ringcast.system.mounts import Mount


class Heater(Actor, name="containers.Heater"):
    async def turn_up(self) -> int:
        degrees: int = await self.context.last_checkpoint(16) + 2
        await self.context.checkpoint(degrees)
        return degrees


@pytest.fixture(autouse=True)
def container(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def on_layer(folder: Path) -> Mount:
        return Mount("/", "overlay", "/")

    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(default_store, "mount_of", on_layer)
    for name in (*default_store._DEVELOPMENT, *default_store._SCHEDULERS, *default_store._PLATFORMS):
        monkeypatch.delenv(name, raising=False)


def new_node(**options: Any) -> Node:
    return Node(discovery=[], secret=os.urandom(32), hosts=[__name__], **options)


async def test_a_service_is_refused_until_it_names_a_folder() -> None:
    node = new_node()
    async with node.lifespan(None):
        with pytest.raises(ConfigError, match=r"containers\.Heater.*not saved.*this node serves") as caught:
            await node.ref(Heater, "hall").turn_up()
        assert await (await node.spawn(props(Heater))).turn_up() == 18

    node = new_node(data_dir=str(caught.value).rpartition("RINGCAST_DATA_DIR=")[2])
    async with node.lifespan(None):
        assert await node.ref(Heater, "hall").turn_up() == 18


async def test_a_script_saves_but_cannot_go_on_to_serve() -> None:
    async with new_node() as node:
        assert await node.ref(Heater, "hall").turn_up() == 18
        with pytest.raises(ConfigError, match="RINGCAST_DATA_DIR"):
            await asyncio.wait_for(node.serve_forever(), 10)


async def test_a_development_container_saves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CODESPACES", "true")
    node = new_node()
    async with node.lifespan(None):
        assert await node.ref(Heater, "hall").turn_up() == 18

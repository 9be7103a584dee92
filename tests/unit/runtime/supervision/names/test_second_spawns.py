"""A script's second spawn of a name with other arguments does not return the old actor."""

from __future__ import annotations

import os
from typing import Any

import pytest

from ringcast import TEMPORARY, Actor, Local, Node, WrongArguments, props


class Model(Actor, name="second_spawns.Model"):
    def __init__(self, size: str, layers: set[int] | None = None) -> None:
        self._size = size

    async def size(self) -> str:
        return self._size


def new_node() -> Node:
    return Node(discovery=[], secret=os.urandom(32))


@pytest.mark.parametrize("options", [{}, {"on": Local()}, {"restart": TEMPORARY}])
async def test_a_script_must_first_stop_the_actor(options: dict[str, Any]) -> None:
    async with new_node() as node:
        model = await node.spawn(props(Model, "small", {0, 8}), "model", **options)
        assert await node.spawn(props(Model, "small", {8, 0}), "model", **options) == model
        with pytest.raises(WrongArguments, match=r"argument 1 differs.*node\.stop") as caught:
            await node.spawn(props(Model, "large", {0, 8}), "model", **options)
        assert "large" not in str(caught.value)
        assert await model.size() == "small"

        await node.stop(model)
        for _ in range(2):
            assert await (await node.spawn(props(Model, "large"), "model", **options)).size() == "large"


async def test_a_service_gets_or_creates() -> None:
    node = new_node()
    async with node.lifespan(None):
        for size in ("small", "large"):
            assert await (await node.spawn(props(Model, size), "model")).size() == "small"

"""A node reuses recent refs, and passes refs without a copy. Programs see no difference."""

from __future__ import annotations

import asyncio
import enum
import weakref
from typing import Any

import pytest

from ringcast import Actor, CallTimeout, Node, using
from ringcast.runtime.activation.placement.hosted_classes import RECENT_REFS_MAX
from ringcast.runtime.routing.routes import IDLE
from ringcast.testing import cluster, simulated


class Level(enum.IntEnum):
    LOW = 1


class Shelf(Actor, name="reused.Shelf"):
    async def key(self) -> object:
        await asyncio.sleep(1)
        return self.context.key

    async def add(self, other: object, items: list[object]) -> None:
        items.append(other)


@simulated
async def test_a_reused_ref_shares_neither_options_nor_keys_that_are_only_equal() -> None:
    async def check(node: Node) -> None:
        assert node.ref(Shelf, 1) is node.ref(Shelf, 1)
        node.ref(Shelf, (1,))
        invalid: list[Any] = [True, 1.0, (True,), [1]]
        for key in invalid:
            with pytest.raises(TypeError, match="key"):
                node.ref(Shelf, key)
        assert await node.ref(Shelf, Level.LOW).key() is Level.LOW
        with pytest.raises(CallTimeout):
            await using(node.ref(Shelf, "1"), timeout=0.1).key()
        assert await node.ref(Shelf, "1").key() == "1"

        items: list[object] = []
        for _ in range(2):  # the second call knows the ref's class
            await node.ref(Shelf, 2).add(node.ref(Shelf, 1), items)
        assert items == []

    async with cluster(1) as c:
        await c.node(0).run(check)


@simulated
async def test_refs_are_released_when_there_are_many_or_they_are_idle() -> None:
    async def check(node: Node) -> None:
        first = weakref.ref(node.ref(Shelf, "first"))
        for key in range(RECENT_REFS_MAX):
            node.ref(Shelf, key)
        assert first() is None
        await node.ref(Shelf, "idle").key()
        idle = weakref.ref(node.ref(Shelf, "idle"))
        await asyncio.sleep(2 * IDLE + 1)
        assert idle() is None

    async with cluster(1) as c:
        await c.node(0).run(check)

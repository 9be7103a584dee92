"""An idle child without a name stops without a task, and to everybody else that looks like any other stop."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Actor, ActorStopped, Local, Node, props, tell
from ringcast.testing import cluster, simulated

events: list[str] = []


class BareChild(Actor):
    async def work(self, seconds: float = 0) -> None:
        await asyncio.sleep(seconds)
        events.append("worked")


class TidyChild(BareChild):
    async def on_stop(self, reason: str) -> None:
        events.append(f"on_stop {reason}")


class LocalParent(Actor):
    async def add(self, cls: type[BareChild]) -> Any:
        child = await self.context.spawn(props(cls), on=Local())
        await self.context.watch(child)
        return child

    async def on_terminated(self, ref: Any, reason: str) -> None:
        events.append(f"notice {reason}")


@pytest.mark.parametrize(
    ("cls", "is_busy", "expected"),
    [
        (BareChild, False, ["notice stopped"]),
        (BareChild, True, ["worked", "notice stopped"]),
        (TidyChild, False, ["on_stop stopped", "notice stopped"]),
    ],
)
@simulated
async def test_a_stop_ends_the_child_for_callers_and_watchers(
    cls: type[BareChild], is_busy: bool, expected: list[str]
) -> None:
    async def use(node: Node) -> None:
        parent = await node.spawn(props(LocalParent), on=Local())
        child = await parent.add(cls)
        await child.work()
        await asyncio.sleep(0.1)
        events.clear()
        if is_busy:
            await tell(child.work, 1)
            await asyncio.sleep(0.1)
        await node.stop(child)
        with pytest.raises(ActorStopped):
            await child.work()
        await asyncio.sleep(30)  # It is not restarted.
        assert events == expected
        assert node.stats()["actors"] == 1

    async with cluster(2) as c:
        await c.node(0).run(use)

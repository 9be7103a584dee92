"""A node leaves while a starting actor waits for something that is no longer available."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from ringcast import Actor, Backoff, DurableActor, Every, Local, Node, NodeConfig, NodeStopped, OneForOne, props
from ringcast.errors import CallError
from tests.unit.runtime.places import eventually, gates, new_cluster

DRAIN = 30.0
SOON = 5.0


class Clerk(Actor):
    async def greet(self) -> str:
        return "hello"


class Office(DurableActor[dict[str, int]], name="test.LeavingOffice"):
    """An actor whose key selects its behaviour in `on_start`."""

    async def on_start(self) -> None:
        if not self.state:
            return  # it was just opened
        await gates.passing("start")
        match str(self.context.key).partition(" ")[0]:
            case "spawns":
                await self.context.spawn(props(Clerk), name="clerk")
            case "asks":
                await self.context.ref(Clerk, "other").greet()
            case "fails":
                raise RuntimeError("no office today")
            case _:
                await self.context.spawn(props(Clerk), on=Local())

    async def open(self) -> None:
        self.state["opened"] = 1
        await self.context.remind("tidy", Every(0.01), self.tidy)

    async def tidy(self) -> None:
        gates.seen.append(self.context.key)


class Shop(Actor):
    async def on_start(self) -> None:
        await gates.passing("start")
        await self.context.spawn(props(Clerk), name="clerk")

    async def greet(self) -> str:
        return "welcome"


class Broken(Actor, supervision=OneForOne(backoff=Backoff(first=DRAIN, limit=DRAIN))):
    async def on_start(self) -> None:
        raise RuntimeError("not today")

    async def greet(self) -> str:
        return "never"


def a_node(folder: Path, cluster: str) -> Node:
    store, config = f"sqlite:///{folder}/offices.db", NodeConfig(drain_timeout=DRAIN)
    return Node(cluster=cluster, discovery=[], store=store, config=config)


async def leave_at_work(node: Node) -> None:
    """Leave while an actor is starting, and then let the actor continue."""
    await gates.entered("start", 10)
    leaving = asyncio.create_task(node.leave())
    await eventually(lambda: node._host.is_leaving)
    gates.let_go("start")
    async with asyncio.timeout(SOON):
        await leaving


@pytest.mark.parametrize("what", ["spawns", "asks", "fails", "spawns-here"])
async def test_reminders_wake_offices_while_their_node_leaves(tmp_path: Path, what: str) -> None:
    cluster = new_cluster()
    async with a_node(tmp_path, cluster) as node:
        gates.let_go("start")
        await asyncio.gather(*(node.ref(Office, f"{what} {number}").open() for number in range(20)))
    gates.clear()
    node = a_node(tmp_path, cluster)
    await node.start()
    await leave_at_work(node)
    begun = node.stats()["activations"]
    assert begun <= 60, "none is begun again and again"


async def test_calls_and_spawns_fail_on_a_leaving_node(tmp_path: Path) -> None:
    node = a_node(tmp_path, new_cluster())
    await node.start()
    answer = asyncio.create_task(node.ref(Shop, "corner").greet())
    await leave_at_work(node)
    with pytest.raises(CallError, match="leaves"):
        await answer
    with pytest.raises(NodeStopped):
        await node.spawn(props(Clerk))


async def test_leaving_does_not_wait_for_a_restart_backoff(tmp_path: Path) -> None:
    node = a_node(tmp_path, new_cluster())
    await node.start()
    broken = node.ref(Broken, "b")
    with pytest.raises(CallError, match="not today"):
        await broken.greet()
    answer = asyncio.create_task(broken.greet())
    await eventually(lambda: any(cell.queue for cell in node._host.cells()))
    async with asyncio.timeout(SOON):
        await node.leave()
    with pytest.raises(NodeStopped, match="was not begun"):
        await answer

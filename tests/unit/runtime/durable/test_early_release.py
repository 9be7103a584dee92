"""A node with many idle durable actors stops them before calls have to wait for that."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, Node, testing


class Tally(DurableActor[int], name="test.EarlyTally"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Closing(Tally, name="test.EarlyClosing"):
    async def on_stop(self, reason: str) -> None:
        self.state += 10


@testing.simulated
async def test_idle_actors_stop_before_the_leave_is_announced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.early_release.MANY", 1)
    active: set[str] = set()

    async def add(node: Node) -> list[int]:
        return await asyncio.gather(*(node.ref(cls, key).add() for cls in (Tally, Closing) for key in range(30)))

    async def leave(node: Node) -> None:
        announce = node._membership.announce_leaving

        async def observed() -> None:
            active.update(cell.actor_class.name for cell in node._host.cells())
            await announce()

        monkeypatch.setattr(node._membership, "announce_leaving", observed)
        await node.leave()

    async with testing.cluster(2, hosts=[__name__]) as nodes:
        await nodes.node(0).run(add)
        await nodes.node(1).run(leave)
        counts = await nodes.node(0).run(add)
    assert active == {"test.EarlyClosing"}
    assert (set(counts[:30]), set(counts[30:])) == ({2}, {2, 12})

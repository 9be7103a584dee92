"""A group restart reaches a child that its parent already knows, but the registry does not yet."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import PERMANENT, TEMPORARY, Actor, ChildSpec, DurableActor, OneForAll, Supervisor, props, tell
from ringcast.runtime.registry.registry import Registry
from ringcast.testing import cluster, simulated

running: list[str] = []


@pytest.fixture(autouse=True)
def slow_claims(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let lookups overtake a spawn's claim, as they can when that is sent again after a broken connection."""
    running.clear()
    claim = Registry.claim

    async def slow_claim(*args: Any, **kwargs: Any) -> Any:
        await asyncio.sleep(0.5)
        return await claim(*args, **kwargs)

    monkeypatch.setattr(Registry, "claim", slow_claim)


class Part(Actor):
    def __init__(self, name: str) -> None:
        self._name = name
        running.append(name)

    async def on_stop(self, reason: str) -> None:
        running.remove(self._name)

    async def ping(self) -> None:
        pass

    async def fail_soon(self) -> None:
        await asyncio.sleep(0.1)
        raise LookupError("told to")


class Group(Supervisor, supervision=OneForAll()):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Part, "first"), name="first")]


class SavedGroup(DurableActor[int], name="restarts_during_spawns.SavedGroup", supervision=OneForAll()):
    async def add_first(self) -> None:
        await self.context.spawn(props(Part, "first"), "first")

    async def add_and_call_first(self) -> None:
        await self.context.spawn(props(Part, "added"), "added")
        await asyncio.sleep(0.2)
        await self.context.children["first"].ping()

    async def parts(self) -> dict[str, Any]:
        return dict(self.context.children)


@pytest.mark.parametrize(("restart", "wait"), [(PERMANENT, False), (PERMANENT, True), (TEMPORARY, False)])
@simulated
async def test_a_child_that_is_added_while_a_sibling_fails_stays_supervised(restart: Any, wait: bool) -> None:
    async with cluster(2) as c:
        group = await c.node(0).supervise(Group)
        first = await group.child("first")
        await tell(first.fail_soon)
        await group.add_child(ChildSpec(props(Part, "added"), name="added", restart=restart), wait=wait)
        await asyncio.sleep(1)
        assert running == (["first", "added"] if restart is PERMANENT else ["first"])
        await group.remove_child("added")
        assert running == ["first"]


@simulated
async def test_a_restart_continues_without_a_child_whose_spawn_waits_for_a_durable_turn() -> None:
    async with cluster(1) as c:
        group = c.node(0).ref(SavedGroup, 0)
        await group.add_first()
        await asyncio.sleep(1)
        first = (await group.parts())["first"]
        await tell(first.fail_soon)
        await group.add_and_call_first()
        await asyncio.sleep(2)
        assert list(await group.parts()) == ["first", "added"]
        assert running == ["first", "added"]

"""Trees with more children than one batch or slice holds."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack

import pytest

from ringcast import Actor, ChildSpec, Labels, OneForAll, Supervisor, props, tell, watching
from ringcast.runtime.flow.slices import TASKS_PER_SLICE
from ringcast.runtime.node import features
from ringcast.runtime.registry import serving
from ringcast.runtime.registry.messages import BATCH
from ringcast.runtime.supervision.spawning import departures
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import LOCAL, a_place

STARTED: list[int] = []
STOPPED: list[int] = []


class Quick(Actor):
    def __init__(self, number: int) -> None:
        self._number = number

    async def on_start(self) -> None:
        if self._number % 7 == 0:
            await asyncio.sleep(0.001)
        STARTED.append(self._number)

    async def fail(self) -> None:
        raise LookupError("told to")


class Tidy(Quick):
    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(self._number % 3 * 0.001)
        STOPPED.append(self._number)


class Tree(Supervisor, supervision=OneForAll()):
    def __init__(self, size: int) -> None:
        self._size = size

    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Tidy if n % 2 else Quick, n), name=str(n)) for n in range(self._size)]


@pytest.mark.parametrize("has_batches", [True, False])
@simulated
async def test_order_is_kept_before_and_after_the_supervisor_is_lost(
    has_batches: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = BATCH + 10 if has_batches else 10
    monkeypatch.setattr(departures, "END_BURST", 5)
    if not has_batches:
        monkeypatch.setattr(features, "UNLIMITED", "other")  # the nodes treat each other as limited ones
    STARTED.clear()
    async with cluster(3) as c:
        tree = await c.node(0).spawn(props(Tree, size), name="tree")
        await asyncio.sleep(1)
        assert list(range(size)) == STARTED
        await c.kill(next(node for node in c.running if any(cell.children for cell in node.node._host.cells())))
        await c.settled()
        await asyncio.sleep(3)
        tree = await c.running[0].spawn(props(Tree, size), name="tree")
        STARTED.clear()
        STOPPED.clear()
        await tell((await tree.child("0")).fail)
        await asyncio.sleep(1)
        assert list(range(size - 1, 0, -2)) == STOPPED
        assert list(range(size)) == STARTED
        STOPPED.clear()
        await c.running[0].stop(tree)
        assert list(range(size - 1, 0, -2)) == STOPPED
        await asyncio.sleep(0.1)
        assert [node.node._parts.registry.stats()["register_rows"] for node in c.running] == [0, 0]


async def test_a_lookup_that_waits_does_not_hold_up_its_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(serving, "REQUEST_TIMEOUT", 3600.0)
    async with a_place(LOCAL) as here:
        node = here.node
        await node.spawn(props(Quick, 1), name="waits", on=Labels(never="there"))
        await node.spawn(props(Quick, 2), name="runs")
        (cell,) = (cell for cell in node._host.cells() if cell.spawn_state)
        find = node._parts.registry.find
        waits, runs = (asyncio.ensure_future(find(cell.actor_class.name, ("", path))) for path in ("/waits", "/runs"))
        assert await asyncio.wait_for(runs, 30) == (node._parts.registry.me, None)
        assert waits.cancel()


async def test_more_watchers_than_a_slice_holds_are_all_notified() -> None:
    async with a_place(LOCAL) as here, AsyncExitStack() as stack:
        node = here.node
        ref = await node.spawn(props(Quick, 1))
        ends = [await stack.enter_async_context(watching(ref)) for _ in range(3 * TASKS_PER_SLICE)]
        await node.stop(ref)
        assert [await end for end in ends] == ["stopped"] * len(ends)

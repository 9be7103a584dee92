"""Stored state and reminders after a class or a handler was renamed."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import msgpack

from ringcast import DurableActor, Every, testing
from ringcast.runtime.durable.rows.row_names import row_id
from ringcast.runtime.stores import Claim, MemoryStore, Write

_msgpack: Any = msgpack


class Basket(DurableActor[list[str]]):
    async def items(self) -> list[str]:
        return self.state


class Trolley(Basket, name="old_shop:Cart"):
    async def extend(self) -> None:
        self.state.append("extended")

    renew = extend

    async def plan(self) -> None:
        await self.context.remind("lease", Every(1000), self.extend)


async def left_behind(*actors: tuple[str, str], method: str = "renew") -> MemoryStore:
    """Return a store with the rows of an earlier release, each with a reminder that is due in 10 s."""
    store, due = MemoryStore("old"), time.time() + 10
    payload = _msgpack.packb([1, ["tea"], [["lease", due, 1000.0, "once", method, []]]])
    for actor in actors:
        await store.claim(Claim(row_id(*actor), "old", 1, "old"))
        await store.write(Write(row_id(*actor), 1, bytes(16), 1, payload, due))
    return store


def advice(nodes: testing.Cluster, level: str) -> list[str]:
    entries = (entry.values for entry in nodes.sim.log if entry.level == level)
    return ["{actor}: {advice}".format(**values) for values in entries if {"actor", "advice"} <= values.keys()]


@testing.simulated
async def test_former_names_keep_state_and_schedule() -> None:
    store = await left_behind(("old_shop:Cart", "idle"), ("old_shop:Cart", "set again"))
    async with testing.cluster(1, hosts=[__name__], store=store) as nodes:
        await nodes.ref(Trolley, "set again").plan()
        await asyncio.sleep(20)
        for key in ("idle", "set again"):
            assert await nodes.ref(Trolley, key).items() == ["tea", "extended"]
        assert advice(nodes, "error") == advice(nodes, "warning") == []


@testing.simulated
async def test_due_rows_of_a_class_that_is_gone_are_reported_once_with_the_remedy() -> None:
    store = await left_behind(("old_shop:Hamper", "ann"), ("other_service:Order", "bob"))
    async with testing.cluster(1, hosts=[__name__], store=store) as nodes:
        assert await nodes.ref(Basket, "ann").items() == await nodes.ref(Basket, "bob").items() == []
        await asyncio.sleep(25)
        assert advice(nodes, "error") == []
        [hamper, order] = sorted(advice(nodes, "warning"))
        assert hamper.startswith("old_shop:Hamper['ann']")
        assert order.endswith("name='other_service:Order'")


@testing.simulated
async def test_a_missing_handler_is_reported_once_with_the_remedy() -> None:
    store = await left_behind(("old_shop:Cart", "ann"), method="prolong")
    async with testing.cluster(1, hosts=[__name__], store=store) as nodes:
        await asyncio.sleep(25)
        [error] = advice(nodes, "error")
        assert "add `prolong = new_name` to the body of Trolley" in error

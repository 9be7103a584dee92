"""Items and messages that durable actors send with their state."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import DurableActor, Node, RingcastError
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node
from tests.unit.runtime.shared.queues.test_queue_failures import serve_for


class Shop(DurableActor[list[int]], name="test.Shop"):
    async def order(self, number: int, most: int | None = None) -> None:
        if number not in self.state:
            self.state.append(number)
            await self.context.send(self.context.queue("orders", int, max_waiting=most).put, number)
            await self.context.send(self.context.topic("orders", int, keep=600).publish, number, key="shop")
        if number < 0:
            raise ValueError("no such order")

    async def hurry(self, number: int) -> None:
        await self.context.send(self.context.queue("orders", int, durable=False).put, number)
        await self.context.send(self.context.topic("news", int).publish, number)

    async def misuse(self, method: str, value: Any) -> None:
        await self.context.send(getattr(self.context.queue("orders", int), method), value)


async def arrived(node: Node) -> tuple[list[int], list[int]]:
    items: list[int] = []
    await serve_for(20, node.queue("orders", int), items.append)
    topic = node.topic("orders", int, keep=600)
    count = await topic.cursor("test").waiting()
    async with topic.subscribe(cursor="test") as inbox:
        return items, [await anext(inbox) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_sent_items_arrive_once_and_in_order_through_faults() -> None:
    async def order(node: Node, numbers: range) -> None:
        for number in numbers:
            while True:
                try:
                    await node.ref(Shop, "main").order(number)
                    break
                except RingcastError:
                    await asyncio.sleep(0.2)

    async with cluster(3, hosts=[__name__]) as c:
        await c.degrade_store(refuses=0.15, unanswered=0.15)
        for index in range(3):
            await c.node(index).run(lambda node: order(node, range(10 * index, 10 * index + 10)))  # noqa: B023
            await c.kill(index)
            await c.settled()
            await c.start(index)
        await c.heal_store()
        await asyncio.sleep(20)
        assert await c.node(0).run(arrived) == (list(range(30)), list(range(30)))


@on_one_node
async def test_a_full_queue_delays_sent_items_and_a_failed_turn_sends_none(node: Node) -> None:
    shop = node.ref(Shop, "main")
    with pytest.raises(ValueError, match="no such order"):
        await shop.order(-1)
    for number in range(4):
        await shop.order(number, 2)
    await asyncio.sleep(200)
    assert await node.queue("orders").waiting() == 2
    items: list[int] = []
    await serve_for(70, node.queue("orders", int), items.append)
    assert (items, await arrived(node)) == ([0, 1, 2, 3], ([], [0, 1, 2, 3]))


@on_one_node
async def test_what_is_not_stored_can_be_sent_to_and_mistakes_fail_the_turn(node: Node) -> None:
    shop = node.ref(Shop, "main")
    async with node.topic("news", int).subscribe() as inbox:
        await shop.hurry(7)
        async with node.queue("orders", int, durable=False).take() as number:
            assert number == await anext(inbox) == 7
    for method, value, text in (("put", "seven", "holds int"), ("cancel", 7, "takes the method put")):
        with pytest.raises(TypeError, match=text):
            await shop.misuse(method, value)

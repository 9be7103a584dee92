"""Kept topics as an application uses them. Random faults are in tests/simulation/data_stories.py."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import pytest

from ringcast import Actor, Node, props
from tests.unit.runtime.shared.one_node import on_one_node


@dataclass
class Payment:
    cents: int


@dataclass
class Refund(Payment):
    why: str


class Billing(Actor):
    async def on_start(self) -> None:
        self._seen: list[Payment] = []
        await self.context.subscribe(self.context.topic("paid", Payment, keep=60), self.paid, cursor="billing")

    async def paid(self, payment: Payment) -> None:
        self._seen.append(payment)
        if len(self._seen) == 1:
            raise ValueError("not now")

    async def seen(self) -> list[Payment]:
        return self._seen


@on_one_node
async def test_a_cursor_continues_with_the_first_message_that_is_not_done(node: Node) -> None:
    topic = node.topic("numbers", int, keep=60)
    await asyncio.gather(*map(topic.publish, range(5)))
    async with topic.subscribe(cursor="a") as inbox:
        assert [await anext(inbox) for _ in range(3)] == [0, 1, 2]
    with pytest.raises(KeyError, match="2"):
        async with topic.subscribe(cursor="a") as inbox:
            raise KeyError(await anext(inbox))
    async with topic.subscribe(cursor="a") as inbox, topic.subscribe() as fresh:
        assert [await anext(inbox) for _ in range(3)] == [2, 3, 4]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(inbox), 1)
        await asyncio.gather(*map(topic.publish, range(5, 900)))
        assert await anext(inbox) == 5
        assert [await anext(fresh) for _ in range(895)] == list(range(5, 900))
    assert [number async for number in inbox] == []


@on_one_node
async def test_subscribers_share_a_cursor_and_a_key_keeps_its_order(node: Node) -> None:
    topic, done = node.topic("numbers", int, keep=60), list[tuple[int, float]]()

    async def read(pause: float) -> None:
        async with topic.subscribe(cursor="shared") as inbox:
            async for number in inbox:
                await asyncio.sleep(pause)
                done.append((number, pause))

    readers = asyncio.gather(read(0.01), read(0.05))
    await asyncio.sleep(0.1)
    await asyncio.gather(*(topic.publish(number, key=number % 3 or None) for number in range(45)))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(readers, 3)
    assert sorted(number for number, _ in done) == list(range(45))
    assert {pause for _, pause in done} == {0.01, 0.05}
    for key in (1, 2):
        assert [number for number, _ in done if number % 3 == key] == list(range(key, 45, 3))


@on_one_node
async def test_expired_messages_are_counted_and_deleted_without_further_use(node: Node) -> None:
    topic, reported = node.topic("numbers", int, keep=2), list[int]()
    async with topic.subscribe(cursor="gone"):
        pass
    async with topic.subscribe(cursor="slow") as slow, topic.subscribe() as plain:
        await asyncio.gather(*map(topic.publish, range(4)))
        await asyncio.sleep(65)
        stored = await node._shared.store.item_store().items('["ringcast:Log",["numbers",0]]', None, 99)
        assert {key[0] for key, _ in stored} == {"c", "z"}
        await topic.publish(4)
        async with topic.subscribe(cursor="gone") as back:
            for inbox in (slow, plain, back):
                inbox.on_missed = reported.append
                assert (await anext(inbox), inbox.missed) == (4, 4)
    assert reported == [4, 4, 4]


@on_one_node
async def test_an_actor_gets_a_message_again_when_its_handler_raises(node: Node) -> None:
    for payment in (Payment(1), Refund(2, "broken")):
        await node.topic("paid", Payment, keep=60).publish(payment)
    billing = await node.spawn(props(Billing))
    await asyncio.sleep(2)
    assert await billing.seen() == [Payment(1), Payment(1), Refund(2, "broken")]

"""Cursors of kept topics: those that actors get unasked, changes of the messages' class, and skipping."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from ringcast import Actor, DurableActor, Node, StoreError, Topic, props
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node

if TYPE_CHECKING:
    from decimal import Decimal


@dataclass
class Old:
    to: str


@dataclass
class New:
    address: str


def convert(old: Any, schema: int) -> Any:
    return {"address": old["to"]}


booked: list[int] = []


class Books(DurableActor[list[int]], name="test.Books"):
    async def open(self) -> None:
        await self.context.subscribe(self.context.topic("paid", int, keep=600), self.on_paid)

    async def close(self) -> None:
        await self.context.unsubscribe(self.context.topic("paid", int, keep=600))

    async def on_paid(self, number: int) -> None:
        await asyncio.sleep(1)
        if number < 0:
            raise ValueError("a negative payment")
        self.state.append(number)

    async def booked(self) -> list[int]:
        return self.state


class Clerk(Actor):
    async def on_start(self) -> None:
        await self.context.subscribe(self.context.topic("paid", int, keep=600), self.on_paid)

    async def on_paid(self, number: int) -> None:
        await asyncio.sleep(1)
        booked.append(number)


class Audit(DurableActor[list[str]], name="test.Audit"):
    async def open(self, is_importable: bool) -> None:
        migrate = convert if is_importable else partial(convert)
        await self.context.subscribe(self.context.topic("mails", New, keep=60, schema=2, migrate=migrate), self.on_mail)

    async def on_mail(self, mail: New) -> None:
        self.state.append(mail.address)

    async def seen(self) -> list[str]:
        return self.state


def unimportable_record() -> Any:
    @dataclass
    class Letter:
        address: str

    return Letter


Letter = unimportable_record()


class Archive(DurableActor[list[str]], name="test.Archive"):
    async def open(self) -> None:
        await self.context.subscribe(self.context.topic("mails", Letter, keep=60), self.on_mail)

    async def on_mail(self, mail: Letter, postage: Decimal | None = None) -> None:
        self.state.append(mail.address)

    async def seen(self) -> list[str]:
        return self.state


def paid(node: Node) -> Topic[int]:
    return node.topic("paid", int, keep=600)


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_an_actor_without_a_cursor_takes_its_position_along() -> None:
    async def start(node: Node) -> None:
        await paid(node).publish(100)
        await node.ref(Books, "main").open()
        await node.spawn(props(Clerk), name="clerk")
        await asyncio.sleep(0.1)  # `spawn` does not wait for `on_start`, which subscribes
        await asyncio.gather(*map(paid(node).publish, range(10)))

    booked.clear()
    async with cluster(3, hosts=[__name__]) as c:
        await c.node(0).run(start)
        for index in range(3):
            await c.kill(index)
            await c.settled()
            await c.start(index)
            await c.settled()
        await asyncio.sleep(15)
        assert set(await c.node(0).run(lambda node: node.ref(Books, "main").booked())) == set(booked) == set(range(10))


@on_one_node
async def test_an_actors_own_cursor_ends_with_its_subscription(node: Node) -> None:
    books, clerk = node.ref(Books, "main"), await node.spawn(props(Clerk))
    await books.open()
    assert len(await paid(node).cursors()) == 2
    await books.close()
    await node.stop(clerk)
    await asyncio.sleep(1)
    assert await paid(node).cursors() == []
    await paid(node).publish(1)
    await books.open()
    await paid(node).publish(2)
    await asyncio.sleep(3)
    assert await books.booked() == [2]


@on_one_node
async def test_a_message_that_an_actor_cannot_handle_is_shown_and_skipped(node: Node) -> None:
    books = node.ref(Books, "main")
    await books.open()
    await asyncio.gather(*map(paid(node).publish, (1, -2, 3)))
    await asyncio.sleep(5)
    [cursor] = map(paid(node).cursor, await paid(node).cursors())
    [failed] = [one async for one in cursor.failed()]
    assert (failed.item, failed.error, await cursor.waiting()) == (-2, "ValueError: a negative payment", 2)
    assert [await cursor.skip(id) for id in ("0-2", "99-1", "x", failed, failed)] == [False, False, False, True, False]
    await asyncio.sleep(3)
    assert (await books.booked(), await cursor.waiting()) == ([1, 3], 0)


@on_one_node
async def test_a_message_that_does_not_load_is_migrated_or_skipped(node: Node) -> None:
    await node.topic("mails", Old, keep=60).publish(Old("ann"))
    mails = node.topic("mails", New, keep=60)
    await mails.publish(New("bob"))
    for name in ("migrates", "skips"):
        with pytest.raises(StoreError, match="migrate"):
            async with mails.subscribe(cursor=name) as inbox:
                await anext(inbox)
    async with node.topic("mails", New, keep=60, schema=2, migrate=convert).subscribe(cursor="migrates") as inbox:
        assert (await anext(inbox), inbox.try_number) == (New("ann"), 2)
    [failed] = [one async for one in mails.cursor("skips").failed()]
    assert await mails.cursor("skips").skip(failed)
    async with mails.subscribe(cursor="skips") as inbox:
        assert (await anext(inbox), inbox.try_number) == (New("bob"), 1)
    with pytest.raises(ValueError, match="keep="):
        node.topic("mails", New, schema=2)


@on_one_node
async def test_a_resumed_subscription_still_migrates(node: Node) -> None:
    audit = node.ref(Audit, "main")
    with pytest.raises(TypeError, match="top of a module"):
        await audit.open(False)
    await audit.open(True)
    await node.stop(audit)
    await node.topic("mails", Old, keep=60).publish(Old("ann"))
    await asyncio.sleep(7)
    assert await audit.seen() == ["ann"]


@on_one_node
async def test_a_resumed_subscription_finds_its_type_beside_an_import_for_type_checkers(node: Node) -> None:
    archive = node.ref(Archive, "main")
    await archive.open()
    await node.stop(archive)
    await node.topic("mails", Letter, keep=60).publish(Letter("ann"))
    await asyncio.sleep(7)
    assert await archive.seen() == ["ann"]


@on_one_node
async def test_a_cursor_is_cleared_and_deleted(node: Node) -> None:
    topic = paid(node)
    await asyncio.gather(*(topic.publish(number, key=number) for number in range(30)))
    async with topic.subscribe(cursor="a") as inbox:
        await anext(inbox)
        assert await topic.cursor("a").clear() == 30
    await topic.publish(30)
    async with topic.subscribe(cursor="a") as inbox:
        assert await anext(inbox) == 30
    assert (await topic.cursor("b").waiting(), await topic.cursors()) == (31, ["a"])
    assert [await topic.cursor("a").delete(), await topic.cursor("a").delete()] == [True, False]
    assert (await topic.cursor("a").waiting(), await topic.cursors()) == (31, [])
    with pytest.raises(ValueError, match="keep="):
        node.topic("plain").cursor("a")


async def test_the_iteration_of_a_kept_topic_ends_when_the_node_leaves() -> None:
    subscribed = asyncio.Event()

    async def read(node: Node) -> list[int]:
        async with paid(node).subscribe(cursor="a") as inbox:
            subscribed.set()
            return [number async for number in inbox]

    async with Node(discovery=[], hosts=[], store="memory:") as node:
        reading = asyncio.create_task(read(node))
        await subscribed.wait()
    assert await reading == []


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_a_reader_goes_on_when_its_message_is_granted_again_while_it_finishes() -> None:
    async def read_twice(node: Node, name: str, delay: float) -> None:
        topic = node.topic(name, int, keep=60)
        await topic.publish(1)
        async with topic.subscribe(cursor="audit") as first:
            assert await anext(first) == 1
            await topic.cursor("audit").delete()  # the message is due again, though `first` still holds it

            async def finish_later() -> int:
                await asyncio.sleep(delay)
                return await anext(first)

            async with topic.subscribe(cursor="audit") as second:
                finishing = asyncio.create_task(finish_later())
                assert await anext(second) == 1
                reading = asyncio.create_task(anext(second))
                await asyncio.sleep(1)
                reading.cancel()
            await topic.publish(2)
            async with asyncio.timeout(20):
                assert await finishing == 2

    async with cluster(2, hosts=[]) as c:
        await c.degrade_store(delay=0.1)
        for step in range(12):
            await c.node(0).run(partial(read_twice, name=f"news {step}", delay=step * 0.02))

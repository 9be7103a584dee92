"""Topics on simulated nodes, for tasks and for actors."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any, Literal, NewType, TypedDict

import pytest

from ringcast import Actor, CodecError, DurableActor, Inbox, MailboxFull, Node, NodeConfig, Unreachable, props
from ringcast.runtime.shared.owner import shard_of
from ringcast.runtime.shared.topics import publisher as topic_publisher
from ringcast.runtime.shared.topics import topics
from ringcast.testing import ClusterNode, cluster, simulated


async def subscribe(on: ClusterNode, **options: Any) -> Inbox[int]:
    return await on.run(lambda node: node.topic("t", int).subscribe(**options).__aenter__())


async def publish(on: ClusterNode, *numbers: int) -> None:
    async def send(node: Node) -> None:
        topic = node.topic("t", int)
        for number in numbers:
            await topic.publish(number)

    await on.run(send)


async def read(on: ClusterNode, inbox: Inbox[int], count: int) -> list[int]:
    async def take(node: Node) -> list[int]:
        async with asyncio.timeout(20):
            return [await anext(inbox) for _ in range(count)]

    return await on.run(take)


@simulated
async def test_a_stalled_subscriber_does_not_disturb_the_others() -> None:
    async with cluster(3) as c:
        still, counts = await subscribe(c.node(2), buffer=10), list[int]()
        still.on_missed = counts.append
        readers = [asyncio.ensure_future(read(node, await subscribe(node), 40_000)) for node in c.nodes]
        await asyncio.gather(publish(c.node(0), *range(20_000)), publish(c.node(1), *range(20_000, 40_000)))
        for got in await asyncio.gather(*readers):
            assert sorted(got, key=lambda number: number >= 20_000) == list(range(40_000))
        assert still.missed == sum(counts) == 40_000 - len(await read(c.node(2), still, 10))


@simulated
async def test_a_thousand_subscribers_on_a_node_cost_one_message(monkeypatch: pytest.MonkeyPatch) -> None:
    async def many(node: Node) -> list[Inbox[int]]:
        return [await node.topic("t", int).subscribe().__aenter__() for _ in range(1000)]

    monkeypatch.setattr(topics, "IDLE", 1.0)
    async with cluster(2) as c:
        one, two = c.nodes
        inboxes = await two.run(many)
        await publish(one, 1)
        await asyncio.sleep(0.2)
        link = two.node._parts.peers.links[one.id]
        before = link.received
        await publish(one, 2)
        assert await read(two, inboxes[0], 2) == [1, 2]
        assert link.received - before == 1
        assert two.node._shared.snapshot()["topics"] == [
            {"name": "t", "published": 0, "received": 2, "subscribers": 1000, "buffered": 1998, "missed": 0}
        ]
        await asyncio.sleep(3)
        assert one.node._shared.snapshot()["topics"] == []  # an idle publisher is forgotten
        await publish(one, *range(900))
        await c.leave(one)
        assert await read(two, inboxes[0], 900) == list(range(900))


@simulated
async def test_a_full_inbox_can_make_publishers_wait_or_end() -> None:
    async with cluster(2, config=NodeConfig(ask_timeout=1.5)) as c:
        for on in c.nodes:
            inbox = await subscribe(on, buffer=5, when_full="wait")
            ending = await subscribe(on, buffer=2, when_full="end")
            sending = asyncio.ensure_future(publish(c.node(0), *range(50)))
            await asyncio.sleep(0.5)
            assert not sending.done()
            assert (await read(on, inbox, 50), inbox.missed) == (list(range(50)), 0)
            with pytest.raises(MailboxFull, match="no room"):
                await publish(c.node(0), *range(11))
            assert await read(on, ending, 2) == [0, 1]
            with pytest.raises(MailboxFull, match="2 messages behind"):
                await read(on, ending, 1)
            await on.run(inbox.__aexit__)
            await publish(c.node(0), *range(50))


@simulated
async def test_faults_lose_only_what_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(4) as c:
        owner = c.owner(c.ref(topics.TopicOwner, shard_of("t")))
        one, two, three = (node for node in c.nodes if node is not owner)
        inbox = await subscribe(two)
        await publish(one, 1)
        c.sim.reset(one.name, two.name)
        await c.kill(owner)
        await publish(one, 2)
        assert await read(two, inbox, 2) == [1, 2]
        await c.settled()

        monkeypatch.setattr(topic_publisher, "BACKLOG_BYTES", 10 * (1 + topic_publisher.OVERHEAD_BYTES))
        await c.block(two, 1.0)
        await publish(one, *range(100))
        assert (await read(two, inbox, 10), inbox.missed) == (list(range(90, 100)), 90)

        await c.partition([two], [one, three])
        await c.until(lambda: len(one.members) == 2, 30, "a view without the subscriber")
        await publish(one, 3, 4)
        await publish(three, 5)
        await c.heal()
        await c.until(lambda: inbox.missed == 93, 60, "the count of what was published meanwhile")
        await publish(three, 6)
        assert await read(two, inbox, 1) == [6]


@simulated
async def test_a_publish_that_waits_for_the_lease_fails_when_its_node_is_declared_lost() -> None:
    async def attempt(node: Node) -> None:
        gate = node._parts.gate
        gate.shut()
        publishing = asyncio.create_task(node.topic("t").publish(1))
        await asyncio.sleep(0.01)
        node._parts.lease_watch.fenced()
        gate.passed()
        with pytest.raises(Unreachable):
            await asyncio.wait_for(publishing, 10)

    async with cluster(1) as c:
        await c.node(0).run(attempt)


class Row(TypedDict):
    a: int


@simulated
async def test_messages_are_checked_and_copied() -> None:
    async def use(node: Node) -> None:
        types: list[Any] = [int | None, Annotated[int, ""], Literal[1], NewType("Id", int), float, Row, list[int]]
        for of in types:
            with pytest.raises(TypeError, match=r"topic 't' carries .*, not str"):
                await node.topic("t", of).publish("text")
        with pytest.raises(TypeError, match="the type of its messages"):
            node.topic("t", "int")
        with pytest.raises(CodecError, match="message"):
            await node.topic("t").publish(threading.Lock())
        lists = node.topic("t", list[int])
        invalid: list[Any] = [{"buffer": 0}, {"when_full": "block"}, {"cursor": "billing"}]
        for options in invalid:
            with pytest.raises(ValueError, match=next(iter(options))):
                lists.subscribe(**options)
        with pytest.raises(RuntimeError, match="async with"):
            await anext(lists.subscribe())
        async with lists.subscribe() as one, lists.subscribe() as other:
            await node.topic("t").publish("of another type")
            await lists.publish(sent := [1])
            sent.append(2)
            (await anext(one)).append(3)
            assert (await anext(other), other.missed) == ([1], 1)
        assert [message async for message in one] == []

    async with cluster(1) as c:
        await c.node(0).run(use)


@simulated
async def test_an_error_of_on_missed_reaches_its_reader_and_nobody_else() -> None:
    async with cluster(2) as c:
        for node in c.nodes:
            failing = await subscribe(node, buffer=2)
            failing.on_missed = lambda count: count / 0
            healthy = await subscribe(node)
            await publish(c.node(0), *range(5))
            assert await read(node, healthy, 5) == list(range(5))
            assert len(await read(node, failing, 2)) == 2
            with pytest.raises(ZeroDivisionError):
                await read(node, failing, 1)


class Listener(Actor, idle_after=0.5, mailbox=2):
    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def listen(self) -> None:
        await self.context.subscribe(self.context.topic("t", int | None), self.on_number)

    async def quit(self) -> None:
        await self.context.unsubscribe(self.context.topic("t", int))

    async def on_number(self, number: int | None) -> None:
        assert number is not None
        self.numbers.append(number)

    async def heard(self) -> list[int]:
        return self.numbers


@dataclass
class Heard:
    numbers: list[int] = field(default_factory=list[int])


class Archive(DurableActor[Heard], name="test.topics.Archive"):
    async def do(self, what: str, fails: bool = False) -> list[int]:
        topic = self.context.topic("t", int)
        steps: dict[str, Any] = {
            "listen": partial(self.context.subscribe, topic, self.add),
            "quit": partial(self.context.unsubscribe, topic, self.add),
            "publish": partial(topic.publish, -1),
            "delete": self.context.delete_state,
            "read": self.context.save,
        }
        await steps[what]()
        if fails:
            raise LookupError
        return self.state.numbers

    async def add(self, number: int) -> None:
        assert number != 13
        self.state.numbers.append(number)


@simulated
async def test_a_spawned_actor_keeps_its_subscription_and_a_keyed_one_loses_it_with_its_activation() -> None:
    async with cluster(3) as c:
        victim = c.owner(await c.node(0).spawn(props(Listener), "ear"))
        stays = next(node for node in c.nodes if node is not victim)
        spawned, keyed = await stays.spawn(props(Listener), "ear"), stays.ref(Listener, 1)

        async def heard_after(*numbers: int) -> list[list[int]]:
            await asyncio.sleep(1.5)
            await publish(stays, *numbers)
            await asyncio.sleep(0.1)
            return [await spawned.heard(), await keyed.heard()]

        for listener in (spawned, keyed, keyed):
            await listener.listen()
        assert await heard_after(*range(10)) == [list(range(10))] * 2
        await stays.stop(keyed)
        await c.kill(victim)
        assert await heard_after(1) == [[1], []]
        await spawned.quit()
        assert await heard_after(2) == [[1], []]


@simulated
async def test_a_durable_actor_subscribes_and_publishes_as_part_of_its_turn() -> None:
    async with cluster(2) as c:
        victim = c.owner(c.ref(Archive, 1))
        stays = next(node for node in c.nodes if node is not victim)
        archive = stays.ref(Archive, 1)

        async def heard_after(number: int) -> list[int]:
            await asyncio.sleep(1)
            await publish(stays, number)
            await asyncio.sleep(0.1)
            return await archive.do("read")

        async def undone(what: str) -> None:
            with pytest.raises(LookupError):
                await archive.do(what, fails=True)

        await undone("listen")
        assert await heard_after(1) == []
        await archive.do("listen")
        await undone("publish")
        await archive.do("publish")
        await asyncio.sleep(0.1)
        await undone("quit")
        assert await heard_after(2) == [-1, 2]
        await c.kill(victim)
        assert await heard_after(3) == [-1, 2, 3]
        await publish(stays, 13)  # fails the actor
        assert await heard_after(4) == [-1, 2, 3, 4]
        await archive.do("quit")
        await stays.stop(archive)
        assert await heard_after(5) == [-1, 2, 3, 4]
        await archive.do("listen")
        await archive.do("delete")
        assert await heard_after(6) == []


class Farewell(Listener):
    async def on_stop(self, reason: str) -> None:
        for number in range(3):
            async with self.context.lock("x"), self.context.limiter("x", 1, 0.7):
                await self.context.topic("t", int).publish(number)


@simulated
async def test_the_last_node_serves_its_stopping_actors_and_leaves_without_delay() -> None:
    async with cluster(1, config=NodeConfig(drain_timeout=100)) as c:
        reading = asyncio.ensure_future(read(c.node(0), await subscribe(c.node(0)), 3))
        await c.ref(Farewell, 1).listen()
        async with asyncio.timeout(10):
            await c.leave(0)
        assert await reading == [0, 1, 2]

"""Uses of one name whose settings cannot meet."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import ConfigError, DurableActor, Node, Seeds
from ringcast.runtime.shared.topics import kept_names
from ringcast.stores import MemoryStore
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.fake_tables import FakeTables
from tests.unit.runtime.places import new_cluster


async def on(one: ClusterNode, use: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
    await one.run(lambda node: use(node, *args))


async def subscribe(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).subscribe().__aenter__()


async def publish(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).publish(1)


async def enter(node: Node, limit: int, period: float) -> None:
    async with node.limiter("smtp", limit, period, timeout=1):
        pass


def logged(c: Cluster, field: str) -> list[str]:
    return [entry.values[field] for entry in c.sim.log if field in entry.values]


@simulated
async def test_a_publish_without_keep_is_refused_if_only_the_kept_topic_is_in_use() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(1), publish, "paid", None)  # nobody listens, which is no mistake
        await on(c.node(0), subscribe, "paid", 60)
        for one in (*c.running, *c.running):
            with pytest.raises(ConfigError, match=r"topic\('paid', …, keep=seconds\)"):
                await on(one, publish, "paid", None)

        await on(c.node(0), subscribe, "paid", None)
        for one in c.running:
            await on(one, publish, "paid", None)


@simulated
async def test_a_name_is_kept_for_new_members_too_and_until_its_use_ends() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), subscribe, "read", 60)
        await on(c.node(0), publish, "ended", 60)
        await c.leave(1)
        await c.start(1)
        for pause in (0, 90):
            await asyncio.sleep(pause)
            with pytest.raises(ConfigError, match="keep="):
                await on(c.node(1), publish, "read", None)
        await on(c.node(1), publish, "ended", None)


async def test_a_script_that_publishes_as_soon_as_it_has_joined_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept_names, "TIMEOUT", 60)
    options: dict[str, Any] = {"cluster": new_cluster(), "hosts": [], "store": MemoryStore()}
    async with (
        Node(discovery=[], **options) as service,
        service.topic("paid", int, keep=60).subscribe(),
        Node(discovery=[Seeds([service.address])], bootstrap="join", **options) as script,
    ):
        with pytest.raises(ConfigError, match="keep="):
            await publish(script, "paid", None)


@simulated
async def test_a_migration_publishes_to_both_after_the_last_subscriber_has_moved() -> None:
    async def migrate(node: Node) -> None:
        await node.topic("paid", int, keep=60).publish(1)
        await node.topic("paid", int).publish(1)
        with pytest.raises(ConfigError, match="begin with the kept one"):
            await node.topic("paid", int).publish(2)

    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), subscribe, "paid", 60)
        await on(c.node(1), migrate)


class Till(DurableActor[int]):
    async def pay(self) -> None:
        self.state += 1
        await self.context.topic("paid", int).publish(1)

    async def payments(self) -> int:
        return self.state


@simulated
async def test_a_durable_turn_that_publishes_without_keep_is_not_saved() -> None:
    async with cluster(1) as c:
        await on(c.node(0), subscribe, "paid", 60)
        with pytest.raises(ConfigError, match="keep="):
            await c.ref(Till, 1).pay()
        assert await c.ref(Till, 1).payments() == 0


@pytest.mark.parametrize("publisher", [0, 1])
@simulated
async def test_a_subscriber_without_keep_gets_each_message_of_the_name_once(publisher: int) -> None:
    async def publish_all(node: Node) -> None:
        live, kept = node.topic("paid", int), node.topic("paid", int, keep=60)
        await live.publish(1)
        await kept.publish(2)
        await kept.publish(3)
        await live.publish(3)  # as a program does that switches to the kept topic
        await live.publish(4)

    async def read(node: Node) -> list[int]:
        live, kept = node.topic("paid", int), node.topic("paid", int, keep=60)
        async with live.subscribe() as screen, kept.subscribe(cursor="books") as books:
            return [await anext(inbox) for inbox in (screen, screen, screen, screen, books, books)]

    async with cluster(2, hosts=[]) as c:
        reading = asyncio.ensure_future(c.node(0).run(read))
        await asyncio.sleep(5)
        await c.node(publisher).run(publish_all)
        assert await reading == [1, 2, 3, 4, 2, 3]


class Register(DurableActor[int]):
    async def pay(self, cents: int, *, fails: bool = False, sends_to_both: bool = False) -> None:
        await self.context.send(self.context.topic("paid", int, keep=60).publish, cents)
        if sends_to_both:
            await self.context.send(self.context.topic("paid", int).publish, cents)
        if fails:
            raise ValueError(cents)


@simulated
async def test_a_subscriber_without_keep_gets_what_a_saved_turn_has_sent() -> None:
    async def scenario(node: Node) -> list[int]:
        register = node.ref(Register, 1)
        async with node.topic("paid", int).subscribe() as screen:
            with pytest.raises(ValueError, match="1"):
                await register.pay(1, fails=True)
            await register.pay(2, sends_to_both=True)
            await asyncio.sleep(5)
            await register.pay(3)
            return [await anext(screen), await anext(screen)]

    async with cluster(2) as c:
        assert await c.node(0).run(scenario) == [2, 3]


@dataclass
class Payment:
    cents: int


@simulated
async def test_a_subscriber_without_keep_gets_what_a_committed_transaction_has_sent() -> None:
    async def scenario(node: Node) -> list[int]:
        live = node.topic("paid", Payment)
        kept = node.topic("paid", Payment, keep=60)
        async with live.subscribe() as screen, kept.subscribe(cursor="books") as books:
            for cents, topics in enumerate(([kept], [kept], [kept, live], [kept])):
                session = FakeTables[int]()()
                payment = Payment(cents)
                for topic in topics:
                    await node.send(session, topic.publish, payment)
                await (session.commit() if cents else session.close())
                await asyncio.sleep(5)
            return [(await anext(inbox)).cents for inbox in [screen] * 3 + [books] * 3]

    async with cluster(2) as c:
        assert await c.node(0).run(scenario) == [1, 2, 3] * 2
        assert logged(c, "error") == []


@simulated
async def test_a_release_changes_the_period_of_a_limiter_while_old_nodes_use_it() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), enter, 100, 3600.0)
        assert logged(c, "limiter") == []
        for number in (1, 0, 1, 1):
            await on(c.node(number), enter, *((5, 60.0) if number else (100, 3600.0)))
        with pytest.raises(TimeoutError):
            await on(c.node(1), enter, 5, 60.0)
        await asyncio.sleep(62)
        await on(c.node(1), enter, 5, 60.0)
        assert logged(c, "limiter") == ["smtp"]


@simulated
async def test_a_node_that_alternates_between_two_periods_is_refused() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), enter, 5, 6.0)
        await on(c.node(0), enter, 100, 0.05)
        with pytest.raises(ConfigError, match="has just replaced the period of 6 s"):
            await on(c.node(0), enter, 5, 6.0)
        await asyncio.sleep(7)
        await on(c.node(0), enter, 5, 6.0)

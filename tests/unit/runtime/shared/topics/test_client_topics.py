"""Topics as clients and limited nodes see them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest

from ringcast import ActorName, Client, Identity, Node, NodeConfig, NotAllowed, Seeds
from ringcast.runtime.shared.locks.locks import Fences
from ringcast.runtime.shared.owner import shard_of
from ringcast.runtime.shared.shared import Shared
from ringcast.runtime.shared.topics import endpoint as topic_endpoint
from ringcast.runtime.shared.topics.topics import Hub, LiveTopic, Topics
from ringcast.runtime.stores import MemoryStore
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from tests.unit.runtime.outside import Line
from tests.unit.runtime.places import eventually, new_cluster

SECRET = Secret((new_key(1_700_000_000),))


class NeedsPickle(Fraction):
    pass


def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
    return (caller.name, actor.key, method) != ("banned", "lines", "subscribe")


@pytest.fixture
async def nodes(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Node, Node]]:
    monkeypatch.setattr(topic_endpoint, "HEARTBEAT", 0.05)
    store = MemoryStore()
    options: dict[str, Any] = {"cluster": new_cluster(), "secret": SECRET.render().encode(), "hosts": []}
    options |= {"authorize": authorize, "config": NodeConfig(client_share=1.0), "store": lambda: store}
    async with Node(discovery=[], **options) as one, Node(discovery=[Seeds([one.address])], **options) as two:
        await asyncio.gather(one.wait_for_members(2, 60), two.wait_for_members(2, 60))
        yield one, two


def limited_node(seed: Node, folder: Path) -> Node:
    credential = issue(SECRET, seed.cluster, "node", "edge", now=time.time(), ttl=600, allow=["*"])
    write_private(file := folder / "edge", credential.render())
    return Node(cluster=seed.cluster, secret=file, discovery=[Seeds([seed.address])], hosts=[], bootstrap="join")


def client_of(node: Node, name: str = "web", allow: list[str] | None = None) -> Client:
    credential = issue(SECRET, node.cluster, "client", name, now=time.time(), ttl=600, allow=allow)
    return Client([node.address], credential=credential)


@pytest.mark.slow
@pytest.mark.thorough
async def test_clients_use_what_is_exposed_and_allowed(nodes: tuple[Node, Node]) -> None:
    gateway, other = nodes
    lines = other.topic("lines", Line | Fraction, expose=True)
    other.topic("secret.lines", expose=True)
    async with (
        asyncio.timeout(60),
        client_of(gateway, allow=["lines.subscribe"]) as reader,
        client_of(gateway, "banned") as writer,
        reader.topic("lines").subscribe() as inbox,
    ):
        await lines.publish(NeedsPickle(1, 2))
        topic = writer.topic("lines", Line)
        await asyncio.gather(*(topic.publish(Line("tea", count)) for count in range(600)))  # beyond one credit window
        assert [await anext(inbox) for _ in range(600)] == [Line("tea", count) for count in range(600)]
        assert inbox.missed == 1
        with pytest.raises(TypeError, match="not str"):
            await writer.topic("lines").publish("text")
        for client, name, why in (reader, "lines", r"not lines\.publish"), (writer, "closed", "not exposed"):
            with pytest.raises(NotAllowed, match=why):
                await client.topic(name).publish(Line("tea"))
        refused = (reader, "secret.lines", "allows"), (writer, "lines", "authorize"), (writer, "closed", "not exposed")
        for client, name, why in refused:
            with pytest.raises(NotAllowed, match=why):
                await client.topic(name).subscribe().__aenter__()
        with pytest.raises(NotAllowed, match="not exposed"):
            await writer.ref("ringcast:Topic", ("closed", "")).publish(1, None)
        with pytest.raises(NotAllowed, match="not exposed"):
            await writer.ref("ringcast:Topics", 0).exchange()
        with pytest.raises(ValueError, match="slow down"):
            topic.subscribe(when_full="wait")


async def test_a_client_continues_on_another_node_and_counts_what_it_missed(nodes: tuple[Node, Node]) -> None:
    gateway, other = nodes
    numbers = gateway.topic("numbers", int)
    other.topic("numbers", int, expose=True)
    await numbers.publish(0)
    async with asyncio.timeout(60), client_of(gateway) as client:
        topic = client.topic("numbers", int)
        inbox = await topic.subscribe().__aenter__()
        await topic.publish(1)
        assert await anext(inbox) == 1
        await other.leave()
        for number in range(7):
            await numbers.publish(number)
        gateway.topic("numbers", int, expose=True)
        await eventually(lambda: inbox.missed > 0, 60)
        await topic.publish(2)
        assert (await anext(inbox), inbox.missed) == (2, 7)
    assert [number async for number in inbox] == []


async def test_a_limited_node_uses_no_shared_objects_and_delays_none(nodes: tuple[Node, Node], tmp_path: Path) -> None:
    one, _ = nodes
    async with limited_node(one, tmp_path) as edge:
        await edge.wait_for_members(3, 60)
        for attempt in (edge.lock("x").__aenter__(), edge.topic("t").publish(1), edge.ref(Fences, 0).claim(1)):
            with pytest.raises(NotAllowed, match="limited"):
                await attempt
        async with one.topic("t").subscribe() as inbox:
            await one.topic("t").publish(2)
            assert await anext(inbox) == 2


async def test_a_limited_node_gains_nothing_by_announcing_the_feature(nodes: tuple[Node, Node], tmp_path: Path) -> None:
    one, _ = nodes
    edge = limited_node(one, tmp_path)
    record = edge._membership._record
    edge._membership._record = replace(record, features={**record.features, "shared": "yes"})
    async with asyncio.timeout(60), edge:
        await asyncio.gather(*(node.wait_for_members(3) for node in nodes))
        topics = edge._shared.service(Topics)
        topics.link(shard_of("t")).state.subscribe("t", topics.hubs.setdefault("t", Hub()))  # reported in the roll call
        await one.topic("t").publish("confidential")
        assert one._shared.service(Topics).publishers["t"].outlets == {}


def test_a_clients_backlog_is_bounded_in_count_and_bytes() -> None:
    inbox = topic_endpoint.EndpointInbox(LiveTopic[bytes](Shared(), "t", bytes), buffer=3, bytes_max=10)
    inbox.put([b"a", b"b", b"c", b"d"])
    inbox.put([b"123456789"])
    assert (list(inbox.packed), inbox.missed) == ([b"d", b"123456789"], 3)


async def test_a_client_continues_a_kept_topic_with_what_it_has_not_finished(nodes: tuple[Node, Node]) -> None:
    gateway, other = nodes
    other.topic("kept", Line, keep=600, expose=True)
    async with asyncio.timeout(60), client_of(gateway) as client:
        topic = client.topic("kept", Line)
        async with topic.subscribe(cursor="billing") as inbox:
            for count in range(3):
                await topic.publish(Line("tea", count), key="order")
            assert [(await anext(inbox)).count for _ in range(2)] == [0, 1]
        async with topic.subscribe(cursor="billing") as inbox:
            assert [(await anext(inbox)).count for _ in range(2)] == [1, 2]

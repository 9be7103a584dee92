"""A compromised limited node cannot do more than its credential allows."""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import msgpack
import pytest
import pytest_asyncio

from ringcast import Actor, Identity, Node, NodeConfig, Seeds, using
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.links import peers
from ringcast.runtime.transport import frames as wire
from ringcast.security.channels import LINKS
from ringcast.security.credential import issue
from ringcast.security.identity import NODE
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust
from tests.unit.runtime.dials import Streams, dial_as, rest_of
from tests.unit.runtime.places import eventually, new_cluster

pytestmark = pytest.mark.slow

_msgpack = cast("Any", msgpack)
SECRET = Secret((new_key(1_700_000_000),))
SHOP = f"{__name__}:Shop"


class Shop(Actor, expose=True):
    async def say(self, what: Any) -> Any:
        return what

    async def wait(self) -> str:
        await asyncio.Event().wait()
        return "never"

    async def caller(self) -> Identity | None:
        return self.context.caller

    async def secrets(self) -> str:
        return "none of its business"


@dataclass
class Edge:
    """A raw peer with a limited credential, connected to `node` and known to the second node."""

    credential: Path
    trust: Trust
    node: Node
    other: Node
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    numbers: int = 0

    def say(self, *frames: object) -> None:
        data = b"".join(_msgpack.packb(frame) for frame in frames)
        self.writer.write(struct.pack("!I", len(data)) + data)

    async def answer(self, number: int) -> list[Any]:
        """Return the node's reply to a call."""
        async with asyncio.timeout(5):
            while True:
                (size,) = struct.unpack("!I", await self.reader.readexactly(4))
                unpacker = _msgpack.Unpacker(strict_map_key=False)
                unpacker.feed(await self.reader.readexactly(size))
                for frame in unpacker:
                    if frame[0] in (wire.REPLY, wire.ERROR) and frame[1] == number:
                        return list(frame)

    async def call(self, method: str, key: object, *args: object, meta: list[Any] | None = None) -> list[Any]:
        """Make a call as a node would, and return the answer."""
        self.numbers += 1
        self.say([wire.DEFINE, self.numbers, SHOP, method, False, None])
        rest: list[Any] = [list(args), {}, [], None, None, 0, None] if meta is None else meta
        self.say([wire.REQUEST_X, self.numbers, self.numbers, key, 4000, 1, rest])
        return await self.answer(self.numbers)

    @property
    def is_connected(self) -> bool:
        return self.node._parts.peers.link(self.trust.node_id).is_up


def key_of(owner: Node) -> str:
    """Return a key that this node owns."""
    classes = owner._host.classes
    return next(key for key in map(str, range(1000)) if classes.owner(classes.named(SHOP), key, None) == owner.id)


def say_hello(trust: Trust, node: Node, writer: asyncio.StreamWriter, **more: object) -> None:
    hello = {**node._parts.peers._hello(node.id), "node": trust.node_id, "to_incarnation": 0, "dials": 1, **more}
    data = _msgpack.packb(hello)
    writer.write(struct.pack("!I", len(data)) + data)


async def greeted(trust: Trust, node: Node) -> Streams:
    """Connect as a peer, and exchange hellos."""
    reader, writer = await dial_as(trust, node, LINKS)
    say_hello(trust, node, writer)
    (size,) = struct.unpack("!I", await reader.readexactly(4))
    assert _msgpack.unpackb(await reader.readexactly(size))["node"] == node.id
    return reader, writer


@pytest_asyncio.fixture
async def edge(tmp_path: Path) -> AsyncIterator[Edge]:
    async with an_edge(tmp_path) as found:
        yield found


@asynccontextmanager
async def an_edge(folder: Path, ttl: float = 600) -> AsyncIterator[Edge]:
    path, cluster = folder / "credential", new_cluster()
    allow = ["Shop.say", "Shop.caller"]
    common: dict[str, Any] = {"cluster": cluster, "secret": SECRET.render().encode()}
    common |= {"config": NodeConfig(drain_timeout=0.2)}
    async with Node(**common, discovery=[]) as node, Node(**common, discovery=[Seeds([node.address])]) as other:
        await node.wait_for_members(2, 5)
        await other.wait_for_members(2, 5)
        assert await node.ref(Shop, key_of(other)).say(1) == 1
        write_private(path, issue(SECRET, cluster, NODE, "edge", now=time.time(), ttl=ttl, allow=allow).render())
        trust = Trust.found(path, cluster)
        reader, writer = await greeted(trust, node)
        try:
            yield Edge(path, trust, node, other, reader, writer)
        finally:
            writer.transport.abort()


def between(edge: Edge) -> list[Any]:
    """Return the connection between the two nodes, as both see it."""
    return [
        edge.node._parts.peers.link(edge.other.id).connection,
        edge.other._parts.peers.link(edge.node.id).connection,
    ]


async def test_a_limited_node_may_call_only_what_its_patterns_allow(edge: Edge) -> None:
    assert (await edge.call("say", key_of(edge.node), 5))[2] == 5
    for key in (key_of(edge.node), key_of(edge.other)):  # calls are authorized before they are forwarded
        refused = await edge.call("secrets", key)
        assert refused[0] == wire.ERROR
        assert "allows Shop.say, Shop.caller; not Shop.secrets" in refused[2][1]


@pytest.mark.parametrize("method", ["spawn", "stop", "watch", "unwatch", "ended"])
async def test_a_limited_node_may_not_control_actors(edge: Edge, method: str) -> None:
    edge.say([wire.SYSTEM, 1, method, SHOP, "k", edge.trust.node_id, 1])
    assert "is limited" in (await edge.answer(1))[2][1]


@pytest.mark.parametrize(
    "meta",
    [
        [[1], {}, [[1]], None, None, 0, None],
        [[1], {}, [[SHOP, "k", 1, 1, 1]], None, None, 0, None],
        [[1], {}, [], None, None, 0, ["once"]],
        [[1], [2], [], None, None, 0, "once"],
        [[1], {}, [], {"a": 1}, None, 0, "once"],
    ],
    ids=repr,
)
async def test_a_malformed_message_closes_no_other_connection(edge: Edge, meta: list[Any]) -> None:
    before = between(edge)
    for key in (key_of(edge.other), key_of(edge.node)):
        edge.say([wire.DEFINE, 1, SHOP, "say", False, None], [wire.REQUEST_X, 9, 1, key, 4000, 1, meta])
    await asyncio.wait({asyncio.ensure_future(rest_of(edge.reader))}, timeout=0.3)
    assert await edge.node.ref(Shop, key_of(edge.other)).say(1) == 1
    assert between(edge) == before


async def test_pickles_and_classes_by_value_are_not_taken(edge: Edge) -> None:
    refused = await edge.call(
        "say", key_of(edge.node), _msgpack.ExtType(int(Code.PICKLE), _msgpack.packb(b"cos\nsystem\n."))
    )
    assert "does not allow pickle" in refused[2][1]
    edge.say([wire.DEFINE, 99, "x:Evil@0123456789abcdef", "say", False, b"cos\nsystem\n."])
    await rest_of(edge.reader)
    assert not edge.is_connected


async def test_a_limited_node_cannot_answer_for_others(edge: Edge) -> None:
    call: Any = asyncio.ensure_future(edge.node.ref(Shop, key_of(edge.other)).wait())
    await eventually(lambda: len(edge.node._router.calls) == 1)
    (number,) = edge.node._router.calls
    for frame in ([wire.REPLY, number, "forged"], [wire.ERROR, number, ["x", "y", "z", None]]):
        edge.say(frame)
    edge.say([wire.MOVED, number, edge.trust.node_id, 1], [wire.END, number], [wire.ITEM, number, 1])
    assert (await edge.call("say", key_of(edge.node), 1))[2] == 1
    assert not call.done()
    assert edge.node._router.calls[number].link is edge.node._parts.peers.link(edge.other.id)
    call.cancel()


async def test_a_limited_node_cannot_redirect_replies(edge: Edge) -> None:
    edge.say([wire.DEFINE, 1, SHOP, "say", False, None])
    meta: list[Any] = [[1], {}, [], None, edge.other.id, 0, None]
    edge.say([wire.REQUEST_X, 5, 1, "k", 4000, 1, meta])
    assert (await edge.call("say", key_of(edge.node), 1))[2] == 1


async def test_a_limited_node_cannot_tell_in_the_name_of_another(edge: Edge, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = list[str]()

    def authorize(who: Any, *_: object) -> bool:
        seen.append(who.name)
        return True

    monkeypatch.setattr(edge.node._parts.client_listener.guard, "_authorize", authorize)
    key, teller = key_of(edge.node), _msgpack.packb([edge.other.id, bytes(32), None, None])
    forged: list[Any] = [wire.TELL_X, 9, key, 1, [[1], {}, None, None, 1], teller]
    edge.say([wire.DEFINE, 9, SHOP, "say", False, None], forged)
    await edge.call("say", key, 1)
    assert seen == ["edge", "edge"]


async def test_a_limited_node_cannot_call_on_behalf_of_clients(edge: Edge) -> None:
    caller = _msgpack.packb(["alice", bytes(32), None, None])
    meta = [_msgpack.packb([[], {}]), caller, False, None, None, 0, None]
    edge.say([wire.FOR_CLIENT, 7, SHOP, "caller", key_of(edge.node), 4000, 1, meta])
    assert "may not call for clients" in (await edge.answer(7))[2][1]


async def test_a_limited_node_gets_no_remembered_replies_of_others(edge: Edge) -> None:
    key = key_of(edge.node)
    shop = edge.other.ref(Shop, key)
    assert await using(shop, idempotency_key="once").say("mine") == "mine"
    assert await using(shop, idempotency_key="once").say("mine") == "mine"
    turns = edge.node._host.classes.named(SHOP).cells[key].number
    assert (await edge.call("say", key, "mine", meta=[["mine"], {}, [], None, None, 0, "once"]))[2] == "mine"
    assert edge.node._host.classes.named(SHOP).cells[key].number == turns + 1, "the handler runs for it"


async def test_a_connection_ends_when_the_credential_expires(tmp_path: Path) -> None:
    async with an_edge(tmp_path, ttl=3.0) as edge:
        assert (await edge.call("say", key_of(edge.node), 1))[2] == 1
        link = edge.node._parts.peers.link(edge.trust.node_id)  # the node forgets it soon after it has closed
        await rest_of(edge.reader)
        assert not edge.is_connected
        assert "has expired" in link.down_reason


async def test_a_non_member_is_disconnected_when_its_key_is_dropped(tmp_path: Path) -> None:
    new, file, cluster = new_key(1_800_000_000), tmp_path / "secret", new_cluster()
    write_private(file, Secret((*SECRET.keys, new)).render())
    async with Node(cluster=cluster, secret=file, discovery=[]) as node:
        reader, writer = await greeted(Trust.found(SECRET.render().encode(), cluster, node_id="ghost"), node)
        late = Trust.found(SECRET.render().encode(), cluster, node_id="late")
        late_reader, late_writer = await dial_as(late, node, LINKS)
        link = node._parts.peers.link("ghost")  # the node forgets it soon after it has closed
        assert link.is_up
        write_private(file, Secret((new,)).render())
        await rest_of(reader)
        assert "was dropped" in link.down_reason
        say_hello(late, node, late_writer)
        assert b"was dropped" in await rest_of(late_reader)
        for used in (writer, late_writer):
            used.transport.abort()


async def test_nothing_is_kept_of_nodes_that_were_never_members(edge: Edge) -> None:
    name = edge.trust.node_id.partition(".")[0]
    for number in range(3):
        trust = Trust.found(edge.credential, edge.trust.cluster, node_id=f"{name}.{number}")
        _, writer = await greeted(trust, edge.node)
        assert edge.node._parts.peers.link(trust.node_id).is_up
        writer.transport.abort()
    await eventually(lambda: edge.node._parts.peers.links.keys() == {edge.other.id, edge.trust.node_id})


async def test_connected_nodes_per_credential_are_bounded(edge: Edge, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "LIMITED_MAX", 2)
    _, second = await greeted(Trust.found(edge.credential, edge.trust.cluster, node_id="edge.2"), edge.node)
    trust = Trust.found(edge.credential, edge.trust.cluster, node_id="edge.3")
    reader, third = await dial_as(trust, edge.node, LINKS)
    say_hello(trust, edge.node, third)
    assert b"are connected already" in await rest_of(reader)
    for writer in (second, third):
        writer.transport.abort()

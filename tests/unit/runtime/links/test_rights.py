"""The rights that docs/operations/security.md describes, including those of handlers and of peers without TLS."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ringcast import Actor, CodecError, DurableActor, Identity, Node, NodeConfig, NotAllowed, Seeds, handler, tell
from ringcast.runtime.cli.inquiry import Inquiry
from ringcast.runtime.transport import frames as wire
from ringcast.security.authority import Authority
from ringcast.security.credential import issue
from ringcast.security.identity import NODE
from ringcast.security.secret import Secret, new_key
from ringcast.security.trust import Trust
from tests.unit.runtime.outside import Outside, outside
from tests.unit.runtime.places import eventually, new_cluster, raised


class Safe(Actor):
    """An actor with no handler exposed to clients."""

    def __init__(self) -> None:
        self._is_open = False

    async def open(self) -> Identity | None:
        self._is_open = True
        return self.context.caller

    async def is_open(self) -> bool:
        return self._is_open


class Porter(Actor, expose=True):
    async def open(self, safe: Safe) -> Identity | None:
        return await safe.open()

    @handler(expose=False)
    async def caller(self) -> Identity | None:
        return self.context.caller

    async def fail(self, secret: str) -> None:
        raise LookupError("no such door")


made = list[str]()
"""The records and actors that were created during a call."""


@dataclass
class Ticket:
    number: int

    def __post_init__(self) -> None:
        made.append("a record")
        if self.number < 0:
            raise ValueError("tickets count from 0")


class Gate(Actor):
    def __init__(self) -> None:
        made.append("an actor")

    async def closed(self, ticket: Ticket) -> None: ...

    @handler(expose=True)
    async def open(self, ticket: Ticket) -> int:
        return ticket.number


async def edge_of(out: Outside, folder: Path) -> Node:
    """Return a node whose credential allows every call."""
    file = folder / "edge.credential"
    file.write_text(issue(out.secret, out.cluster, "node", "edge", now=time.time(), ttl=600.0, allow=["*"]).render())
    file.chmod(0o600)
    config = NodeConfig(drain_timeout=0.5)
    return Node(cluster=out.cluster, secret=file, discovery=[Seeds([out.gateway.address])], hosts=[], config=config)


async def test_an_actor_calls_what_a_client_hands_it_with_its_own_rights(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        safe = client.ref(Safe, "one")
        with pytest.raises(NotAllowed):
            await safe.open()
        assert await client.ref(Porter, "one").open(safe) is None
        assert await out.owner.ref(Safe, "one").is_open()


async def test_a_forbidden_call_is_not_decoded_and_activates_nothing(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        gate, right, wrong = client.ref(Gate, "one"), Ticket(1), Ticket(2)
        wrong.number = -1
        made.clear()
        assert isinstance(await raised(gate.closed(right)), NotAllowed)
        assert made == []
        assert isinstance(await raised(gate.open(wrong)), CodecError)
        assert made == ["a record"]
        assert await gate.open(right) == 1
        assert made == ["a record", "a record", "an actor"]


async def test_a_limited_node_is_not_seen_as_a_client_and_needs_no_exposure(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, await edge_of(out, tmp_path) as edge:
        assert await edge.ref(Porter, "one").caller() is None


async def test_a_client_learns_of_authorities_from_members_and_not_from_limited_nodes(tmp_path: Path) -> None:
    others = Authority(new_key(1), NODE).certificate()
    async with outside(tmp_path, remote=False) as out, await edge_of(out, tmp_path) as edge:
        for node, believed in ((edge, False), (out.gateway, True)):
            async with out.client(nodes=[node.address]) as client:
                [link] = node._parts.client_listener.links
                link.send_frame([wire.AUTHORITIES, others])
                await raised(client.ref(Porter, "one").fail("word"))  # what was sent before has arrived
                assert (client._uplink.credentials._nodes == others) is believed


async def test_logs_hold_actors_keys_and_no_arguments() -> None:
    class Brittle(Actor):
        async def take(self, card: str) -> None:
            raise LookupError("no such card")

    async with Node(cluster=new_cluster(), discovery=[]) as node:
        with capture_logs() as logs:
            await tell(node.ref(Brittle, "ann's key").take, "4111" + "2222")
            await eventually(lambda: any(log["event"] == "actor failed" for log in logs))
    [failed] = [log for log in logs if log["event"] == "actor failed"]
    assert "ann's key" in failed["actor"]
    assert "41112222" not in repr(failed)


async def test_without_tls_any_local_process_has_full_rights() -> None:
    """Use a different secret, as another user of the machine would."""
    cluster = new_cluster()
    mine, theirs = (Secret((new_key(time.time()),)).render().encode() for _ in range(2))
    options: dict[str, Any] = {"cluster": cluster, "tls": False}
    async with Node(discovery=[], secret=mine, **options) as node:
        async with Node(discovery=[Seeds([node.address])], secret=theirs, hosts=[], **options) as other:
            await node.wait_for_members(2, 10)
            assert await other.ref(Safe, "one").open() is None
        inquiry = Inquiry(Trust.found(theirs, cluster, tls=False), node.address, 2.0)
        await inquiry.ask(node.address, "leave", node=node.id)
        async with asyncio.timeout(30):
            await node.leave()


class Ledger(DurableActor[Any]):
    def initial_state(self) -> Any:
        return None

    async def keep(self, value: Any) -> None:
        self.state = value


class OnlyPickled:
    """A type that the codec does not support."""


async def test_nothing_is_stored_as_a_pickle() -> None:
    async with Node(cluster=new_cluster(), discovery=[], config=NodeConfig(pickle=True)) as node:
        ledger = node.ref(Ledger, "one")
        await ledger.keep({"a": 1})
        error = await raised(ledger.keep(OnlyPickled()))
        assert "without pickle" in str(error)

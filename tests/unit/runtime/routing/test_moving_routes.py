"""A message that reaches the wrong node waits for a view, is forwarded, or is refused with a reason."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from ringcast import MAYBE_EXECUTED, NOT_SENT, Actor, Node, Seeds, Unreachable, handler, submit
from ringcast.actors.actor import actor_type
from ringcast.actors.messages import Message
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.activation.placement.hosted_classes import HostedClass
from ringcast.runtime.links.calls import OutstandingCall
from ringcast.runtime.routing import early_messages, recovery
from ringcast.runtime.routing.forwarding import ForwardedMessage
from ringcast.runtime.transport import frames as wire
from tests.unit.runtime.places import eventually, gates, new_cluster


class Page(Actor):
    def __init__(self) -> None:
        self._notes: list[str] = []

    async def note(self, what: str) -> int:
        self._notes.append(what)
        return len(self._notes)

    async def repeat(self, what: str) -> str:
        return what

    async def notes(self) -> list[str]:
        return self._notes

    async def hold(self, gate: str) -> None:
        await gates.passing(gate)

    @handler(read_only=True)
    async def holding(self, gate: str) -> str:
        gates.seen.append(gate)
        await gates.passing(gate)
        return gate


@asynccontextmanager
async def two_hosts() -> AsyncIterator[tuple[Node, Node]]:
    cluster = new_cluster()
    async with (
        Node(cluster=cluster, discovery=[]) as one,
        Node(cluster=cluster, discovery=[Seeds([one.address])]) as two,
    ):
        await asyncio.gather(one.wait_for_members(2, 10), two.wait_for_members(2, 10))
        yield one, two


async def owned_by(node: Node, caller: Node) -> tuple[int, Page]:
    for key in range(1000):
        ref = caller.ref(Page, key)
        if (await caller.locate(ref)).id == node.id:
            return key, ref
    raise AssertionError("the node owns nothing")


def known(node: Node) -> tuple[HostedClass, Message]:
    actor_class = node._host.classes.of(actor_type(Page))
    return actor_class, actor_class.actor.messages["note"]


async def test_a_message_to_the_wrong_node_is_forwarded() -> None:
    async with two_hosts() as (one, two):
        key, ref = await owned_by(two, one)
        actor_class, message = known(one)
        frame: list[Any] = [wire.TELL, message.number, key, one.view.number, "astray"]
        one._parts.incoming.message(None, actor_class, message, frame)
        await eventually(lambda: one.stats()["forwarded"] == 1)
        async with asyncio.timeout(5):
            while not (notes := await ref.notes()):
                continue
        assert notes == ["astray"]


async def test_a_forwarding_loop_is_ended() -> None:
    async with two_hosts() as (one, two):
        key, ref = await owned_by(two, one)
        actor_class, message = known(one)
        meta: list[Any] = [["round and round"], {}, None, None, wire.MAX_HOPS]
        one._parts.incoming.message(
            None, actor_class, message, [wire.TELL_X, message.number, key, one.view.number, meta]
        )
        letter = next(iter(one.dead_letters))
        assert letter.method == "note"
        assert f"sent on {wire.MAX_HOPS} times" in letter.reason
        assert await ref.notes() == []


async def test_a_message_waits_for_the_view_that_its_sender_has_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(early_messages, "HOLD", 60.0)  # only the view can release it, however long the leave takes
    async with two_hosts() as (one, two):
        key, ref = await owned_by(two, one)
        actor_class, message = known(one)
        frame: list[Any] = [wire.TELL, message.number, key, one.view.number + 1, "early"]
        one._parts.incoming.message(None, actor_class, message, frame)
        assert one.stats()["forwarded"] == 0, "it is held"
        await two.leave()  # the view that makes this node the owner
        assert await ref.notes() == ["early"]


@pytest.mark.parametrize("size", [1, 200_000])
async def test_a_reply_waits_for_the_first_connection_to_the_caller(size: int) -> None:
    """A forwarded call may complete before the owner is connected to its caller."""
    async with two_hosts() as (one, two):
        key, _ = await owned_by(one, one)
        actor_class, message = known(one)
        link = one._parts.peers.link(two.id)
        if link.connection is not None:
            link.down(link.connection, "it is to come anew")
        asked = OutstandingCall(loop=asyncio.get_running_loop())
        asked.number, asked.message, asked.link, asked.outbound, asked.deadline = 999, message, None, b"", math.inf
        two._router.calls[999] = asked
        meta: list[Any] = [["x" * size], {}, [], None, two.id, 1, None]
        note = actor_class.actor.messages["repeat"]
        one._parts.incoming.message(
            None, actor_class, note, [wire.REQUEST_X, 999, note.number, key, 5000, one.view.number, meta]
        )
        async with asyncio.timeout(5):
            assert await asked == "x" * size


async def test_a_leaving_node_reports_a_failed_forward_to_the_caller() -> None:
    async with two_hosts() as (one, two):
        key, ref = await owned_by(two, one)
        actor_class, message = known(two)
        asked = submit(ref.hold, "for ever")
        await gates.entered("for ever")
        (number,) = [number for number, call in one._router.calls.items() if call.message.name == "hold"]
        link = two._parts.peers.link("a node that is no member")
        request = Envelope(message, ["second"], reply_to=two._parts.peers.link(one.id), number=number)
        two._parts.incoming.undeliverable(
            ForwardedMessage(two._host, link, actor_class, key, request, 1, None), "it is gone"
        )
        with pytest.raises(Unreachable, match="it is gone") as refused:
            await asked
        assert refused.value.certainty is NOT_SENT
        gates.let_go("for ever")

        told = Envelope(message, ["told"])
        two._parts.incoming.undeliverable(
            ForwardedMessage(two._host, link, actor_class, key, told, 1, None), "it is gone"
        )
        reason = f"{actor_class.name}[{key}]: it is gone (not sent)"
        assert [(letter.method, letter.reason) for letter in two.dead_letters] == [("note", reason)]


@pytest.mark.parametrize("method", ["hold", "holding"])
async def test_a_call_forwarded_to_a_lost_node_ends(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The forwarding node had a stale view. A call that is safe to repeat is resent, and any other fails."""
    monkeypatch.setattr(recovery, "REROUTE_TIMEOUT", 0.01)
    async with two_hosts() as (one, two):
        _, ref = await owned_by(two, one)
        asked = submit(getattr(ref, method), "adrift")
        await gates.entered("adrift")
        ((number, call),) = [found for found in one._router.calls.items() if found[1].message.name == method]
        sent = call.outbound
        one._router.recovery.moved(number, "a node that was killed", one.view.number - 1)
        if method == "hold":
            with pytest.raises(
                Unreachable, match="the call was forwarded to that node, which is no longer a member"
            ) as caught:
                await asked
            assert caught.value.certainty is MAYBE_EXECUTED
            gates.let_go("adrift")
        else:
            assert call.outbound is not sent, "it was sent again"
            gates.let_go("adrift")
            assert await asked == "adrift"


async def test_a_call_forwarded_to_a_lost_unconnected_member_is_resent() -> None:
    async with two_hosts() as (one, two):
        _, ref = await owned_by(two, one)
        asked = submit(ref.holding, "gone")
        await gates.entered("gone")
        (call,) = [call for call in one._router.calls.values() if call.message.name == "holding"]
        elsewhere = one._parts.peers.link("a member that was killed")
        call.link = elsewhere
        one._parts.peers._drop(elsewhere.peer)
        gates.let_go("gone")
        assert await asked == "gone"
        assert call.link is one._parts.peers.link(two.id)

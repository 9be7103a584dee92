"""Queued, resent and dropped messages keep their order and their credit, and fail alone and truthfully."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    Actor,
    CallError,
    CodecError,
    DurableActor,
    Node,
    Seeds,
    Unreachable,
    submit,
    tell,
    using,
)
from ringcast.runtime.activation.turns.streams import WINDOW
from ringcast.runtime.links import outbound
from ringcast.runtime.links.link import PeerLink
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.transport import frames as wire
from ringcast.runtime.transport import rpc
from tests.unit.runtime.places import eventually, gates, new_cluster, raised


class Undecodable:
    def __reduce__(self) -> tuple[Any, ...]:
        return int, ("not a number",)


class Ledger(DurableActor[list[int]]):
    async def add(self, number: int, padding: object = None) -> None:
        gates.seen.append(number)
        self.state.append(number)

    async def wait(self, padding: object = None) -> None:
        await gates.passing("gate")


class Clerk(Actor):
    async def take(self, value: object = None) -> None:
        pass

    async def items(self) -> AsyncGenerator[str]:
        await gates.passing("gate")
        for _ in range(WINDOW - 1):
            yield "a"
        yield "b" * 100_000
        await gates.passing("last")
        yield "c"

    async def wait_for(self, ledger: Ledger) -> None:
        await using(ledger, idempotency_key="key").wait()

    async def tell_and_lose_the_lease(self, other: Clerk, count: int) -> None:
        for _ in range(count):
            await tell(other.take)
        for link in links:
            link.give_up()


links: list[PeerLink] = []


@dataclass
class Pair:
    caller: Node
    peer: Node

    @property
    def link(self) -> PeerLink:
        return self.caller._parts.peers.links[self.peer.id]

    @property
    def back(self) -> PeerLink:
        return self.peer._parts.peers.links[self.caller.id]

    async def on[A: Actor](self, owner: Node, cls: type[A]) -> A:
        refs = [self.caller.ref(cls, key) for key in range(50)]
        found, *_ = [ref for ref in refs if (await self.caller.locate(ref)).id == owner.id]
        return found

    def disconnect(self) -> None:
        for link in self.link, self.back:
            assert link.connection is not None
            link.down(link.connection, "closed by the test")

    def stop_dialling(self, patch: pytest.MonkeyPatch) -> None:
        for link in self.link, self.back:
            patch.setattr(link, "_connect", id)


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    store = MemoryStore()
    async with (
        Node(cluster=new_cluster(), discovery=[], store=store) as caller,
        Node(cluster=caller.cluster, discovery=[Seeds([caller.address])], bootstrap="join", store=store) as peer,
    ):
        await caller.wait_for_members(2, 20)
        pair = Pair(caller, peer)
        await (await pair.on(peer, Clerk)).take()
        yield pair
        gates.let_go("gate")


async def test_an_undecodable_message_fails_alone_when_its_actor_becomes_local(pair: Pair) -> None:
    clerk, link = await pair.on(pair.peer, Clerk), pair.link
    link.hold_back("the test", True)
    bad, good = submit(clerk.take, Undecodable()), submit(clerk.take)
    leaving = asyncio.create_task(pair.peer.leave())
    assert isinstance(await raised(bad), CodecError)
    await good
    link.hold_back("the test", False)
    await leaving


async def test_an_undecodable_call_fails_like_others_when_its_connection_closes(pair: Pair) -> None:
    call = submit((await pair.on(pair.peer, Ledger)).wait, Undecodable())
    pair.disconnect()
    assert isinstance(await raised(call), Unreachable)


async def test_a_resent_write_that_expires_in_the_queue_may_have_run(pair: Pair) -> None:
    call = submit(using(await pair.on(pair.peer, Ledger), idempotency_key="key").wait)
    await gates.entered("gate")
    with pytest.MonkeyPatch.context() as patch:
        pair.stop_dialling(patch)
        pair.disconnect()
        for pending in pair.caller._router.calls.values():
            pending.deadline = 0.0
        error = await raised(call)
    assert isinstance(error, Unreachable)
    assert error.certainty is MAYBE_EXECUTED


async def test_resent_writes_stay_ahead_of_those_that_were_still_queued(pair: Pair) -> None:
    ledger = await pair.on(pair.peer, Ledger)
    pair.link._writes_at_once = False
    calls = [submit(using(ledger, idempotency_key=str(number)).add, number) for number in (1, 2)]
    pair.link.hold_back("the test", True)
    calls.append(submit(ledger.add, 3))
    pair.disconnect()
    await asyncio.gather(*calls)
    assert gates.seen == [1, 2, 3]


async def test_a_fence_stops_a_turns_ask_that_waits_to_be_resent(pair: Pair) -> None:
    call = submit((await pair.on(pair.caller, Clerk)).wait_for, await pair.on(pair.peer, Ledger))
    await gates.entered("gate")
    pair.disconnect()
    pair.caller._router.recovery.fenced()
    gates.let_go("gate")
    assert "was held back" in str(await raised(call))


@pytest.mark.parametrize("trouble", ["disconnected", "peer", "line"])
async def test_node_calls_need_no_credit(pair: Pair, trouble: str) -> None:
    if trouble == "disconnected":
        pair.disconnect()
    else:
        pair.link.hold_back(trouble, True)
    calls = asyncio.gather(
        *(pair.caller._parts.node_calls.call(pair.peer.id, rpc.LOAD()) for _ in range(3 * wire.WINDOW))
    )
    await asyncio.sleep(0)
    pair.link.hold_back("line", False)
    assert set(await calls) == {1}
    pair.link.hold_back("peer", False)


async def test_a_large_node_call_does_not_wait_for_room_in_mailboxes(pair: Pair) -> None:
    method: rpc.RpcMethod[[bytes], int] = rpc.RpcMethod("size")

    async def size(data: bytes) -> int:
        return len(data)

    pair.peer._parts.node_calls.serve(method, size)
    pair.link.hold_back("peer", True)
    assert await pair.caller._parts.node_calls.call(pair.peer.id, method(bytes(200_000))) == 200_000
    pair.link.hold_back("peer", False)


async def test_a_hold_that_begins_in_the_middle_of_sending_stops_the_rest(pair: Pair) -> None:
    clerk, link = await pair.on(pair.peer, Clerk), pair.link
    link.hold_back("the test", True)
    tells = asyncio.gather(*(tell(clerk.take, "x" * 60_000) for _ in range(400)))
    await asyncio.sleep(0)
    (route,) = [route for route in link.routes if route.actor_class.name.endswith("Clerk")]
    unneeded = route.hidden_credit - len(route.waiting)
    link.hold_back("the test", False)
    assert link.is_held
    assert (route.credit, route.hidden_credit - len(route.waiting)) == (0, unneeded)
    await tells


async def test_tells_that_are_dropped_with_the_lease_leave_the_window_whole(pair: Pair) -> None:
    near, far = await pair.on(pair.caller, Clerk), await pair.on(pair.peer, Clerk)
    links[:] = [pair.link]
    for _ in range(2 * wire.WINDOW // 100):
        await near.tell_and_lose_the_lease(far, 100)
        await far.take()
    links.clear()
    assert pair.caller.dead_letters.total > wire.WINDOW


async def a_stream_without_a_connection(pair: Pair, patch: pytest.MonkeyPatch) -> asyncio.Task[list[str]]:
    """Let a stream fill its window as a forwarded one does, before its node is connected to the reader's."""

    async def read(clerk: Clerk) -> list[str]:
        return [item[0] async for item in clerk.items()]

    patch.setattr(outbound, "UNSENT_REPLY_TIMEOUT", 60.0)
    reading = asyncio.create_task(read(await pair.on(pair.peer, Clerk)))
    await gates.entered("gate")
    (call,) = [call for call in pair.caller._router.calls.values() if call.message.streams]
    call.link = None
    patch.setattr(pair.peer._host, "close_streams", id)
    pair.stop_dialling(patch)
    pair.disconnect()
    call.link = pair.link
    gates.let_go("gate")
    await gates.entered("last")
    return reading


async def test_large_items_wait_for_the_connection_to_their_reader(pair: Pair) -> None:
    with pytest.MonkeyPatch.context() as patch:
        reading = await a_stream_without_a_connection(pair, patch)
    pair.back.connect_soon()
    gates.let_go("last")
    assert await reading == [*"a" * (WINDOW - 1), "b", "c"]


async def test_a_stream_fails_if_its_items_have_waited_in_vain(pair: Pair) -> None:
    with pytest.MonkeyPatch.context() as patch:
        reading = await a_stream_without_a_connection(pair, patch)
    pair.back._drop_unsent_replies()
    pair.back.connect_soon()
    await eventually(lambda: pair.back.is_up)
    gates.let_go("last")
    error = await raised(reading)
    assert isinstance(error, CallError)
    assert "lost items" in str(error)

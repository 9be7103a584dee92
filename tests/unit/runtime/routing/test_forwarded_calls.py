"""A forwarded call without a near deadline is waited for as long as a member has it, and no longer."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import httpx
import pytest

from ringcast import MAYBE_EXECUTED, Actor, Client, Node, Unreachable, handler, tell, using
from ringcast.http import gateway
from ringcast.runtime.links import outbound
from ringcast.testing import Cluster, ClusterClient, ClusterNode, Quality, cluster, simulated

TELLS = 3
AS_TELL = {"Prefer": "respond-async"}

ran: list[float] = []
over_http = pytest.mark.parametrize(
    "is_http", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["client", "http"]
)


class Mill(Actor, expose=True):
    async def grind(self, seconds: float, fails: bool = False) -> None:
        await asyncio.sleep(seconds)
        ran.append(seconds)
        if fails:
            raise ValueError("no grain")

    @handler(read_only=True)
    async def inspect(self) -> None:
        await self.grind(1.0)

    @handler(read_only=True)
    async def flour(self, seconds: float) -> AsyncIterator[float]:
        await asyncio.sleep(seconds)
        yield seconds

    async def sacks(self, count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number


async def tell_over_http(method: str, node: Node, **arguments: object) -> None:
    app = httpx.ASGITransport(
        gateway(node, [Mill], authenticate=lambda _: "ann", authorize=lambda _user, _actor, _method: True)
    )
    async with httpx.AsyncClient(transport=app, base_url="http://localhost", headers=AS_TELL) as web:
        assert (await web.post(f"/Mill/wheat/{method}", json=arguments)).status_code == 202


@dataclass
class Move:
    """An actor that is about to leave the node `old`, with tells in its mailbox that came through node 0."""

    c: Cluster
    old: ClusterNode
    others: list[ClusterNode]
    sender: ClusterNode | ClusterClient

    async def outcome(self) -> tuple[int, int, float]:
        """Return how many of the tells ran, are dead letters, and are pending, after 20 s."""
        await asyncio.sleep(20)
        return len(ran) - 1, self.sender.dead_letters.total, self.c.node(0).stats()["calls_pending"]


@asynccontextmanager
async def moving(seconds: float, *, is_http: bool, fails: bool = False) -> AsyncGenerator[Move]:
    """Let the owner leave during a turn. The actor moves when that ends, 0.5 s after the block begins."""

    async def send(client: Client) -> None:
        await tell(client.ref(Mill, "wheat").grind, seconds, fails)

    post = partial(tell_over_http, "grind", seconds=seconds, fails=fails)
    ran.clear()
    async with cluster(1, hosts=[]) as c:
        hosts = [await c.add(hosts=[__name__]) for _ in range(3)]
        await c.settled()
        sender = c.node(0) if is_http else await c.client(0)
        old = c.owner(c.ref(Mill, "wheat"))
        await tell(c.ref(Mill, "wheat").grind, 1.0)
        for _ in range(TELLS):
            await (sender.run(post) if isinstance(sender, ClusterNode) else sender.run(send))
        await asyncio.sleep(0.1)
        leaving = asyncio.ensure_future(c.leave(old))
        await asyncio.sleep(0.4)
        yield Move(c, old, [node for node in hosts if node is not old], sender)
        leaving.cancel()


async def lose_what_is_forwarded(move: Move) -> None:
    for node in move.others:
        await move.c.reset(move.old, node)
        await move.c.cut(move.old, node)
    await asyncio.sleep(0.7)
    await move.c.power_off(move.old)


@over_http
@pytest.mark.parametrize("fails", [False, pytest.param(True, marks=pytest.mark.slow)])
@simulated(tls=True)
async def test_tells_end_whose_answers_found_no_connection(
    is_http: bool, fails: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outbound, "UNSENT_REPLY_TIMEOUT", outbound.HANDOVER_DELAY_MAX)
    async with moving(0, is_http=is_http, fails=fails) as move:
        for node in move.others:
            await move.c.reset(0, node)
        await move.c.block(0, 2.5)
        assert await move.outcome() == (TELLS, TELLS, 0)
        assert all("may have been lost" in letter.reason for letter in move.sender.dead_letters)


@simulated(tls=True)
async def test_answers_to_tells_wait_for_a_gateway_that_is_blocked() -> None:
    async with moving(0, is_http=False) as move:
        for node in move.others:
            await move.c.reset(0, node)
        await move.c.block(0, 2.5)
        assert await move.outcome() == (TELLS, 0, 0)


@over_http
@simulated(tls=True)
async def test_tells_end_that_died_with_the_node_that_was_forwarding_them(is_http: bool) -> None:
    async with moving(0, is_http=is_http) as move:
        await lose_what_is_forwarded(move)
        assert await move.outcome() == (0, TELLS, 0)


@over_http
@simulated(tls=True)
async def test_slow_tells_are_waited_for(is_http: bool) -> None:
    async with moving(12, is_http=is_http) as move:
        assert await move.outcome() == (1, 0, TELLS - 1)
        assert await move.outcome() == (TELLS, 0, 0)


async def follow(node: Node, how: str) -> object:
    mill = using(node.ref(Mill, "wheat"), timeout=math.inf)
    try:
        if how == "stream":
            return [item async for item in mill.flour(30)]
        await (mill.inspect() if how == "read" else mill.grind(30))
        return None
    except Unreachable as error:
        return error.certainty


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize(("how", "result"), [("stream", [30]), ("ask", None), ("read", None)])
@simulated
async def test_a_call_without_a_deadline_ends_only_if_it_is_lost(how: str, result: object, is_lost: bool) -> None:
    async with cluster(1, hosts=[]) as c:
        hosts = [await c.add(hosts=[__name__]) for _ in range(3)]
        await c.settled()
        old = c.owner(c.ref(Mill, "wheat"))
        await tell(c.ref(Mill, "wheat").grind, 1.0)
        call = asyncio.ensure_future(c.node(0).run(partial(follow, how=how)))
        await asyncio.sleep(0.1)
        leaving = asyncio.ensure_future(c.leave(old))
        await asyncio.sleep(0.4)
        if is_lost:
            await lose_what_is_forwarded(Move(c, old, [node for node in hosts if node is not old], c.node(0)))
        assert await asyncio.wait_for(call, 45) == (MAYBE_EXECUTED if is_lost and how != "read" else result)
        leaving.cancel()


@simulated
async def test_a_stream_without_a_limit_ends_if_its_reader_had_gone_before_it_began() -> None:
    async with cluster(2) as c:
        owner = c.owner(c.ref(Mill, "wheat"))
        [other] = (node for node in c.nodes if node is not owner)
        await tell(c.ref(Mill, "wheat").grind, 3.0)
        reading = asyncio.ensure_future(other.run(partial(follow, how="stream")))
        await asyncio.sleep(0.5)
        await c.reset(0, 1)
        assert await reading is MAYBE_EXECUTED
        await asyncio.sleep(10)
        assert owner.stats()["streams_open"] == 0


@simulated
async def test_a_stream_without_a_limit_ends_if_it_is_forwarded_to_the_node_of_its_gone_reader() -> None:
    async with cluster(2) as c:
        owner = c.owner(c.ref(Mill, "wheat"))
        [other] = (node for node in c.nodes if node is not owner)
        await tell(c.ref(Mill, "wheat").grind, 3.0)
        reading = asyncio.ensure_future(other.run(partial(follow, how="stream")))
        await asyncio.sleep(0.5)
        await c.reset(0, 1)
        assert await reading is MAYBE_EXECUTED

        await c.leave(owner)
        await c.until(lambda: other.stats()["streams_open"] == 1, 5, "the forwarded stream begins")
        await c.until(lambda: other.stats()["streams_open"] == 0, 10, "the stream is stopped")


@simulated
async def test_a_stream_continues_if_its_items_arrive_before_the_news_of_its_move() -> None:
    count = 200  # more than a producer may send before its reader asks for more

    async def read(node: Node) -> list[int]:
        return [number async for number in node.ref(Mill, "wheat").sacks(count)]

    async with cluster(1, hosts=[]) as c:
        for _ in range(2):
            await c.add(hosts=[__name__])
        await c.settled()
        old = c.owner(c.ref(Mill, "wheat"))
        await tell(c.ref(Mill, "wheat").grind, 1.0)
        reading = asyncio.ensure_future(c.node(0).run(read))
        await asyncio.sleep(0.1)

        await c.degrade(old, 0, Quality(delay=0.2))
        await c.leave(old)
        assert await reading == list(range(count))


@simulated
async def test_a_forwarded_call_fails_if_its_node_is_removed_before_it_connects_to_the_new_owner() -> None:
    async with cluster(1, hosts=[]) as c:
        hosts = [await c.add(hosts=[__name__]) for _ in range(3)]
        await c.settled()
        # The timeout is too short for the members to be searched for the call.
        mill = using(c.ref(Mill, "wheat"), timeout=50)
        old = c.owner(mill)
        others = [node for node in hosts if node is not old]
        await tell(mill.grind, 1.0)
        call = asyncio.ensure_future(mill.grind(0))
        await asyncio.sleep(0.1)
        leaving = asyncio.ensure_future(c.leave(old))
        await asyncio.sleep(0.4)

        # The caller hears of the move, but has no connection to the new owner whose end would fail the call.
        for node in others:
            await c.reset(0, node)
            await c.cut(0, node)
        await leaving
        await c.pause(0)
        await c.until(lambda: len(others[0].members) == len(others), 30, "the caller's node is removed")
        assert not call.done()

        await c.heal()
        await c.resume(0)
        with pytest.raises(Unreachable, match="was removed from the cluster") as raised:
            await asyncio.wait_for(call, 10)
        assert raised.value.certainty is MAYBE_EXECUTED


@simulated(tls=True)
async def test_tells_are_waited_for_on_a_node_that_cannot_say_which_it_has() -> None:
    async with moving(6, is_http=False) as move:
        for node in move.others:
            del node.node._router.routes.incoming.rpc_handlers["held_calls"]  # a limited node refuses too
        assert await move.outcome() == (TELLS, 0, 0)


@simulated
async def test_a_tell_over_http_is_not_repeated_even_if_it_only_reads() -> None:
    ran.clear()
    async with cluster(2) as c:
        [other] = (node for node in c.nodes if node is not c.owner(c.ref(Mill, "wheat")))
        await other.run(partial(tell_over_http, "inspect"))
        await asyncio.sleep(0.5)
        await c.reset(0, 1)
        await asyncio.sleep(3)
        assert (len(ran), other.dead_letters.total) == (1, 1)

"""A `read_only` ask is resent after any number of resets, but not after two nodes have died with it."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, NodeConfig, Unreachable, handler, using
from ringcast.errors import MAYBE_EXECUTED
from ringcast.testing import Cluster, ClusterNode, cluster, run, simulated

attempts: list[None] = []


class Decoder(Actor, name="resending.Decoder", expose=True):
    @handler(read_only=True)
    async def decode(self, seconds: float = 1) -> str:
        attempts.append(None)
        await asyncio.sleep(seconds)
        return "cat"


async def next_host(c: Cluster, call: asyncio.Future[str]) -> ClusterNode | None:
    """Return the node on which the call begins next, or None if the call ends instead."""
    attempts.clear()
    await c.until(lambda: bool(attempts) or call.done(), 30, "the call begins or ends")
    return None if call.done() else c.owner(c.ref(Decoder, 1))


@pytest.mark.parametrize("is_client", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize(("kills", "key"), [(1, None), (2, None), (2, "upload-1")])
@simulated(tls=True)
async def test_only_an_ask_without_a_key_ends_with_its_second_node(
    kills: int, key: str | None, is_client: bool
) -> None:
    async with cluster(4) as c:
        web = await c.add(hosts=[])
        await c.settled()
        caller = await c.client(web) if is_client else web
        call = asyncio.ensure_future(using(caller.ref(Decoder, 1), idempotency_key=key).decode())
        for _ in range(kills):
            host = await next_host(c, call)
            assert host is not None
            await c.kill(host)
        if kills == 1 or key is not None:
            assert await call == "cat"
            return
        assert await next_host(c, call) is None
        with pytest.raises(Unreachable, match="may have crashed them") as raised:
            await call
        assert raised.value.certainty is MAYBE_EXECUTED
        assert await caller.ref(Decoder, 1).decode() == "cat"


@simulated
async def test_it_ends_there_also_if_the_next_owner_is_connected_already() -> None:
    async with cluster(4) as c:
        web = await c.add(hosts=[])
        await c.settled()
        await asyncio.gather(*(web.ref(Decoder, key).decode() for key in range(2, 40)))
        call = asyncio.ensure_future(web.ref(Decoder, 1).decode())
        for _ in range(2):
            host = await next_host(c, call)
            assert host is not None
            await c.kill(host)
        with pytest.raises(Unreachable, match="may have crashed them"):
            await call


@pytest.mark.parametrize("is_client", [False, True])
@simulated(tls=True)
async def test_resets_have_no_limit(is_client: bool) -> None:
    async with cluster(4) as c:
        caller = await c.client() if is_client else await c.add(hosts=[])
        await c.settled()
        call = asyncio.ensure_future(caller.ref(Decoder, 1).decode())
        for _ in range(6):
            assert await next_host(c, call) is not None
            for number in range(4):
                await c.reset(caller, number)
        assert await call == "cat"


@simulated(tls=True)
async def test_a_client_gives_up_after_two_of_its_own_nodes() -> None:
    async with cluster(5) as c:
        client = await c.client()
        call = asyncio.ensure_future(client.ref(Decoder, 1).decode())
        for _ in range(2):
            assert await next_host(c, call) is not None
            [gateway] = [node for node in c.running if node.stats()["clients"]]
            await c.kill(gateway)
        with pytest.raises(Unreachable, match="may have crashed them"):
            await call


async def ask_while_two_gateways_leave() -> None:
    async with cluster(3, hosts=[], config=NodeConfig(drain_timeout=1)) as c:
        client = await c.client()
        await c.add(hosts=[__name__])  # later, so that the client does not know its address
        await c.settled()
        call = asyncio.ensure_future(client.ref(Decoder, 1).decode(8))
        for _ in range(2):
            await asyncio.sleep(0.5)
            [gateway] = [node for node in c.running if node.stats()["clients"]]
            await c.leave(gateway)
        assert await call == "cat"


@pytest.mark.parametrize("seed", [1, 3])  # with these, the client dials both former gateways before the third
def test_a_client_does_not_count_nodes_that_leave_for_a_deployment(seed: int) -> None:
    run(ask_while_two_gateways_leave, seed=seed, tls=True)

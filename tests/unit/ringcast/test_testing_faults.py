"""`ringcast.testing`: clients, added nodes, and faults of connections and of the store."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref
from collections.abc import AsyncIterator

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    Actor,
    Client,
    ConfigError,
    DurableActor,
    Labels,
    NotAllowed,
    StoreError,
    Unreachable,
    handler,
    submit,
)
from ringcast.testing import Cluster, ProcessGone, Quality, cluster, run, simulated

HOSTS = [__name__]
running: list[Cluster] = []


class Till(DurableActor[list[int]]):
    @handler(expose=True)
    async def add(self, cents: int) -> list[int]:
        self.state.append(cents)
        return self.state

    async def audit(self) -> list[int]:
        return self.state


class Clerk(Actor):
    @handler(expose=True)
    async def nap(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def where(self) -> str:
        return running[-1].here().name


class Renderer(Actor, placement=Labels(gpu="1")):
    async def render(self) -> str:
        return "rendered"


@simulated(tls=True)
async def test_a_client_calls_exposed_handlers_and_outlives_its_node() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        web = await c.client(ask_timeout=20)
        till = web.ref(Till, "a")
        assert await till.add(1) == [1]
        with pytest.raises(NotAllowed):
            await till.audit()
        await c.kill(next(node for node in c.nodes if node.id == web.client.node))
        await c.settled()

        async def add(client: Client) -> list[int]:
            assert c.here() is web
            return await client.ref(Till, "a").add(2)

        assert await web.run(add) == [1, 2]
        assert web.dead_letters.total == 0
    assert repr(web) == "<client-0, not running>"


@simulated(tls=True)
async def test_faults_hit_clients_too() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        one, other = await c.client(1), await c.client(1)
        assert one.client.node == c.node(1).id
        nap = submit(one.ref(Clerk, 1).nap, 5)
        await asyncio.sleep(1)
        await c.reset(one, 1)
        with pytest.raises(Unreachable):
            await nap
        await c.kill(one)
        with pytest.raises(ProcessGone):
            await one.ref(Clerk, 1).nap(0)
        await c.pause(other)
        assert other.is_paused  # the end of the block still closes it
        await c.leave(0)
        with pytest.raises(Unreachable):
            await c.client(0, connect_timeout=1)
        assert c.clients == [one, other]
    assert not other.is_running


@simulated
async def test_a_client_without_tls_gets_advice() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        with pytest.raises(ConfigError, match=r"@simulated\(tls=True\)"):
            await c.client()


@simulated
async def test_an_added_node_keeps_its_own_options() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        gpu = await c.add(labels={"gpu": "1"})
        assert (gpu.name, gpu.starts, len(c)) == ("node-2", 1, 3)
        await c.leave(gpu)
        await c.start(gpu)
        await c.settled()
        assert gpu.starts == 2
        assert await c.ref(Renderer, 1).render() == "rendered"
        assert c.owner(c.ref(Renderer, 1)) is gpu


@simulated
async def test_a_reset_fails_calls_in_flight_and_a_slow_path_delays_them() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        owner = c.owner(c.ref(Clerk, 1))
        caller = next(node for node in c.nodes if node is not owner)
        clerk = caller.ref(Clerk, 1)
        nap = submit(clerk.nap, 2)
        await asyncio.sleep(1)
        await c.reset(caller, owner)
        with pytest.raises(Unreachable) as raised:
            await nap
        assert raised.value.certainty is MAYBE_EXECUTED
        await clerk.nap(0)

        await c.degrade(caller, owner, Quality(delay=0.1, jitter=0))
        began = c.now
        await clerk.nap(0)
        assert 0.1 <= c.now - began < 0.2


@simulated
async def test_the_store_fails_and_heals() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        till = c.ref(Till, "a")
        await till.add(1)
        await c.degrade_store(refuses=1)
        with pytest.raises(StoreError) as raised:
            await till.add(2)
        assert raised.value.certainty is NOT_SENT
        await c.degrade_store(unanswered=1)
        with pytest.raises(StoreError) as raised:
            await till.add(3)
        assert raised.value.certainty is MAYBE_EXECUTED
        await c.heal_store()
        assert await till.add(4) in ([1, 4], [1, 3, 4])
        with pytest.raises(ValueError, match="probability"):
            await c.degrade_store(refuses=50)


@simulated
async def test_an_actor_can_tell_where_it_runs() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        running[:] = [c]
        for key in range(6):
            assert await c.ref(Clerk, key).where() == c.owner(c.ref(Clerk, key)).name
        with pytest.raises(LookupError, match="in an actor"):
            c.here()
    running.clear()


class Tidy(Actor):
    @handler(background=True)
    async def words(self) -> AsyncIterator[str]:
        yield "first"
        await self._go_on()

    async def _go_on(self) -> None:
        try:
            await asyncio.sleep(100)
        finally:
            async with self.context.turn():
                pass


def test_a_killed_stream_with_a_turn_in_its_finally_causes_no_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with cluster(1, hosts=HOSTS) as c:
            await anext(c.ref(Tidy, 1).words())
            await c.kill(0)

    ignored: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", ignored.append)
    run(main)
    gc.collect()
    assert ignored == []


def test_a_killed_node_is_freed_after_its_simulation() -> None:
    async def loop_of(node: object) -> weakref.ref[asyncio.AbstractEventLoop]:
        return weakref.ref(asyncio.get_running_loop())

    async def kill_a_node() -> weakref.ref[asyncio.AbstractEventLoop]:
        async with cluster(1) as c:
            loop = await c.node(0).run(loop_of)
            await c.kill(0)
            return loop

    loop = run(kill_a_node)
    gc.collect()
    assert loop() is None

"""A join or a planned leave lets work finish that is within its handler's timeout."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from ringcast import Actor, CallError, DurableActor, Node, NodeConfig, handler, props, tell, using
from ringcast.discovery.partitions.ring import key_hash, partition_of
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

HERE = [__name__]
TOKENS = 20


def node_of(actor: Actor) -> str:
    return cast("Any", actor.context)._activation._cell.host.node_id  # type: ignore[no-any-return]


class Chat(DurableActor[int], name="lingering.Chat"):
    @handler(read_only=True, timeout=5)
    async def answer(self, tokens: int) -> AsyncIterator[int]:
        for token in range(tokens):
            await asyncio.sleep(1)
            yield token

    @handler(read_only=True, timeout=math.inf)
    async def feed(self) -> AsyncIterator[int]:
        yield 0
        await asyncio.Event().wait()

    @handler(timeout=60)
    async def think(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.state += 100

    @handler(read_only=True, timeout=60)
    async def study(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def status(self) -> tuple[str, int]:
        self.state += 1
        return node_of(self), self.state

    async def follow(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def on_terminated(self, ref: Any, reason: str) -> None:
        self.state += 1000


async def keys_of(c: Cluster, node: ClusterNode, count: int = 1) -> list[int]:
    """Return keys that belong to a node, and have that node leave, so that they return when it joins."""
    keys = [key for key in range(99) if c.owner(c.ref(Chat, key)) is node][:count]
    await c.leave(node)
    await c.settled()
    return keys


def neighbour_of(key: int) -> int:
    partition = partition_of(key_hash("lingering.Chat", key))
    return next(other for other in range(100, 99_999) if partition_of(key_hash("lingering.Chat", other)) == partition)


def listen(node: ClusterNode, key: int, tokens: int = TOKENS) -> asyncio.Task[list[int]]:
    async def read(node: Node) -> list[int]:
        return [token async for token in node.ref(Chat, key).answer(tokens)]

    return asyncio.create_task(node.run(read))


async def where(node: ClusterNode, key: int) -> str:
    """Return the id of the node that answers for a key, which must do so promptly."""
    async with asyncio.timeout(0.5):
        return (await node.ref(Chat, key).status())[0]


async def is_at_rest(c: Cluster) -> None:
    gauges = ("actors_lingering", "partitions_draining", "partitions_opening")
    await c.until(lambda: not any(node.stats()[name] for node in c.running for name in gauges), 5, "all have moved")


@pytest.mark.parametrize("count", [2, 3])
@simulated
async def test_a_streaming_actor_answers_during_a_join_and_moves_afterwards(count: int) -> None:
    async with cluster(count, hosts=HERE, data_dir="/data") as c:
        joiner = c.nodes[-1]
        [key] = await keys_of(c, joiner)
        old, neighbour = await where(c.node(0), key), neighbour_of(key)
        assert await where(c.node(0), neighbour) == old
        stream = listen(c.node(0), key)
        await asyncio.sleep(1)
        await c.start(joiner)
        for _ in range(10):
            for node in c.nodes:
                assert await where(node, key) == (await node.locate(node.ref(Chat, key))).id == old
                assert await where(node, neighbour) == joiner.id
            await asyncio.sleep(1)
        assert await stream == list(range(TOKENS))
        assert await c.ref(Chat, key).status() == (joiner.id, 2 + 10 * count)
        await is_at_rest(c)


@simulated
async def test_a_long_turn_finishes_and_the_calls_behind_it_run_on_the_new_node() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        [key] = await keys_of(c, c.node(2))
        await tell(c.ref(Chat, key).think, 15)
        behind = asyncio.ensure_future(c.ref(Chat, key).status())
        await c.start(2)
        assert await where(c.node(0), neighbour_of(key)) == c.node(2).id
        assert await behind == (c.node(2).id, 101)
        assert not any(list(node.dead_letters) for node in c.nodes)


@simulated
async def test_work_that_begins_meanwhile_finishes_too_but_reads_do_not_hold_an_actor_for_ever() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        [key] = await keys_of(c, c.node(2))
        first = listen(c.node(0), key, 5)
        await c.start(2)
        second, reads = listen(c.node(2), key, 10), list[asyncio.Future[None]]()
        for _ in range(20):
            reads.append(asyncio.ensure_future(c.ref(Chat, key).study(3)))
            await asyncio.sleep(1)
        assert c.owner(c.ref(Chat, key)) is c.node(2)
        assert (len(await first), len(await second)) == (5, 10)
        await asyncio.gather(*reads)


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_an_actor_stays_through_further_views_and_keeps_its_watches() -> None:
    async with cluster(4, hosts=HERE, data_dir="/data") as c:
        await c.leave(3)
        [key] = await keys_of(c, c.node(2))
        old = c.owner(c.ref(Chat, key))
        await c.ref(Chat, key).follow(c.ref(Chat, "watched"))
        stream = listen(old, key, 30)
        for change in (c.start(2), c.start(3), c.kill(2)):
            await change
            await c.settled()
            assert {await where(node, key) for node in c.running} == {old.id}
        await old.stop(old.ref(Chat, "watched"))
        await asyncio.sleep(1)
        assert (await old.ref(Chat, key).status())[1] // 1000 == 1
        assert len(await stream) == 30
        await is_at_rest(c)


@pytest.mark.parametrize("drain_timeout", [30, 5])
@simulated
async def test_a_leave_waits_for_long_work_up_to_the_drain_timeout(drain_timeout: float) -> None:
    async with cluster(3, hosts=HERE, data_dir="/data", config=NodeConfig(drain_timeout=drain_timeout)) as c:
        leaver = c.node(2)
        key, old = next(key for key in range(99) if c.owner(c.ref(Chat, key)) is leaver), leaver.id
        stream = listen(c.node(0), key)
        await asyncio.sleep(1)
        began, leaving = c.sim.now, asyncio.create_task(c.leave(leaver))
        await asyncio.sleep(1)
        assert await where(c.node(1), neighbour_of(key)) != old
        answers = [await where(c.node(1), key)]
        while len(c.node(1).members) == 3:
            answers.append(await where(c.node(1), key))
            await asyncio.sleep(0.01 if c.sim.now - began > min(drain_timeout, TOKENS - 1) - 0.2 else 0.2)
        assert answers[0] == old != await where(c.node(1), key)
        assert c.sim.now - began < min(drain_timeout, TOKENS) + 1
        await leaving
        if drain_timeout > TOKENS:
            assert len(await stream) == TOKENS
        else:
            with pytest.raises(CallError):
                await stream


class Narrator(Actor):
    @handler(read_only=True, timeout=5)
    async def narrate(self) -> AsyncIterator[int]:
        for token in range(8):
            await asyncio.sleep(1)
            yield token

    async def where(self) -> str:
        return node_of(self)


@simulated
async def test_a_spawned_actor_answers_on_a_leaving_node_until_its_long_work_is_done() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        spawned = [await c.node(0).spawn(props(Narrator), f"n{number}") for number in range(8)]
        name, narrator = next((f"n{n}", ref) for n, ref in enumerate(spawned) if c.owner(ref) is not c.node(0))

        async def read(node: Node) -> list[int]:
            return [token async for token in (await node.spawn(props(Narrator), name)).narrate()]

        old, stream = await narrator.where(), asyncio.create_task(c.node(0).run(read))
        await asyncio.sleep(1)
        leaving = asyncio.create_task(c.leave(c.owner(narrator)))
        await asyncio.sleep(2)
        assert await using(narrator, timeout=0.5).where() == old
        assert len(await stream) == 8
        await leaving
        assert await narrator.where() != old


@simulated
async def test_a_key_is_free_when_the_node_on_which_it_lingers_is_lost() -> None:
    async with cluster(4, hosts=HERE, data_dir="/data") as c:
        [key] = await keys_of(c, c.node(3))
        old = c.owner(c.ref(Chat, key))
        await tell(old.ref(Chat, key).think, 50)
        await c.start(3)
        await asyncio.sleep(1)
        await c.partition([old], [node for node in c.nodes if node is not old])
        assert await using(c.node(3).ref(Chat, key), idempotency_key="1").status() == (c.node(3).id, 1)
        await c.heal()
        await c.settled()
        assert await where(old, key) == c.node(3).id
        assert [letter.method for letter in old.dead_letters] == ["think"]
        await is_at_rest(c)


@simulated
async def test_other_keys_do_not_wait_for_ever_for_a_member_that_takes_no_pins() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        [key] = await keys_of(c, c.node(2))
        stream = listen(c.node(0), key, 100)
        for node in c.running:
            del node.node._parts.node_calls.rpc_handlers["pins"]
        await c.start(2)
        assert (await using(c.ref(Chat, neighbour_of(key)), timeout=25).status())[0] == c.node(2).id
        with pytest.raises(CallError):
            await stream
        assert (await using(c.ref(Chat, key), timeout=1).status())[0] == c.node(2).id


@simulated
async def test_a_feed_does_not_delay_a_move() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        [fed] = await keys_of(c, c.node(2))

        async def read(node: Node) -> list[int]:
            return [item async for item in node.ref(Chat, fed).feed()]

        feed = asyncio.create_task(c.node(0).run(read))
        await c.start(2)
        await asyncio.sleep(3)
        assert await where(c.node(0), fed) == c.node(2).id
        with pytest.raises(CallError):
            await feed


class Writer(DurableActor[list[int]]):
    @handler(background=True, timeout=60)
    async def write(self, words: int) -> AsyncIterator[int]:
        written = 0
        try:
            while written < words:
                await asyncio.sleep(1)
                yield (written := written + 1)
        finally:
            async with self.context.turn():
                self.state.append(written)

    async def written(self) -> tuple[str, list[int]]:
        return node_of(self), self.state


@simulated
async def test_background_calls_finish_through_a_join_and_a_leave_or_keep_their_first_part() -> None:
    async with cluster(3, hosts=HERE, config=NodeConfig(drain_timeout=10)) as c:
        keys, leaver = range(30), c.node(2)
        on_leaver = [key for key in keys if c.owner(c.ref(Writer, key)) is leaver]
        endless = on_leaver[0]

        async def read(node: Node) -> list[int]:
            async def one(key: int) -> int:
                count = 0
                with contextlib.suppress(CallError):
                    async for _ in node.ref(Writer, key).write(999 if key == endless else 9):
                        count += 1
                return count

            return await asyncio.gather(*map(one, keys))

        reading = asyncio.create_task(c.node(0).run(read))
        await asyncio.sleep(1)
        places = [await c.ref(Writer, key).written() for key in keys]
        await c.add()
        leaving = asyncio.create_task(c.leave(leaver))
        await asyncio.sleep(3)
        assert [await using(c.nodes[-1].ref(Writer, key), timeout=0.5).written() for key in keys] == places
        counts = await reading
        await leaving
        assert {count for key, count in enumerate(counts) if key != endless} == {9}
        assert 10 < counts[endless] < 15
        assert [(await c.ref(Writer, key).written())[1] for key in keys] == [[count] for count in counts]
        await is_at_rest(c)

"""Tests that ended objects leave nothing behind, and that those with data stay. In virtual time."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ringcast import Actor, At, Certainty, DurableActor, Node, NodeConfig, NodeStopped, props, using
from ringcast.actors.actor import actor_type
from ringcast.runtime.shared.dicts.cache_parts import CachePart
from ringcast.runtime.shared.queues import queue_ledger
from ringcast.runtime.shared.queues.ledger_owner import MemoryQueueOwner
from ringcast.testing import cluster, simulated

IDLE = 400.0
"""Seconds after which an unused built-in actor has gone."""


class Job(DurableActor[int], name="leftovers.Job"):
    async def begin(self) -> None:
        await self.context.remind("deadline", At.after(5), self.count)

    async def count(self) -> None:
        self.state += 1

    async def total(self) -> int:
        return self.state

    async def report(self) -> None:
        await self.context.send(self.context.ref(Job, "totals").count)


class Closer(Actor):
    async def ping(self) -> None: ...

    async def on_stop(self, reason: str) -> None:
        for _ in range(20):
            await self.context.ref(Job, 1).report()
        closed.append(reason)


closed: list[str] = []


@simulated
async def test_an_ended_actor_is_not_polled_and_gets_its_reminder_when_it_is_spawned_again() -> None:
    async with cluster(1) as c:
        job = await c.node(0).spawn(props(Job), name="job")
        await job.begin()
        await c.node(0).stop(job)
        assert await c.sim.store.due(float("inf"), None, 10) == []
        job = await c.node(0).spawn(props(Job), name="job")
        await asyncio.sleep(6)
        assert await job.total() == 1


@simulated
async def test_a_node_deletes_expired_replies_soon_after_its_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.turn.keyed_calls.REPLY_TTL", 1.0)
    async with cluster(1) as c:
        await using(c.ref(Job, 1), idempotency_key="once").count()
        [row] = [row for row in c.sim.store._rows.values() if row.replies]
        await c.until(lambda: not row.replies, 70, "the deletion")


@pytest.mark.slow
@simulated
async def test_caches_and_queues_in_memory_go_idle_only_when_they_are_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_ledger, "ID_KEEP", IDLE + 50)

    async def slowly() -> str:
        await asyncio.sleep(IDLE)
        return "made"

    async def story(node: Node) -> None:
        def active() -> set[str]:
            caches = node._host.classes.of(actor_type(CachePart)).cells
            return {name for name, _ in caches} | set(node._host.classes.of(actor_type(MemoryQueueOwner)).cells)

        await node.cache("expired", str, ttl=10).set("a", "x")
        await node.cache("kept", str).set("a", "x")
        await node.cache("only read", str).get("a")
        queues = {name: node.queue(name, int, durable=False) for name in ("emptied", "full", "with an id")}
        for name, queue in queues.items():
            await queue.put(1, id="one" if name == "with an id" else None)
            if name != "full":
                async with queue.take():
                    pass
        await node.cache("slow", str).get_or("a", slowly)
        assert active() == {"kept", "slow", "full", "with an id"}
        assert await node.cache("slow", str).pop("a") == "made"
        await asyncio.sleep(IDLE + 150)
        assert active() == {"kept", "full"}
        assert [row["name"] for row in node._shared.snapshot()["caches"]] == ["kept"]
        assert await node.cache("kept", str).get("a") == "x"

    async with cluster(1) as c:
        await c.node(0).run(story)


@simulated
async def test_the_last_node_leaves_while_a_task_keeps_calling_a_sender() -> None:
    async def keep_calling(node: Node) -> None:
        with contextlib.suppress(NodeStopped):
            while True:
                await node.ref(Job, 1).report()

    async def start_calling(node: Node) -> asyncio.Task[None]:
        return asyncio.create_task(keep_calling(node))

    closed.clear()
    async with cluster(1, config=NodeConfig(drain_timeout=10)) as c:
        await c.degrade_store(delay=0.01)
        await c.ref(Closer, 1).ping()
        caller = await c.node(0).run(start_calling)
        await asyncio.sleep(0.1)
        began = c.now
        await c.leave(0)
        assert c.now - began < 5
        assert caller.result() is None
        assert closed == ["leaving"], "the last turns of other actors are still served"


class Dawdler(Actor):
    async def work(self) -> None:
        await asyncio.sleep(0.5)


@simulated
async def test_the_last_node_leaves_while_callers_keep_a_mailbox_full() -> None:
    async def keep_calling(node: Node) -> Certainty:
        while True:
            try:
                await node.ref(Dawdler, 1).work()
            except NodeStopped as error:
                return error.certainty

    async def start_calling(node: Node) -> asyncio.Future[list[Certainty]]:
        return asyncio.gather(*(keep_calling(node) for _ in range(4)))

    async with cluster(1) as c:
        callers = await c.node(0).run(start_calling)
        await asyncio.sleep(0.1)
        began = c.now
        await c.leave(0)
        assert c.now - began < 10
        assert callers.result() == [Certainty.NOT_SENT] * 4


@simulated
async def test_the_last_node_lets_callers_finish_a_few_calls() -> None:
    async def work(node: Node) -> None:
        for _ in range(5):
            await node.ref(Dawdler, 1).work()

    async def start_working(node: Node) -> asyncio.Future[tuple[None, None]]:
        return asyncio.gather(work(node), work(node))

    async with cluster(1) as c:
        workers = await c.node(0).run(start_working)
        await asyncio.sleep(0.1)
        await c.leave(0)
        assert list(workers.result()) == [None, None]

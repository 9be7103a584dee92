"""The ways to enqueue a job, its id, permissions and placement, and how the other features see it."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ringcast import (
    DurableActor,
    Labels,
    Node,
    NodeConfig,
    NotAllowed,
    RunCancelled,
    UnknownRun,
    Unreachable,
    WrongArguments,
    handler,
    job,
    start,
)
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret
from ringcast.testing import cluster, sent_messages, simulated, wait_for_sent_work
from tests.fake_tables import FakeTables
from tests.simulation.jobs.operating import counts
from tests.unit.runtime.check.in_memory import check, contents
from tests.unit.runtime.durable.workflows.chats import credential
from tests.unit.runtime.recorded_spans import Recording

from .functions import attempts, begin, on_loop, plain
from .functions import forget_attempts as forget_attempts


@dataclass
class Picture:
    width: int


@job(placement=Labels(gpu="1"), expose=True, keep=5)
def render(picture: Picture) -> int:
    return picture.width


@job(name="jobs.threaded")
async def threaded() -> None:
    running = begin("threaded")
    await asyncio.to_thread(running.emit, "from a thread")
    running.enqueue(on_loop, "next")


class Shop(DurableActor[None], name="jobs.Shop"):
    async def order(self, label: str) -> None:
        await self.context.send(plain, label)
        if label == "rolled back":
            raise ValueError(label)

    @handler(resumable=True)
    async def export(self, delay: float = 0, failures: int = 0) -> str:
        return await self.context.step("export", partial(plain.using(delay=delay), failures=failures), "child", tries=2)


@simulated
async def test_wrong_calls_fail_at_the_caller() -> None:
    async with cluster(1) as c:
        untyped: Any = c
        with pytest.raises(TypeError, match=r"jobs\.plain.*label"):
            await untyped.enqueue(plain)
        with pytest.raises(TypeError, match="colour"):
            await untyped.send(FakeTables[int]()(), plain.using(delay=1), "a", colour=1)
        with pytest.raises(TypeError, match="uncalled"):
            await untyped.enqueue(on_loop("a"))
        assert [found async for found in c.runs(plain)] == []


@simulated
async def test_a_sent_job_is_part_of_its_transaction() -> None:
    async with cluster(2) as c:
        await c.send(FakeTables[int]()(), plain, "not committed")
        with pytest.raises(ValueError, match="rolled back"):
            await c.ref(Shop, 1).order("rolled back")
        await c.ref(Shop, 1).order("turn")

        session = FakeTables[int]()()
        id = await c.send(session, plain.using(delay=10), "session")
        [message] = await sent_messages(session)
        assert (message.id, message.actor, message.args, message.kwargs) == (id, "jobs.plain", ("session",), {})
        assert await c.job_handle(plain, id).status() is None
        await session.commit()
        await wait_for_sent_work(c)
        assert attempts == [("turn", 1)]
        assert await c.node(1).job_handle(plain, id).result() == id
        assert [found.id == found.key async for found in c.runs(plain, "done")] == [True, True]


@simulated
async def test_an_idempotency_key_has_one_job_for_all_ways_to_enqueue() -> None:
    async with cluster(2) as c:
        keyed = plain.using(idempotency_key="once")
        for delay in (10, 5):  # first while it is live, and then after its end
            session = FakeTables[int]()()
            [id] = {await c.send(session, keyed.using(delay=delay), "a") for _ in range(2)}
            await session.commit()
            await wait_for_sent_work(c)
            with pytest.raises(WrongArguments):
                await c.enqueue(keyed, "b")
            run = await c.node(1).enqueue(keyed.using(delay=1), "a")
            assert run.id == id == await run.result() == await c.job_handle(plain, id).result()
        assert attempts == [("a", 1)]


@simulated
async def test_a_step_finds_its_job_again_after_a_crash() -> None:
    async with cluster(1, replay=True) as c:
        await start(c.ref(Shop, 1).export, 20)
        await asyncio.sleep(5)
        assert (await check(c.sim.store)).problems == []
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(25)
        [found] = [found async for found in c.runs(plain)]
        assert await c.job_handle(plain, found.id).result() == found.id
        assert [found.status async for found in c.runs(Shop)] == ["done"]
        assert attempts == [("child", 1)]


@simulated
async def test_a_further_try_of_a_step_has_a_new_job_which_is_cancelled_with_its_parent() -> None:
    async with cluster(1) as c:
        parent = await start(c.ref(Shop, 1).export, failures=2)
        await c.until(lambda: len(attempts) == 3, 60, "the second job")
        await parent.cancel(children=True)
        with pytest.raises(RunCancelled):
            await parent.result()
        await asyncio.sleep(1)
        assert [await c.job_handle(plain, found.id).status() async for found in c.runs(plain)] == [
            "cancelled",
            "failed",
        ]


@simulated(tls=True)
async def test_clients_reach_exposed_jobs_and_have_their_own_keys() -> None:
    async with cluster(1, labels={"gpu": "1"}) as c:
        ann = await c.client(credential=credential("ann"))
        bob = await c.client(credential=credential("bob"))
        with pytest.raises(NotAllowed):
            await ann.enqueue(on_loop, "a")
        rendered = await ann.enqueue(render, Picture(3))
        assert await bob.job_handle(render, rendered.id).result() == 3

        keyed = plain.using(idempotency_key="same", delay=1)
        first, again, other = [await client.enqueue(keyed, "a") for client in (ann, ann, bob)]
        assert first.id == again.id != other.id
        with pytest.raises(UnknownRun):
            await bob.job_handle(plain, first.id).cancel()
        assert await ann.job_handle(plain, first.id).result() == await c.job_handle(plain, first.id).result()


def limited_credential(name: str, folder: Path) -> Path:
    secret = Secret.parse(SECRET, "secret")
    issued = issue(secret, "simulated", "node", name, now=time.time(), ttl=600, allow=[f"{on_loop.name}.*"])
    write_private(folder / name, issued.render())
    return folder / name


async def send_keyed(node: Node, delay: float = 0) -> str:
    session = FakeTables[int]()()
    id = await node.send(session, on_loop.using(idempotency_key="same", delay=delay), "a")
    await session.commit()
    return id


@pytest.mark.parametrize("delay", [0, 10], ids=["ended", "waiting"])
@simulated(tls=True)
async def test_only_a_limited_node_itself_finds_the_keyed_job_that_it_has_sent(delay: float, tmp_path: Path) -> None:
    async with cluster(1) as c:
        edge = await c.add(secret=limited_credential("edge", tmp_path), hosts=[])
        other = await c.add(secret=limited_credential("other", tmp_path), hosts=[])
        id = await edge.run(partial(send_keyed, delay=delay))
        await asyncio.sleep(3)
        assert await other.job_handle(on_loop, id).status() is None
        await edge.job_handle(on_loop, id).result()
        assert await edge.run(send_keyed) == id
        await asyncio.sleep(3)
        assert attempts == [("a", 1)]


@simulated(tls=True)
async def test_a_limited_node_cancels_the_keyed_job_that_it_has_sent(tmp_path: Path) -> None:
    async with cluster(1) as c:
        edge = await c.add(secret=limited_credential("edge", tmp_path), hosts=[])
        id = await edge.run(partial(send_keyed, delay=10))
        await asyncio.sleep(3)
        await edge.job_handle(on_loop, id).cancel()
        assert await edge.job_handle(on_loop, id).status() == "cancelled"


@simulated(tls=True)
async def test_limited_nodes_share_no_keys_with_each_other_or_between_send_and_enqueue(tmp_path: Path) -> None:
    async with cluster(1) as c:
        credential = limited_credential("edge", tmp_path)
        first = await c.add(secret=credential, hosts=[])
        second = await c.add(secret=credential, hosts=[])
        for node in (first, second):
            await node.job_handle(on_loop, await node.run(send_keyed)).result()
        enqueued = await first.enqueue(on_loop.using(idempotency_key="same"), "a")
        await enqueued.result()
        assert attempts == [("a", 1)] * 3


@simulated
async def test_jobs_run_only_where_there_are_workers_and_labels() -> None:
    async with cluster(1, config=NodeConfig(job_workers=0, ask_timeout=2)) as c:
        await (await c.enqueue(on_loop, "async")).result()
        with pytest.raises(Unreachable, match="job_workers"):
            await c.enqueue(plain, "refused")
        await c.ref(Shop, 1).order("sent")
        await c.add(config=NodeConfig())
        await c.until(lambda: ("sent", 1) in attempts, 60, "the sent job")
        with pytest.raises(Unreachable, match="labels"):
            await c.enqueue(render, Picture(1))


@simulated
async def test_check_replays_jobs_without_running_them() -> None:
    async with cluster(1) as c:
        await c.enqueue(plain, "retried", failures=1)
        for delay in (0, 0, 1, 100):
            await c.enqueue(plain.using(delay=delay), "other", 10)
        await c.enqueue(on_loop, "async", 10)
        await asyncio.sleep(3)
        await c.kill(0)
        attempts.clear()
        assert (await check(c.sim.store)).problems == []
        assert attempts == []


@simulated
async def test_check_accepts_a_delayed_job_that_is_not_delivered_yet() -> None:
    async with cluster(1, config=NodeConfig(job_workers=0)) as c:
        session = FakeTables[int]()()
        await c.send(session, plain.using(delay=5), "a")
        await session.commit()
        await asyncio.sleep(1)
        assert (await check(c.sim.store)).problems == []


@simulated
async def test_nothing_is_left_of_an_erased_or_expired_job() -> None:
    async with cluster(1) as c:
        expiring = await c.enqueue(on_loop, "expiring")
        runs = [await c.enqueue(plain.using(delay=delay), "erased", 40) for delay in (0, 0, 10)]
        await asyncio.sleep(1)
        for run in reversed(runs):
            assert await c.erase(c.ref(plain.actor_class, run.id))
        assert counts(c) == (0, 0)
        assert "erased" not in repr(await contents(c.sim.store))
        await c.skip(timedelta(days=3))
        await asyncio.sleep(120)
        assert expiring.id not in repr(await contents(c.sim.store))
        assert attempts == [("expiring", 1), ("erased", 1)]


async def test_a_trace_leads_from_the_caller_through_a_job_to_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch)
    async with Node(discovery=[], store="memory:", config=NodeConfig(tracing=True)) as node:
        with spans.span("request"):
            run = await node.enqueue(threaded.using(delay=0.05))
        assert [event.item async for event in run.follow()] == ["from a thread"]
        await wait_for_sent_work(node)
    of_next_job = [span for span in spans.named() if "jobs.on_loop" in span.name]
    assert {spans.path(span)[0] for span in of_next_job} == {"request"}
    assert all(span.status.is_ok for span in spans.named())


@simulated
async def test_a_handle_waits_for_the_delivery_of_a_sent_job() -> None:
    async with cluster(2) as c:
        session = FakeTables[int]()()
        wanted = c.job_handle(plain, await c.send(session, plain, "wanted"))
        unwanted = c.job_handle(plain, await c.send(session, plain.using(delay=60), "unwanted"))

        async def emitted() -> list[str]:
            return [event.item async for event in wanted.follow()]

        answers = asyncio.gather(wanted.result(), emitted(), unwanted.cancel())
        await asyncio.sleep(2)
        await session.commit()
        assert list(await answers) == [wanted.id, ["begun"], True]


@simulated
async def test_a_handle_gives_up_on_a_job_that_was_never_committed() -> None:
    async with cluster(1) as c:
        run = c.job_handle(plain, await c.send(FakeTables[int]()(), plain, "not committed"))
        for ask in (run.result, partial(run.result, 0), run.cancel):
            began = c.now
            with pytest.raises(UnknownRun, match=r"@job\(keep="):
                await ask()
            assert c.now - began < 15

"""A deployment restarts the only host of a class. No message that was on its way there is lost, and no job."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import Actor, Labels, Node, NodeConfig, Unreachable, handler, job, own_node, tell, using
from ringcast.discovery.features import CODE
from ringcast.errors import NOT_SENT
from ringcast.runtime.activation.placement.hosted_classes import RESTART_GRACE
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

handled: list[int] = []


class Model(Actor, name="restarts.Model", placement=Labels(gpu="yes")):
    @handler(expose=True)
    async def infer(self, number: int) -> int:
        await asyncio.sleep(0.5)
        handled.append(number)
        return number


@job(name="restarts.ingest", tries=1, placement=Labels(gpu="no"))
async def ingest(number: int) -> int:
    return await own_node().ref(Model, 0).infer(number)


@job(name="restarts.train", placement=Labels(gpu="yes"))
async def train(seconds: float) -> None:
    await asyncio.sleep(seconds)


@pytest.fixture(autouse=True)
def _nothing_handled() -> Iterator[None]:
    yield
    handled.clear()


async def lab(c: Cluster, *, is_worker: bool = True, **of_gpu: Any) -> tuple[ClusterNode, ClusterNode]:
    """Start three nodes, and return a caller and the model's only host."""

    async def become_worker(node: Node) -> None:
        node._membership.update(features={CODE: ""})

    await c.add(labels={"gpu": "no"})
    caller = await c.add(labels={"gpu": "no"})
    gpu = await c.add(labels={"gpu": "yes"}, **of_gpu)
    if is_worker:
        await gpu.run(become_worker)
    await c.settled()
    await asyncio.sleep(2)
    return caller, gpu


async def restart(c: Cluster, node: ClusterNode, *, away: float = 3) -> None:
    await asyncio.sleep(0.7)
    await c.leave(node)
    await asyncio.sleep(away)
    await c.start(node)


async def ask_ten(node: Any) -> list[int | BaseException]:
    return await asyncio.gather(*map(node.ref(Model, 0).infer, range(10)), return_exceptions=True)


@pytest.mark.parametrize("has_job", [False, True])
@simulated(limit=200)
async def test_messages_in_the_mailbox_and_in_flight_are_handled_once_and_in_order(has_job: bool) -> None:
    async def send(node: Node) -> None:
        model = node.ref(Model, 0)
        asks = []
        for number in range(0, 30, 2):
            asks.append(asyncio.ensure_future(model.infer(number)))
            await asyncio.sleep(0.1)
            await tell(model.infer, number + 1)
        assert await asyncio.gather(*asks) == list(range(0, 30, 2))

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        if has_job:  # The model then stays under a pin until the job has ended.
            await caller.run(lambda node: node.enqueue(train, 2))
        await asyncio.gather(caller.run(send), restart(c, gpu))
        await asyncio.sleep(10)
        assert sorted(handled) == list(range(30))
        assert [number for number in handled if number % 2 == 0] == list(range(0, 30, 2))


@simulated(limit=200)
async def test_calls_in_flight_to_an_inactive_actor_wait() -> None:
    async def ask_until_it_leaves(node: Node) -> list[int]:
        asks: list[asyncio.Future[int]] = []
        while len(node.members) == 3 and not any(member.leaving for member in node.members):
            asks.append(asyncio.ensure_future(node.ref(Model, len(asks)).infer(len(asks))))
            await asyncio.sleep(0.0002)
        return await asyncio.gather(*asks)

    async def restart_at_once() -> None:
        await c.leave(gpu)
        await c.start(gpu)

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        answers, _ = await asyncio.gather(caller.run(ask_until_it_leaves), restart_at_once())
        assert answers == sorted(handled) == list(range(len(answers)))
        assert answers


@simulated(limit=200, tls=True)
async def test_the_calls_of_a_client_wait() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        client = await c.client(caller)
        answers, _ = await asyncio.gather(client.run(ask_ten), restart(c, gpu))
        assert answers == handled == list(range(10))


@simulated(limit=200)
async def test_a_call_with_a_long_timeout_is_not_taken_for_lost() -> None:
    async def ask(node: Node) -> list[int]:
        return await asyncio.gather(*map(using(node.ref(Model, 0), timeout=120).infer, range(10)))

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        answers, _ = await asyncio.gather(caller.run(ask), restart(c, gpu, away=40))
        assert answers == handled == list(range(10))


@simulated(limit=200)
async def test_a_call_that_has_timed_out_or_was_cancelled_never_runs() -> None:
    async def give_up(node: Node) -> None:
        model = node.ref(Model, 0)
        await tell(model.infer, 0)
        await tell(model.infer, 1)
        cancelled = asyncio.ensure_future(model.infer(2))
        with pytest.raises(Unreachable, match="only host of its class has left") as raised:
            await using(model, timeout=3).infer(3)
        assert raised.value.certainty is NOT_SENT
        cancelled.cancel()

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        await asyncio.gather(caller.run(give_up), restart(c, gpu, away=5))
        await asyncio.sleep(5)
        assert handled == [0, 1]


@pytest.mark.parametrize("away", [3, 40])
@simulated(limit=400)
async def test_a_job_with_one_try_does_not_fail(away: float) -> None:
    async def run_jobs(node: Node) -> list[int]:
        handles = [await node.enqueue(ingest, number) for number in range(10)]
        return [await handle.result() for handle in handles]

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        results, _ = await asyncio.gather(caller.run(run_jobs), restart(c, gpu, away=away))
        assert results == sorted(handled) == list(range(10))


@simulated(limit=400)
async def test_a_class_is_expected_back_however_long_its_host_drains() -> None:
    async def ask_late(node: Node) -> int:
        await asyncio.sleep(RESTART_GRACE + 10)
        return await node.ref(Model, 0).infer(1)

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c, config=NodeConfig(drain_timeout=200))
        await caller.run(lambda node: node.enqueue(train, RESTART_GRACE + 20))
        assert await asyncio.gather(caller.run(ask_late), restart(c, gpu)) == [1, None]


async def tell_ten(node: Node) -> None:
    for number in range(10):
        await tell(node.ref(Model, 0).infer, number)


@simulated(limit=200)
async def test_a_keeper_that_leaves_passes_its_tells_on() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        await caller.run(tell_ten)
        await c.leave(gpu)
        await c.leave(0)
        await c.start(gpu)
        await asyncio.sleep(10)
        assert handled == list(range(10))


@simulated(limit=200)
async def test_tells_become_dead_letters_if_the_host_stays_away() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        await caller.run(tell_ten)
        await c.leave(gpu)
        await asyncio.sleep(RESTART_GRACE + 2)
        assert len(handled) + len(c.node(0).dead_letters) == 10
        with pytest.raises(Unreachable, match="no member of the cluster hosts"):
            await caller.ref(Model, 0).infer(0)


@simulated(limit=400)
async def test_a_steady_caller_learns_that_the_host_stays_away() -> None:
    async def call_steadily(node: Node) -> list[str]:
        model = using(node.ref(Model, 0), timeout=20)
        calls = []
        for _ in range(11):
            calls.append(asyncio.ensure_future(model.infer(0)))
            await asyncio.sleep(10)
        return [str(error) for error in await asyncio.gather(*calls, return_exceptions=True)]

    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c)
        await c.leave(gpu)
        errors = await caller.run(call_steadily)
        assert "a deployment is restarting its only host" in errors[0]
        assert "no member of the cluster hosts" in errors[-1]


@simulated(limit=200)
async def test_nobody_waits_for_a_host_that_is_no_worker() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        caller, gpu = await lab(c, is_worker=False)
        answers, _ = await asyncio.gather(caller.run(ask_ten), restart(c, gpu))
        assert answers[:2] == handled == [0, 1]
        assert all(isinstance(answer, Unreachable) for answer in answers[2:])

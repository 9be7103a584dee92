"""The retry of a plain job waits for a host on which the job has not failed."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from ringcast import Backoff, Device, Labels, NodeConfig, RunCancelled, RunHandle, current_job, job
from ringcast.runtime.jobs.ledger.holders import better_hosts
from ringcast.testing import Cluster, cluster, run, simulated
from tests.simulation.jobs.operating import only_on


class Attempt(NamedTuple):
    node: object
    number: int
    began: float


clusters: list[Cluster] = []
broken: set[object] = set()
attempts: dict[str, list[Attempt]] = {}


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    for record in (clusters, broken, attempts):
        record.clear()


def attempt() -> None:
    c, this = clusters[0], current_job()
    assert this is not None
    attempts.setdefault(this.id, []).append(Attempt(c.here(), this.attempt, c.now))
    if c.here() in broken:
        raise MemoryError
    time.sleep(0.2)


@job(name="elsewhere.stitch", tries=6)
def stitch() -> None:
    attempt()


@job(name="elsewhere.patient", tries=6, backoff=Backoff(first=100, limit=100))
def patient() -> None:
    attempt()


@job(name="elsewhere.twice", tries=2)
def twice() -> None:
    attempt()


@job(name="elsewhere.placed", tries=4, placement=Labels(camera="1"))
def placed() -> None:
    attempt()


@job(name="elsewhere.transcribe", tries=3, placement=Device("gpu"))
def transcribe() -> None:
    attempt()


@job(name="elsewhere.occupy", placement=Labels(busy="1"))
def occupy() -> None:
    time.sleep(100)


@job(name="elsewhere.tasks", tries=4)
def tasks(task: str, args: list[float], kwargs: Any, priority: int, enqueued_at: float, run_after: None) -> None:
    attempt()


def has_task(task: str) -> bool:
    return clusters[0].here() in broken


tasks._is_task_queue = True
tasks._has_task = has_task


def start_slowly() -> None:
    time.sleep(8)


async def enqueue_on_broken_node(c: Cluster, function: Any, *args: Any) -> RunHandle[None]:
    """Enqueue a job, and break the node that gets it."""
    clusters.append(c)
    broken.update(c.nodes)
    handle = await c.enqueue(function, *args)
    await c.until(lambda: handle.id in attempts, 10, "the first attempt")
    broken.intersection_update([attempts[handle.id][0].node])
    return handle


async def enqueue_on_first_node(c: Cluster) -> RunHandle[None]:
    """Break the first node, and enqueue a job that makes its first two attempts there."""
    clusters.append(c)
    broken.add(c.node(0))
    await c.settled()
    async with only_on(c, c.node(0)):
        handle = await c.enqueue(stitch)
        await c.until(lambda: len(attempts.get(handle.id, ())) == 2, 10, "two attempts")
    return handle


def ran_on_broken_node(handle: RunHandle[None]) -> list[bool]:
    assert [one.number for one in attempts[handle.id]] == list(range(1, len(attempts[handle.id]) + 1))
    return [one.node in broken for one in attempts[handle.id]]


def pauses(handle: RunHandle[None]) -> list[float]:
    return [later.began - earlier.began for earlier, later in itertools.pairwise(attempts[handle.id])]


@pytest.mark.parametrize(
    ("failed_on", "others", "expected"),
    [("a", "bc", ""), ("aa", "bc", "bc"), ("aab", "bc", "c"), ("aabc", "bc", "bc"), ("aabb", "b", ""), ("aa", "", "")],
)
def test_a_retry_prefers_the_hosts_with_the_fewest_failures(failed_on: str, others: str, expected: str) -> None:
    assert better_hosts(failed_on, "a", "a" + others, may_repeat_here=True) == list(expected)


@pytest.mark.parametrize("function", [stitch, patient], ids=["at once", "after leaving memory"])
@simulated
async def test_the_third_attempt_runs_on_another_node_after_its_backoff(function: Any) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        handle = await enqueue_on_broken_node(c, function)
        await asyncio.sleep(250 if function is patient else 5)
        assert await handle.status() == "done"
        assert ran_on_broken_node(handle) == [True, True, False]
        assert min(pauses(handle)) >= (50 if function is patient else 0.05)


@simulated
async def test_a_job_waits_for_a_busy_host() -> None:
    async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=1, drain_timeout=1)) as c:
        await c.add(labels={"busy": "1"})
        await c.settled()
        await c.enqueue(occupy)
        await asyncio.sleep(2)
        handle = await enqueue_on_first_node(c)
        await handle.result(120)
        assert ran_on_broken_node(handle) == [True, True, False]


@simulated
async def test_the_last_try_is_not_spent_on_the_same_node() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        handle = await enqueue_on_broken_node(c, twice)
        await handle.result(10)
        assert ran_on_broken_node(handle) == [True, False]


@simulated
async def test_a_job_stays_if_the_other_host_cannot_start_a_process() -> None:
    def initialize() -> None:
        raise OSError("no room")

    async with cluster(1, hosts=[__name__]) as c:
        await c.add(job_initializer=initialize)
        handle = await enqueue_on_first_node(c)
        with pytest.raises(MemoryError):
            await handle.result(15)
        assert ran_on_broken_node(handle) == [True] * 6


@pytest.mark.parametrize("devices", [{}, {"gpu:0": 1}], ids=["without devices", "with a device"])
@simulated
async def test_a_job_waits_for_a_host_that_is_starting_a_process_for_it(devices: dict[str, int]) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.add(job_initializer=start_slowly, devices=devices)
        handle = await enqueue_on_first_node(c)
        await handle.result(15)
        assert ran_on_broken_node(handle) == [True, True, False]


@simulated
async def test_a_job_stops_waiting_when_the_other_host_has_left() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.add(job_initializer=start_slowly)
        handle = await enqueue_on_first_node(c)
        await asyncio.sleep(2)
        await c.leave(1)
        await c.until(lambda: len(attempts[handle.id]) > 2, 2, "the third attempt")


@simulated
async def test_a_job_that_needs_a_device_moves_to_another_host_with_one() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        for _ in range(2):
            await c.add(devices={"gpu:0": 1})
        await c.settled()
        handle = await enqueue_on_broken_node(c, transcribe)
        await handle.result(10)
        assert ran_on_broken_node(handle) == [True, False]
        assert attempts[handle.id][-1].node is not c.node(0)


@simulated
async def test_a_job_does_not_wait_for_a_node_that_its_placement_forbids() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.add(labels={"camera": "1"})
        await c.settled()
        handle = await enqueue_on_broken_node(c, placed)
        with pytest.raises(MemoryError):
            await handle.result(2)
        assert ran_on_broken_node(handle) == [True] * 4


@simulated
async def test_a_job_that_the_other_host_hands_back_makes_its_attempts() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        clusters.append(c)
        broken.add(c.node(0))
        handle = await c.enqueue(tasks, "only on the broken node", [], {}, 0, 0.0, None)
        with pytest.raises(MemoryError):
            await handle.result(120)
        assert ran_on_broken_node(handle) == [True] * 4


@simulated
async def test_a_job_can_be_cancelled_while_it_waits_for_another_host() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        handle = await enqueue_on_broken_node(c, stitch)
        async with only_on(c, next(node for node in c.nodes if node in broken)):
            await asyncio.sleep(5)
            assert await handle.status() == "queued"
            await handle.cancel()
        with pytest.raises(RunCancelled):
            await handle.result(10)
        await asyncio.sleep(5)
        assert len(attempts[handle.id]) == 2


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
def test_jobs_find_the_one_node_that_can_run_them(seed: int) -> None:
    chance = random.Random(seed)

    async def story() -> None:
        async with cluster(3, hosts=[__name__], config=NodeConfig(job_workers=4)) as c:
            clusters.append(c)
            broken.update(chance.sample(c.nodes, chance.choice([1, 2])))
            handles: list[RunHandle[None]] = []
            for _ in range(12):
                handles.append(await c.enqueue(stitch))
                await asyncio.sleep(chance.choice([0, 0.1, 1]))
            for handle in handles:
                await handle.result(60)
                assert ran_on_broken_node(handle).count(False) == 1

    run(story, seed)

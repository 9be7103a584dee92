"""One member's store serves a whole cluster, in virtual time: while its machine is there, away, and back."""

from __future__ import annotations

import asyncio
import copy
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from ringcast import ConfigError, DurableActor, Labels, Node, NodeConfig, StoreError, handler, job, own_node
from ringcast.discovery.features import CODE
from ringcast.runtime.stores import Claim, MemoryStore
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.borrowing import simulated_lending

KEYS = range(24)

runs: list[tuple[int, str]] = []
"""The number and the node of each job that has reached its end."""


class Tally(DurableActor[list[int]], name="borrowing.Tally"):
    async def add(self, number: int) -> str:
        self.state.append(number)
        return self.context.node_id

    @handler(read_only=True)
    async def read(self) -> list[int]:
        return self.state

    @handler(resumable=True)
    async def add_slowly(self, number: int) -> str:
        await self.context.sleep(1, name="rest")
        return await self.context.step("add", self.add, number)


current: list[Cluster] = []


@job(name="borrowing.work", concurrency=4)
async def work(number: int, seconds: float = 1) -> int:
    await asyncio.sleep(seconds)
    runs.append((number, current[0].here().name))
    return number


class Shelf(DurableActor[int], name="borrowing.Shelf", placement=Labels(gpu="yes")):
    async def add(self) -> int:
        self.state += 1
        return self.state


@job(name="borrowing.shelve", tries=1, placement=Labels(gpu="yes"))
async def shelve() -> int:
    await asyncio.sleep(5)
    return await own_node().ref(Shelf, 0).add()


@pytest.fixture(autouse=True)
def _lending() -> Iterator[None]:
    runs.clear()
    with simulated_lending():
        yield
    current.clear()


async def lab(c: Cluster, workers: int = 2, **of_hub: object) -> ClusterNode:
    """Start a hub with the store, and workers without one. Return the hub."""
    current.append(c)
    hub = await c.add(store=c.sim.store, **of_hub)
    for _ in range(workers):
        await c.add()
    await c.settled()
    return hub


async def add_to_all(number: int, node: Node) -> set[str]:
    return set(await asyncio.gather(*(node.ref(Tally, key).add(number) for key in KEYS)))


async def read_all(node: Node) -> list[list[int]]:
    return await asyncio.gather(*(node.ref(Tally, key).read() for key in KEYS))


async def run_jobs(count: int, node: Node) -> list[int]:
    handles = [await node.enqueue(work, number) for number in range(count)]
    return [await handle.result() for handle in handles]


@simulated(limit=400)
async def test_actors_workflows_jobs_and_queues_run_on_every_member() -> None:
    async def use_queue(node: Node) -> object:
        queue = node.queue("files", str, durable=True)
        await queue.put("tea.wav")
        async with queue.take() as item:
            return item

    async def run_workflows(node: Node) -> set[str]:
        return set(await asyncio.gather(*(node.ref(Tally, key).add_slowly(2) for key in KEYS)))

    async with cluster(0, store=None, hosts=[__name__]) as c:
        await lab(c)
        everybody = {node.id for node in c.nodes}
        assert await c.node(1).run(partial(add_to_all, 1)) == everybody
        assert await c.node(1).run(run_workflows) == everybody
        assert await c.node(2).run(partial(run_jobs, 24)) == list(range(24))
        assert {name for _, name in runs} == {node.name for node in c.nodes}
        assert await c.node(2).run(use_queue) == "tea.wav"
        await c.kill(1)
        await c.settled()
        assert await c.node(2).run(read_all) == [[1, 2]] * len(KEYS)


@pytest.mark.parametrize("fault", ["leave", "kill", "power_off"])
@simulated(limit=400)
async def test_a_call_waits_for_the_machine_that_has_the_store(fault: str) -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c)
        await c.node(1).run(partial(add_to_all, 1))
        await getattr(c, fault)(hub)
        await c.settled()
        newcomer = await c.add()  # Its start does not wait, and it learns that the cluster has had a store.
        await c.settled()
        calls = asyncio.ensure_future(newcomer.run(partial(add_to_all, 2)))
        await asyncio.sleep(10)
        assert not calls.done()
        await c.start(hub)
        assert newcomer.id in await calls
        assert await hub.run(read_all) == [[1, 2]] * len(KEYS)


@simulated(limit=400)
async def test_a_call_that_has_waited_too_long_names_the_machine_and_has_no_effect() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c)
        await c.node(1).run(partial(add_to_all, 1))
        hub_id = hub.id
        await c.power_off(hub)
        await c.settled()
        calls = [c.node(1).ref(Tally, key).add(2) for key in KEYS]
        for error in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(error, StoreError)
            assert f"waiting for node {hub_id}" in str(error)
        await c.start(hub)
        assert await hub.run(read_all) == [[1]] * len(KEYS)


async def require_wait_for(hub_id: str, node: Node) -> None:
    with pytest.raises(StoreError, match=f"waiting for node {hub_id}"):
        await node.ref(Tally, 0).add(2)


@simulated(limit=400)
async def test_workers_that_restart_in_turn_while_the_hub_is_away_still_wait_for_it() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c)
        hub_id = hub.id
        await c.leave(hub)
        for worker in (1, 2):
            await c.leave(worker)
            await c.start(worker)
            await c.settled()
        await c.node(2).run(partial(require_wait_for, hub_id))


@pytest.mark.parametrize("split_brain", ["majority", "continue"])
@simulated(limit=400)
async def test_a_data_dir_remembers_the_hub_through_power_cuts_of_all_machines(split_brain: str) -> None:
    async with cluster(0, store=None, hosts=[__name__], data_dir="/data", split_brain=split_brain) as c:
        hub = await lab(c)
        await c.node(1).run(partial(add_to_all, 1))
        hub_id = hub.id
        await c.power_off(hub)
        for _ in range(3):
            await asyncio.gather(c.power_off(1), c.power_off(2))
            await asyncio.gather(c.start(1), c.start(2))
            await c.settled()
        await c.node(1).run(partial(require_wait_for, hub_id))
        await c.start(hub)
        assert await c.node(1).run(read_all) == [[1]] * len(KEYS)


@pytest.mark.parametrize("workers", [1, 2])
@simulated(limit=400)
async def test_a_job_that_ends_while_all_nodes_leave_does_not_run_again(workers: int) -> None:
    async def enqueue(node: Node) -> None:
        for number in range(4):
            await node.enqueue(work, number, 10)

    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, workers, hosts=[])
        await hub.run(enqueue)
        await asyncio.sleep(2)
        await asyncio.gather(*map(c.leave, c.nodes))
        assert len(runs) == 4
        for node in c.nodes:
            await c.start(node)
        await asyncio.sleep(60)
        assert sorted(number for number, _ in runs) == list(range(4))


@simulated(limit=400)
async def test_a_job_with_one_try_outlasts_a_deployment_that_restarts_the_hub_slowly() -> None:
    async def become_worker(node: Node) -> None:
        node._membership.update(features={CODE: ""})

    async def run_job(node: Node) -> int:
        handle = await node.enqueue(shelve)
        await asyncio.sleep(50)
        return await handle.result()

    async with cluster(0, store=None, hosts=[__name__], labels={"gpu": "yes"}) as c:
        hub = await lab(c, labels={})
        await hub.run(become_worker)
        running = asyncio.ensure_future(c.node(1).run(run_job))
        await asyncio.sleep(2)
        await c.leave(hub)
        await asyncio.sleep(40)
        await c.start(hub)
        assert await running == 1


@simulated(limit=400)
async def test_the_hub_does_not_wait_for_the_jobs_of_workers_that_stay() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, hosts=[])
        await hub.run(lambda node: node.enqueue(work, 0, 10))
        await asyncio.sleep(2)
        await c.leave(hub)
        assert not runs
        await asyncio.sleep(15)
        await c.start(hub)
        await asyncio.sleep(30)
        assert len(runs) == 1


@pytest.mark.parametrize("seconds", [3, 20, pytest.param(120, marks=pytest.mark.slow)])
@simulated(limit=400)
async def test_a_power_cut_of_the_hub_loses_no_job_and_repeats_none(seconds: int) -> None:
    async def enqueue(node: Node) -> None:
        for number in range(60):
            await node.enqueue(work, number)

    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, hosts=[])
        await hub.run(enqueue)
        await asyncio.sleep(4.5)
        await c.power_off(hub)
        assert 0 < len(runs) < 60
        await asyncio.sleep(seconds)
        await c.start(hub)
        await c.until(lambda: len(runs) >= 60, 120, "all jobs")
        await asyncio.sleep(60)
        assert Counter(number for number, _ in runs) == Counter(range(60))


@simulated(limit=400)
async def test_workers_that_start_first_take_up_the_backlog_when_the_hub_comes() -> None:
    async def enqueue(node: Node) -> None:
        for number in range(20):
            await node.enqueue(work, number)

    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, hosts=[])
        await hub.run(enqueue)
        for node in c.nodes:
            await c.power_off(node)
        await asyncio.gather(c.start(1), c.start(2))
        await asyncio.sleep(30)
        await c.start(hub)
        await c.until(lambda: len({number for number, _ in runs}) == 20, 60, "all jobs")


@simulated(limit=400)
async def test_a_worker_leaves_promptly_while_the_hub_is_away() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, 3)
        await c.node(1).run(partial(add_to_all, 1))
        await c.leave(hub)
        calls = asyncio.ensure_future(c.node(1).run(partial(add_to_all, 2)))
        await asyncio.sleep(1)
        began = c.now
        await c.leave(2)
        assert c.now - began < 3
        with pytest.raises(StoreError, match="waiting for node"):
            await calls


@simulated(limit=400)
async def test_without_any_store_the_error_names_the_node_that_lacks_one() -> None:
    async with cluster(0, store=None, hosts=[]) as c:
        caller = await c.add()
        worker = await c.add(hosts=[__name__])
        await c.settled()
        began = c.now
        with pytest.raises(
            ConfigError, match=f"needs a store, and node {worker.id} .* has none.*no member has a store"
        ):
            await caller.run(partial(run_jobs, 1))
        assert c.now - began < 1
        await lab(c, 0)
        assert await caller.run(partial(run_jobs, 1)) == [0]


@simulated(limit=400)
async def test_a_hub_that_returns_with_another_store_is_refused() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c)
        await c.node(1).run(partial(add_to_all, 1))
        await c.leave(hub)
        with pytest.raises(ConfigError, match="stop all nodes first"):
            await c.start(hub, store=MemoryStore())
        await c.start(hub)
        assert await c.node(1).run(read_all) == [[1]] * len(KEYS)


@simulated(limit=400)
async def test_workers_stop_if_the_hub_returns_with_an_older_copy_of_its_store() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, hosts=[])
        await c.node(1).run(partial(add_to_all, 1))
        backup = copy.deepcopy(c.sim.store._rows)
        await c.node(1).run(partial(add_to_all, 2))
        await c.leave(hub)
        c.sim.store._rows = backup
        await c.start(hub)
        calls = [hub.ref(Tally, key).add(3) for key in KEYS]
        for error in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(error, StoreError)
            assert "has come back in an older state" in str(error)
        assert [node.node.ready for node in c.nodes] == [True, False, False]


@pytest.mark.parametrize("evidence", ["it has only loaded", "another has loaded its last write"])
@simulated(limit=400)
async def test_a_worker_that_has_seen_newer_data_than_the_hub_returns_with_stops(evidence: str) -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, 1, hosts=[])
        first, last = c.node(1).ref(Tally, 0), c.node(1).ref(Tally, 1)
        await asyncio.gather(first.add(1), last.add(1))
        backup = copy.deepcopy(c.sim.store._rows)
        await first.add(2)
        await last.add(2)
        if evidence == "it has only loaded":
            await c.leave(1)
            await c.start(1)
            assert await c.node(1).ref(Tally, 0).read() == [1, 2]
        await c.leave(hub)
        c.sim.store._rows = backup
        if evidence == "another has loaded its last write":  # as the hub does, if that key moves to it
            [row] = [id for id in backup if id.endswith('Tally",1]')]
            await c.sim.store.claim(Claim(row, "another", 1, "hub"))
        await c.start(hub)
        with pytest.raises(StoreError, match="has come back in an older state"):
            await c.node(1).ref(Tally, 0).add(3)
        assert not c.node(1).node.ready


@simulated(limit=400)
async def test_writes_whose_answers_are_lost_take_effect_once() -> None:
    async def keep_adding(node: Node) -> None:
        for number in range(40):
            await add_to_all(number, node)

    async with cluster(0, store=None, hosts=[__name__], config=NodeConfig(store_timeout=20)) as c:
        hub = await lab(c, 1, hosts=[])
        await c.degrade_store(delay=0.02, unanswered=0.1)
        adding = asyncio.ensure_future(c.node(1).run(keep_adding))
        while not adding.done():
            await asyncio.sleep(0.3)
            await c.reset(hub, 1)
        await adding
        await c.leave(1)
        await c.start(1)
        assert await hub.run(read_all) == [list(range(40))] * len(KEYS)


@simulated(limit=400)
async def test_a_commit_that_fails_names_the_machine_that_has_the_store() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub = await lab(c, 1, hosts=[])
        tally = c.node(1).ref(Tally, 0)
        await tally.add(1)
        await c.degrade_store(unanswered=1)
        with pytest.raises(StoreError, match=f"on node {hub.id}"):
            await tally.add(2)
        await c.heal_store()

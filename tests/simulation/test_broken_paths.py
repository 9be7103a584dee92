"""While one member cannot connect to another, every key answers through every ready node, and nobody flaps."""

from __future__ import annotations

import asyncio
import itertools
import time
from random import Random
from typing import Any

import pytest

from ringcast import Actor, Labels, Node, NodeConfig, props, using
from ringcast.testing import Cluster, ClusterNode, cluster, run, simulated
from tests.sick_machines import read_only_disk

KEYS = range(24)
RECOVERY = 20.0
CALLER: dict[str, Any] = {"hosts": [], "config": NodeConfig(task_slots=0)}


class Lamp(Actor, name="paths.Lamp"):
    async def touch(self) -> None: ...


def ready(c: Cluster) -> list[ClusterNode]:
    return [node for node in c.running if node.node.ready]


async def assert_every_key_answers(c: Cluster, seconds: float = 1.0) -> None:
    async def ask(node: Node) -> None:
        await asyncio.gather(*(using(node.ref(Lamp, key), timeout=seconds).touch() for key in KEYS))

    assert ready(c)
    for node in ready(c):
        await node.run(ask)


async def assert_view_stays(c: Cluster, seconds: float) -> None:
    before = ready(c)[0].node.view
    await asyncio.sleep(seconds)
    assert ready(c)[0].node.view == before


def is_logged(c: Cluster, text: str, *nodes: ClusterNode) -> bool:
    """Return whether a warning has this text, and names all these nodes."""
    lines = [str(entry) for entry in c.sim.log if entry.level == "warning"]
    return any(text in line and all(node.id in line for node in nodes) for line in lines)


async def begin_join(c: Cluster, **options: Any) -> asyncio.Task[ClusterNode]:
    joining = asyncio.create_task(c.add(**options))
    await asyncio.sleep(0)
    return joining


def test_a_newcomer_that_cannot_reach_a_host_stands_by_until_it_can() -> None:
    async def story() -> None:
        async with cluster(2, split_brain="store") as c:
            before = c.node(0).node.view
            joining = await begin_join(c)
            await c.cut(2, 1)
            new = await joining
            await asyncio.sleep(3)
            assert c.node(0).node.view == before
            assert ready(c) == [c.node(0), c.node(1)]
            assert is_logged(c, "stands by until it reaches", new, c.node(1))
            await assert_every_key_answers(c)
            await c.heal()
            assert await c.settled() < 6
            await assert_every_key_answers(c)

    run(story, keeps_log=True)


def test_a_newcomer_behind_a_firewall_takes_part_without_keys_until_it_is_reached() -> None:
    async def lock(node: Node) -> None:
        async with node.lock("door", timeout=5):
            pass

    async def story() -> None:
        async with cluster(2) as c:
            joining = await begin_join(c)
            for old in ("node-0", "node-1"):
                c.sim.block_dials(old, "node-2")
            new = await joining
            await c.until(lambda: len(ready(c)) == 3, 5, "a lease")
            await assert_every_key_answers(c)
            for node in c.nodes:
                await node.run(lock)
            assert new not in {c.owner(c.node(0).ref(Lamp, key)) for key in KEYS}
            assert is_logged(c, "only the actors that no other member can", *c.nodes)
            await c.heal()
            await asyncio.sleep(6)
            assert new in {c.owner(c.node(0).ref(Lamp, key)) for key in KEYS}
            await assert_every_key_answers(c)

    run(story, keeps_log=True)


@simulated
async def test_callers_behind_firewalls_are_admitted_at_once_and_keep_no_host_out() -> None:
    async with cluster(1) as c:
        began = c.now
        joining = await begin_join(c, **CALLER)
        c.sim.block_dials("node-0", "node-1")
        await joining
        joining = await begin_join(c)
        c.sim.block_dials("node-2", "node-1")
        new = await joining
        assert c.now < began + 6
        await c.until(lambda: len(ready(c)) == 3, 5, "a lease")
        await assert_every_key_answers(c)
        assert new in {c.owner(c.node(0).ref(Lamp, key)) for key in KEYS}


@simulated
async def test_a_newcomer_behind_a_firewall_runs_the_actors_that_only_it_can() -> None:
    async def spawn(node: Node) -> str:
        lamp = await node.spawn(props(Lamp), on=Labels(bench="a"))
        await lamp.touch()
        return (await node.locate(lamp)).id

    async with cluster(1, hosts=[]) as c:
        joining = await begin_join(c, hosts=[__name__], labels={"bench": "a"})
        c.sim.block_dials("node-0", "node-1")
        new = await joining
        await assert_every_key_answers(c, 5)
        await c.add(hosts=[__name__])
        assert await c.node(0).run(spawn) == new.id


@simulated
async def test_a_newcomer_joins_a_founder_that_accepts_no_connections() -> None:
    async with cluster(1) as c:
        joining = await begin_join(c)
        c.sim.block_dials("node-1", "node-0")
        await joining
        await c.until(lambda: len(ready(c)) == 2, 5, "a lease")
        await assert_every_key_answers(c, 5)
        await assert_view_stays(c, 12)


def test_the_younger_end_of_a_path_that_breaks_stands_by_and_returns() -> None:
    async def story() -> None:
        async with cluster(3) as c:
            _, older, younger = c.nodes
            await c.cut(older, younger)
            await asyncio.sleep(RECOVERY)
            assert [node for node in c.nodes if node not in ready(c)] == [younger]
            assert is_logged(c, "is to leave the view", older, younger)
            await assert_every_key_answers(c)
            await assert_view_stays(c, 10)
            await c.heal()
            assert await c.settled() < 6

    run(story, keeps_log=True)


@simulated
async def test_connections_from_before_a_firewall_do_not_let_a_removed_node_back_in() -> None:
    async with cluster(3) as c:
        await asyncio.sleep(5)
        c.sim.block_dials("node-1", "node-2")
        c.sim.block_dials("node-2", "node-1")
        await c.pause(2)
        await c.until(lambda: len(c.node(0).members) == 2, 20, "the removal")
        await c.resume(2)
        await assert_view_stays(c, 8)
        assert ready(c) == [c.node(0), c.node(1)]


def is_heard_by_all(c: Cluster, host: ClusterNode) -> bool:
    def hears(node: ClusterNode) -> bool:
        state = c.sim.lineage_state_of(node.name)
        assert state is not None
        member = state.view.member(host.id)
        now = c.sim.process(node.name).app.boot_time()
        return member is not None and state._tracker.is_heard_within_lease(member, now)

    return all(hears(node) for node in c.nodes if node is not host)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_host_that_is_back_before_the_voters_could_remove_it_keeps_its_place(seed: int) -> None:
    async def story() -> None:
        async with cluster(4, data_dir="/data") as c:
            before = c.node(0).node.view
            with read_only_disk(c, c.node(2)):  # Two votes of four decide nothing.
                await c.partition([1], [])
                await asyncio.sleep(RECOVERY)
                await c.heal()
                await c.until(lambda: is_heard_by_all(c, c.node(1)), 5, "messages from the host")
            await asyncio.sleep(5)
            assert c.node(0).node.view == before

    run(story, seed)


@simulated
async def test_a_cluster_that_has_begun_to_remove_a_member_has_not_settled() -> None:
    def has_begun() -> bool:
        state = c.sim.lineage_state_of("node-0")
        return state is not None and bool(state.voting.voter.frozen)

    async with cluster(3) as c:
        await c.cut(1, 2)
        await c.until(has_begun, RECOVERY, "a ballot")
        await c.heal()
        await c.settled()
        await assert_view_stays(c, 5)


@pytest.mark.slow
@simulated
async def test_one_machine_with_two_broken_paths_goes_even_if_it_is_the_oldest() -> None:
    async with cluster(5) as c:
        oldest, *others = c.nodes
        for other in others[-2:]:
            await c.cut(oldest, other)
        await asyncio.sleep(RECOVERY)
        assert set(ready(c)) == set(others)
        await assert_every_key_answers(c)


@pytest.mark.slow
@simulated
async def test_a_node_whose_loop_is_slow_or_blocked_keeps_its_place() -> None:
    async def compute(node: Node) -> None:
        for seconds in [1.0] * 15 + [25.0]:
            time.sleep(seconds)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with cluster(3) as c:
        before = c.node(0).node.view
        computing = asyncio.create_task(c.node(2).run(compute))
        calls = [asyncio.ensure_future(using(c.node(0).ref(Lamp, key), timeout=90).touch()) for key in KEYS]
        await computing
        await asyncio.gather(*calls)
        assert c.node(0).node.view == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(24), 270536975])
def test_every_key_answers_whichever_path_breaks(seed: int) -> None:
    rng = Random(seed)

    async def story() -> None:
        async with cluster(rng.choice([3, 4, 5]), split_brain=rng.choice(["majority", "store", "continue"])) as c:
            if rng.random() < 0.4:
                await c.add(**CALLER)
                await c.settled()
            if rng.random() < 0.5:
                await assert_every_key_answers(c)  # the runtime's links are up then
            joining = await begin_join(c) if rng.random() < 0.4 else None
            source, target = rng.choice(list(itertools.permutations(c.nodes, 2)))
            is_cut = rng.random() < 0.6
            if is_cut:
                await c.cut(source, target)
            else:
                c.sim.block_dials(source.name, target.name)
                await c.reset(source, target)
            await asyncio.sleep(RECOVERY)
            if joining is not None:
                await joining
            if not is_cut:  # such a path may show only when a call needs it
                await asyncio.gather(*(source.ref(Lamp, key).touch() for key in KEYS), return_exceptions=True)
                await asyncio.sleep(5)
            assert len(ready(c)) >= len(c) - 1
            await assert_every_key_answers(c)
            if not is_cut:
                # One direction works, so an end that those calls have removed joins again after 6 s, with a new view.
                await c.until(lambda: len(ready(c)) == len(c), 3, "the return of the removed end")
            await assert_view_stays(c, 20)
            await c.heal()
            await c.settled()
            await asyncio.sleep(6)
            assert all(member.hosts for member in c.node(0).node.view.members if member.features["role"] == "host")
            await assert_every_key_answers(c)

    run(story, seed)

"""Fencing tokens grow across a restart of all nodes, also without a store, or with one that was restored."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, Node
from ringcast.runtime.shared.locks.lock_rules import LockRules
from ringcast.testing import cluster, simulated


class Reporter(Actor, name="fences.Reporter"):
    async def fence(self) -> int:
        async with self.context.lock("report") as fence:
            return fence


async def test_fences_grow_although_a_lone_node_restarts_at_once() -> None:
    fences: list[int] = []
    for holders in (5, 2, 1):
        async with Node(discovery=[]) as node:
            for _ in range(holders):
                async with node.lock("report") as fence:
                    fences.append(fence)
    assert fences == sorted(set(fences))
    assert fences[-1] < 1 << 63


@simulated
async def test_fences_grow_through_deployments_and_power_cuts() -> None:
    fences: list[int] = []

    async def take() -> None:
        fences.append(await c.ref(Reporter, 1).fence())

    # A durable class of another test would open the default store, whose thread is not simulated.
    async with cluster(3, store=None, hosts=[__name__]) as c:
        await take()
        for node in c.nodes:  # no member is left that has heard of a claim
            await c.leave(node)
            await c.start(node)
        await take()
        await asyncio.gather(*map(c.power_off, c.nodes))
        await asyncio.sleep(30)
        await asyncio.gather(*map(c.start, c.nodes))
        await take()
    assert fences == sorted(set(fences))


@pytest.mark.parametrize("later", [0, 120])
@pytest.mark.parametrize("is_deployed", [False, True])
@pytest.mark.parametrize("is_in_use", [False, True])
@simulated
async def test_fences_grow_when_a_node_that_has_started_alone_joins(
    later: float, *, is_in_use: bool, is_deployed: bool
) -> None:
    names = [f"report {number}" for number in range(8)]  # so that some keep their owner

    async def take(node: Node) -> list[int]:
        fences: list[int] = []
        for name in names:
            async with node.lock(name) as fence:
                fences.append(fence)
        return fences

    async with cluster(3, store=None, hosts=[__name__]) as c:
        stray = c.node(2)
        await c.leave(stray)
        await asyncio.sleep(later)
        await c.partition([stray], c.running)
        await c.start(stray, bootstrap="auto")
        assert len(stray.members) == 1
        apart = await stray.run(take)
        if is_in_use:
            await c.node(0).run(take)
        await c.heal()
        await c.settled(within=120)
        await asyncio.sleep(1)
        for node in reversed(c.nodes if is_deployed else []):  # no member is left that has seen the merge
            await c.leave(node)
            await c.start(node)
        merged = await c.node(0).run(take)
    assert all(after > before for before, after in zip(apart, merged, strict=True))


def test_fences_count_the_views_since_the_founding_and_not_those_before() -> None:
    def claim(founded_at: float, first_view: int, view: int) -> int:
        rules = LockRules(view << 32)
        rules.begin_at(founded_at, first_view)
        return rules.claim

    now = 1_800_000_000
    assert claim(now, 3001, 3001) < claim(now, 3001, 3002) < claim(now + 5, 1, 1)


@pytest.mark.parametrize(("year", "is_used"), [(1970, False), (2027, True), (2085, True), (2100, False)])
def test_a_founding_time_counts_only_if_it_fits(year: int, *, is_used: bool) -> None:
    rules = LockRules(7 << 32)
    rules.begin_at((year - 1970) * 365.25 * 86_400, 1)
    assert (rules.claim > 7) is is_used
    assert rules.claim < 1 << 31

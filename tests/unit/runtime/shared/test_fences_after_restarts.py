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

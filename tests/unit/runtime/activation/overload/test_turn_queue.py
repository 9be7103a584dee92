"""A node with more busy actors than its event loop can serve, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from ringcast import Actor, CallError, DurableActor, MailboxFull, Node, NodeConfig
from ringcast.testing import cluster, simulated

TURN, TIMEOUT = 0.05, 2.0


def compute() -> None:
    cast("Any", asyncio.get_running_loop()).block(TURN)


class Page(Actor, name="crowd.Page"):
    async def render(self) -> None:
        compute()

    async def title(self) -> str:
        return "title"


class Report(DurableActor[int], name="crowd.Report"):
    async def render(self) -> None:
        compute()
        self.state += 1
        await self.context.ref(Page, "shared").title()


async def offer(node: Node, cls: Any, times: float, seconds: float) -> list[tuple[object, float]]:
    """Offer so many times the capacity; return each call's error, and the seconds since its request was due."""
    loop = asyncio.get_running_loop()

    async def request(key: int, due: float) -> tuple[object, float]:
        await asyncio.sleep(due - loop.time())
        try:
            return await node.ref(cls, key).render(), loop.time() - due
        except CallError as error:
            return error, loop.time() - due

    began = loop.time()
    return await asyncio.gather(*(request(n, began + n * TURN / times) for n in range(int(times * seconds / TURN))))


@pytest.mark.parametrize("cls", [Page, Report])
@simulated
async def test_twice_the_capacity_is_refused_early_and_answered_in_time(cls: Any) -> None:
    async with cluster(1, config=NodeConfig(ask_timeout=TIMEOUT)) as c:
        flood = await c.node(0).run(lambda node: offer(node, cls, 2, 15))
        assert sorted(took for _, took in flood)[int(0.99 * len(flood))] <= TIMEOUT
        assert sum(error is None for error, _ in flood) >= 0.9 * 15 / TURN
        refused = sorted(took for error, took in flood if isinstance(error, MailboxFull))
        assert refused[len(refused) // 2] < 0.1 * TIMEOUT
        assert all(error is None for error, _ in await c.node(0).run(lambda node: offer(node, cls, 0.5, 8)))


@pytest.mark.parametrize("cls", [Page, Report])
@simulated
async def test_a_burst_that_fits_into_its_timeout_is_answered(cls: Any) -> None:
    async with cluster(1, config=NodeConfig(ask_timeout=TIMEOUT)) as c:
        for _ in range(3):
            burst = await c.node(0).run(lambda node: offer(node, cls, 1e6, 1.4e-6))
            assert [error for error, _ in burst] == [None] * len(burst)


@pytest.mark.parametrize("other_work", [0.2, 0.5])
@simulated
async def test_other_work_on_the_loop_does_not_starve_the_actors(other_work: float) -> None:
    async def serve_routes() -> None:
        while True:
            cast("Any", asyncio.get_running_loop()).block(other_work)
            await asyncio.sleep(0)

    async def ask_many(node: Node) -> None:
        routes = asyncio.create_task(serve_routes())
        for _ in range(3):
            await asyncio.gather(*(node.ref(Page, key).render() for key in range(60)))
        routes.cancel()

    async with cluster(1, config=NodeConfig(ask_timeout=60 * other_work)) as c:
        await c.node(0).run(ask_many)

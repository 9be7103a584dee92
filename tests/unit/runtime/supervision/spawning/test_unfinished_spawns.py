"""What happens to an unnamed actor whose spawn waits for a save, or is cancelled."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

from ringcast import PERMANENT, TEMPORARY, Actor, DurableActor, Node, props, tell
from ringcast.testing import cluster, simulated

HOSTS = [__name__]

running: set[object] = set()


class Page(Actor):
    def __init__(self) -> None:
        self._links: list[str] = []

    async def on_start(self) -> None:
        running.add(self)

    async def on_stop(self, reason: str) -> None:
        running.discard(self)

    async def add(self, link: str) -> None:
        self._links.append(link)

    async def links(self) -> list[str]:
        return self._links


class Crawl(DurableActor[list[str]]):
    async def fetch(self, is_temporary: bool, pause: float) -> Any:
        self.state.append("fetched")
        page = await self.context.spawn(props(Page), restart=TEMPORARY if is_temporary else PERMANENT)
        await tell(page.add, "/about")
        await asyncio.sleep(pause)
        return page

    async def follow(self, is_for_long: bool) -> Any:
        page = await self.context.spawn(props(Page), restart=TEMPORARY)
        await self.context.watch(page)
        if not is_for_long:
            await self.context.unwatch(page)
        return page

    async def on_terminated(self, ref: Any, reason: str) -> None:
        self.state.append(reason)

    async def events(self) -> list[str]:
        return self.state


@pytest.mark.parametrize("nodes", [1, 2])
@simulated
async def test_a_child_gets_the_tells_of_the_durable_turn_that_spawns_it(nodes: int) -> None:
    async with cluster(nodes) as c:
        for is_temporary in (True, False):
            for pause in (0, 0, 0.1, 0.1):
                page = await c.ref(Crawl, 1).fetch(is_temporary, pause)
                await asyncio.sleep(0.1)
                assert await page.links() == ["/about"]


@simulated
async def test_a_durable_turn_watches_the_child_that_it_spawns() -> None:
    async with cluster(2) as c:
        crawl = c.ref(Crawl, 1)
        pages = [await crawl.follow(is_for_long) for is_for_long in (True, True, False, False)]
        await asyncio.sleep(1)
        assert await crawl.events() == []
        for page in pages:
            await c.node(0).stop(page)
        await asyncio.sleep(1)
        assert await crawl.events() == ["stopped", "stopped"]


@pytest.mark.parametrize("restart", [PERMANENT, TEMPORARY])
@simulated
async def test_an_actor_whose_spawn_is_cancelled_is_stopped(restart: Any) -> None:
    async def spawn_and_cancel(node: Node) -> None:
        for seconds in (0, 0.0001, 0.0003, 0.0006, 0.001, 0.002):
            for _ in range(3):
                spawning = asyncio.create_task(node.spawn(props(Page), restart=restart))
                await asyncio.sleep(seconds)
                spawning.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await node.stop(await spawning)

    running.clear()
    async with cluster(3) as c:
        await c.node(0).run(spawn_and_cancel)
        await asyncio.sleep(2)
        assert not running
        assert not any(node.stats()["register_rows"] for node in c.running)

"""``max_active`` keeps the most recently used actors of a class in memory, and ends no work."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from random import Random
from typing import Any

import pytest

from ringcast import Actor, After, DurableActor, Node, handler, props, tell, using
from ringcast.actors.actor import ClassOptions
from ringcast.testing import cluster, run, simulated
from tests.unit.runtime.http.web_client import scrape

LIMIT = 3


class Page(Actor, max_active=LIMIT, idle_after=None):
    def __init__(self) -> None:
        self._visits = 0

    async def visit(self) -> int:
        self._visits += 1
        return self._visits

    async def descend(self, depth: int) -> int:
        return 1 + await self.context.ref(Page, depth).descend(depth - 1) if depth else 0

    async def take_on(self, work: str) -> None:
        if work == "timer":
            self.context.every(1000, self.visit)
        elif work == "task":
            self._task = asyncio.create_task(asyncio.sleep(1000))
        elif work == "child":
            await self.context.spawn(props(Page))
        else:
            await self.context.keep_running()


class PageWithHooks(Page):
    async def on_start(self) -> None:
        await asyncio.sleep(0.001)

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.05)


class Document(DurableActor[list[str]], name="limit.Document", max_active=LIMIT):
    async def add(self, line: str) -> None:
        self.state.append(line)

    async def lines(self) -> list[str]:
        return self.state

    async def by_reminder(self) -> None:
        await self.context.remind("later", After(5), self.add, "done")

    async def by_send(self) -> None:
        await self.context.send(self.context.me.add, "done")

    async def by_task(self) -> None:
        async def change() -> None:
            await asyncio.sleep(0.1)
            self.state.append("done")

        self._task = asyncio.create_task(change())

    @handler(resumable=True)
    async def by_run(self) -> None:
        await self.context.sleep(20, name="pause")
        await self.context.step("add", self.add, "done")


@pytest.mark.parametrize("seed", range(2))
def test_the_actors_in_memory_are_those_of_a_least_recently_used_cache(seed: int) -> None:
    rng = Random(seed)
    cls = (Page, PageWithHooks)[seed % 2]

    async def main() -> None:
        cache: dict[int, int] = {}
        async with cluster(1) as c:
            for step in range(300):
                key = rng.randrange(6)
                cache[key] = cache.pop(key, 0) + 1
                assert await c.ref(cls, key).visit() == cache[key]
                if len(cache) > LIMIT:
                    del cache[next(iter(cache))]
                if 100 < step < 200:  # many actors end without reaching the limit
                    await c.node(0).stop(c.ref(cls, key))
                    del cache[key]
                await asyncio.sleep(0.01)

    run(main, seed)


@simulated
async def test_a_chain_of_calls_exceeds_the_limit_only_while_it_runs() -> None:
    async with cluster(1) as c:
        assert await c.ref(Page, "top").descend(10) == 10
        await asyncio.sleep(1)
        assert c.node(0).stats()["actors"] == LIMIT


@pytest.mark.parametrize("work", ["timer", "task", "child", "keep_running"])
@simulated
async def test_an_actor_with_work_stays_and_counts(work: str) -> None:
    async with cluster(1) as c:
        page = c.ref(Page, "busy")
        await page.visit()
        await page.take_on(work)
        for key in range(10):
            await c.ref(Page, key).visit()
        assert c.node(0).stats()["actors"] == LIMIT
        assert await page.visit() == 2


@pytest.mark.parametrize("way", ["by_reminder", "by_send", "by_task", "by_run"])
@simulated
async def test_a_durable_actor_loses_nothing(way: str) -> None:
    async with cluster(1) as c:
        documents = [c.ref(Document, key) for key in range(8)]
        for document in documents:
            await using(document, idempotency_key="first").add("once")
            await tell(getattr(document, way))
        await asyncio.sleep(4)
        assert c.node(0).stats()["actors"] <= LIMIT
        await asyncio.sleep(25)
        for document in documents:
            await using(document, idempotency_key="first").add("once")
            assert await document.lines() == ["once", "done"]


@simulated
async def test_a_deactivated_state_is_freed_without_a_garbage_collection() -> None:
    async with cluster(1) as c:
        for key in range(30):
            await c.ref(Document, key).add("x" * 100_000)
        was_enabled = gc.isenabled()
        gc.disable()
        tracemalloc.start()
        try:
            for key in range(30):
                await c.ref(Document, key).lines()
            size, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            if was_enabled:
                gc.enable()
        assert size < 2_000_000


async def test_a_metric_counts_the_deactivations() -> None:
    async with Node(discovery=[], hosts=[__name__], listen="127.0.0.1:0", http="127.0.0.1:0", store="memory:") as node:
        for key in range(10):
            await node.ref(Page, key).visit()
        metrics = await scrape(node.http_address)
        assert metrics.by_node("actor_limit_deactivations_total") == {node.id: 10 - LIMIT}


@pytest.mark.parametrize("keywords", [{"max_active": 0}, {"max_active": True}, {"max_active": 1.5}, {"rebalance": 1}])
def test_a_bad_value_is_refused(keywords: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match=f"{next(iter(keywords))}="):
        type("Bad", (Actor,), {}, **keywords)


@simulated
async def test_a_class_may_use_the_keywords_names_for_itself() -> None:
    class Base(Actor):
        max_active = 0

        def __init_subclass__(cls, max_active: int = 0, rebalance: str = "", **keywords: Any) -> None:
            super().__init_subclass__(**keywords)
            cls.max_active = max_active

    class Portfolio(Base, max_active=1, rebalance="daily"):
        async def rebalance(self) -> int:
            return self.max_active

    async with cluster(1) as c:
        assert [await c.ref(Portfolio, key).rebalance() for key in range(3)] == [1, 1, 1]
        assert c.node(0).stats()["actors"] == 3


def test_options_that_an_earlier_release_has_pickled_get_the_defaults() -> None:
    state: Any = ClassOptions(mailbox=5).__getstate__()
    options: Any = object.__new__(ClassOptions)
    options.__setstate__(state[:7])
    assert options == ClassOptions(mailbox=5)

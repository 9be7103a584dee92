"""Polls do not keep paging through failed runs, and miss no other work because of that."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import After, DurableActor, Node, handler, job, start, testing
from ringcast.runtime.durable import poll
from ringcast.runtime.durable.rows.row_items import AT_ONCE, ONLY_FAILED
from ringcast.runtime.stores import MemoryStore
from tests.unit.runtime.durable.retention.test_idle_day import count_requests

PAGE = 4
FAILED = 10 * PAGE
UNTIL_POLLS_SKIP = (poll.POLLS_AFTER_VIEW_CHANGE + 2) * poll.POLL_INTERVAL

woken: list[str] = []


@job(name="polls.decline", tries=1)
async def decline() -> None:
    raise ValueError("declined")


class Order(DurableActor[None], name="polls.Order", idle_after=1):
    @handler(resumable=True)
    async def fail(self) -> None:
        await self.context.step("work", asyncio.sleep, 1)
        raise ValueError("declined")

    @handler(resumable=True)
    async def sleep(self) -> None:
        await self.context.sleep(40, name="pause")
        await self.context.step("wake", self.wake)

    async def remind(self) -> None:
        await self.context.remind("wake", After(40), self.wake)

    async def wake(self) -> None:
        woken.append(str(self.context.key))


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(poll, "PAGE", PAGE)
    woken.clear()


async def fail_many(node: Node) -> None:
    for key in range(FAILED // 2):
        await node.enqueue(decline)
        await start(node.ref(Order, f"failed {key}").fail)
    await asyncio.sleep(UNTIL_POLLS_SKIP)


@testing.simulated
async def test_most_polls_read_one_page_of_failed_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    counts = count_requests(monkeypatch)
    async with testing.cluster(1, store=MemoryStore(), hosts=[__name__]) as c:
        await c.node(0).run(fail_many)
        counts.clear()
        polls = poll.POLLS_PER_READ_OF_FAILED
        await asyncio.sleep(polls * poll.POLL_INTERVAL)
        assert 2 * polls < counts["due"] <= 2 * polls + FAILED / PAGE


@testing.simulated
async def test_work_beside_and_behind_failed_runs_is_on_time() -> None:
    async with testing.cluster(1, hosts=[__name__]) as c:
        await c.node(0).run(fail_many)
        await c.ref(Order, "failed 8").remind()
        await start(c.ref(Order, "failed 9").sleep)
        await c.ref(Order, "healthy").remind()
        await asyncio.sleep(41)
        assert sorted(woken) == ["failed 8", "failed 9", "healthy"]


@testing.simulated
async def test_a_new_owner_lists_all_failed_runs() -> None:
    async with testing.cluster(3, hosts=[__name__]) as c:
        await c.node(0).run(fail_many)
        await c.kill(2)
        await asyncio.sleep(40)
        assert sum(node.stats()["messages_put_aside"] for node in c.running) == FAILED


@testing.simulated
async def test_a_retry_makes_the_row_due_at_once() -> None:
    store = MemoryStore()

    async def retry(node: Node) -> None:
        [failed] = node._parts.durable.runs.failed.values()
        await failed.retry_or_drop(None, is_retry=True)

    async def due_times() -> list[float]:
        return [due for due, _ in await store.due(10.0, None, 10)]

    async with testing.cluster(1, store=store, hosts=[__name__]) as c:
        await start(c.ref(Order, "a").fail)
        await asyncio.sleep(10)
        assert await due_times() == [ONLY_FAILED]
        await c.node(0).run(retry)
        assert await due_times() == [AT_ONCE]
        await asyncio.sleep(10)
        assert await due_times() == [ONLY_FAILED]

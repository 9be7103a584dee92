"""The requests of an idle node may grow with the pages of what is stored, but not with its rows."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ringcast import After, DurableActor, Node, NodeConfig, handler, job, start, testing, using
from ringcast.runtime.durable import poll
from ringcast.runtime.stores import MemoryStore

HOUR = 3600.0
YEAR = 365 * 24 * HOUR

FIXED_REQUESTS = 30
"""The allowance for an hour of the test, whatever is stored. Most of it is the job queue checking a few tickets."""

ROWS_PER_REQUEST = 100

REQUESTS = (
    *("claim", "write", "reply", "due", "prune", "items", "find_items", "small_ranges", "read_rows", "heads"),
    *("entries", "count_entries", "remove_rows", "remove_items", "leftovers"),
)


class Account(DurableActor[int], name="day.Account", idle_after=1, expire_after=YEAR):
    async def add(self) -> None:
        self.state += 1

    async def look(self) -> int:
        return self.state

    async def remind(self) -> None:
        await self.context.remind("renewal", After(YEAR), self.add)

    async def decline(self) -> None:
        self.state += 1
        await self.context.save()
        raise ValueError("declined")


class Order(DurableActor[None], name="day.Order", idle_after=1):
    @handler(resumable=True)
    async def wait(self) -> None:
        await self.context.sleep(YEAR, name="warranty")

    @handler(resumable=True)
    async def fail(self) -> None:
        # The account keeps its receipt of this step for as long as the run can be retried.
        await self.context.step("charge", self.context.ref(Account, self.context.key).decline, once=True)


@job(name="day.export", concurrency=1)
async def export() -> None:
    await asyncio.Event().wait()  # The first job keeps the slot, so all others stay queued.


KINDS: dict[str, Callable[[Node, str], Awaitable[object]]] = {
    "idle actor": lambda node, key: node.ref(Account, key).add(),
    "stored reply": lambda node, key: using(node.ref(Account, key), idempotency_key="once").look(),
    "distant reminder": lambda node, key: node.ref(Account, key).remind(),
    "waiting run": lambda node, key: start(node.ref(Order, key).wait),
    "failed run": lambda node, key: start(node.ref(Order, key).fail),
    "queued job": lambda node, key: node.enqueue(export),
}


def count_requests(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the calls of each method of the memory store from now on."""
    counts = Counter[str]()

    def count(name: str) -> None:
        method = getattr(MemoryStore, name)

        def counted(*args: Any, **options: Any) -> Any:
            counts[name] += 1
            return method(*args, **options)

        monkeypatch.setattr(MemoryStore, name, counted)

    for name in REQUESTS:
        count(name)
    return counts


async def fill(node: Node, numbers: range) -> None:
    for kind, create in KINDS.items():
        for first in range(0, len(numbers), 100):
            await asyncio.gather(*(create(node, f"{kind} {number}") for number in numbers[first : first + 100]))
            await asyncio.sleep(0.01)


# The larger size fills several pages of the store's walks, and more than one of a listing.
@pytest.mark.parametrize("size", [40, pytest.param(3000, marks=pytest.mark.slow)])
@testing.simulated
async def test_an_idle_day_costs_requests_by_pages(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each hour is skipped but for ten seconds, which have the hourly pass and two of the 720 polls.

    `test_polls_with_failed_runs` counts the requests of the polls in between.
    """
    store = MemoryStore()
    counts = count_requests(monkeypatch)

    async def check_runs(node: Node) -> None:
        for status in ("waiting", "failed"):
            assert len([run async for run in node.runs(Order, status=status)]) == size

    async with testing.cluster(1, store=store, hosts=[__name__], config=NodeConfig(task_slots=0)) as c:
        await c.node(0).run(lambda node: fill(node, range(size)))
        await asyncio.sleep(poll.FIRST_PRUNE[1] + 30)
        await c.node(0).run(check_runs)

        counts.clear()
        for _ in range(24):
            await c.skip(HOUR)
            await c.node(0).run(lambda node: node._parts.durable._poll._prune(store))
            await asyncio.sleep(10)
        print(f"requests with {size} of each kind: {dict(counts)}")

        assert counts["leftovers"] >= 24
        assert not counts.keys() & {"claim", "write", "remove_rows", "remove_items"}
        assert counts.total() / 24 <= FIXED_REQUESTS + len(KINDS) * size / ROWS_PER_REQUEST

"""What handlers, crashes, leaving nodes and other releases' code may and may not do to a queue's items."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Node, NodeConfig, NodeStopped
from ringcast.runtime.shared.items import PAGE, MemoryItems
from ringcast.runtime.shared.queues.ledger import Request
from ringcast.runtime.shared.queues.queue_ledger import QueueLedger
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node
from tests.unit.runtime.shared.queues.test_queues import Mail, taken


@dataclass
class Sms:
    to: str


@dataclass
class Letter:
    street: str


async def serve_for(seconds: float, queue: Any, handle: Any, at_once: int = 1) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(queue.serve(handle, at_once=at_once), seconds)


@on_one_node
async def test_nothing_that_a_handler_does_to_its_task_ends_serve(node: Node) -> None:
    pages, done = node.queue("pages", str, tries=2), list[str]()

    async def fail() -> None:
        raise ValueError("no such page")

    async def handle(page: str) -> None:
        task = asyncio.current_task()
        assert task is not None
        if page == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        elif page == "cancel":
            task.cancel()
            await asyncio.sleep(1)
        elif page == "swallow":
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(1)
        done.append(page)

    for page in ("group", "cancel", "swallow", "plain"):
        await pages.put(page)
    await serve_for(3, pages, handle)
    assert done == ["swallow", "plain"]
    assert {one.item: one.tries async for one in pages.failed()} == {"group": 2, "cancel": 2}


@on_one_node
async def test_a_put_with_room_passes_those_without(node: Node) -> None:
    small, large, free = (node.queue("pages", int, max_waiting=most) for most in (1, 3, None))
    blocked = [asyncio.create_task(small.put(number)) for number in range(600)]
    await asyncio.sleep(1)
    wider = [asyncio.create_task(large.put(number)) for number in (-1, -2, -3)]
    await asyncio.wait_for(asyncio.create_task(free.put(-4)), 0.5)  # a task, so that it starts after the others
    assert [sum(put.done() for put in puts) for puts in (blocked, wider)] == [1, 2]
    seen: list[int] = []
    await serve_for(60, free, seen.append)
    assert seen == [0, -1, -2, -4, -3, *range(1, 600)]


@on_one_node
async def test_an_item_of_a_newer_schema_waits_for_newer_code(node: Node) -> None:
    old, new, seen = node.queue("mails", Mail, tries=1), node.queue("mails", Letter, schema=2), list[Mail]()
    await new.put(Letter("high street"))
    await old.put(Mail("ann"))
    await serve_for(30, old, seen.append)
    assert (seen, [one async for one in old.failed()]) == ([Mail("ann")], [])
    async with new.take() as letter:
        assert (letter, new.try_number) == (Letter("high street"), 1)


@on_one_node
async def test_stored_records_load_under_a_union(node: Node) -> None:
    await node.queue("notes", Mail).put(Mail("ann"))
    await node.queue("notes", Sms).put(Sms("bob"))
    wide = node.queue("notes", Sms | Letter | Mail)
    assert [await taken(wide), await taken(wide)] == [Mail("ann"), Sms("bob")]
    await node.topic("notes", Sms, keep=60).publish(Sms("bob"))
    async with node.topic("notes", Mail | Sms, keep=60).subscribe(cursor="a") as inbox:
        assert await anext(inbox) == Sms("bob")


@pytest.mark.parametrize("tries", [1, 2, 5])
@pytest.mark.parametrize("poison", [0, 5])
async def test_only_the_item_that_kills_its_node_is_put_aside(tries: int, poison: int) -> None:
    items, done = MemoryItems(), Counter[int]()
    puts = [(n + 1, [bytes([n]), 0.0, None, None]) for n in range(20)]
    for run in range(10):
        ledger, sender, results = QueueLedger(items), f"worker {run}", list[Any]()
        await ledger.load()
        for number in range(1, 30):
            await ledger.advance(1000.0 + run, {sender})
            request = Request(number, False, puts, results, [key for key, _ in results], [(tries, 8)])
            response, puts = await ledger.exchange(sender, request), []
            await ledger.commit()
            assert response is not None
            held = {grant.key: grant.values[0][0] for _, grant in response.grants}
            assert len(held) == 8 or response.wait > 0, "a node that may take nothing more is not told to ask again"
            if poison in held.values():
                break
            done.update(held.values())
            results = list[Any]((key, None) for key in held)
    assert done == Counter(number for number in range(20) if number != poison)
    [(_, failed_tries, value, error)], _ = await QueueLedger(items).command("failed", "")
    assert (value[0], failed_tries, error) == (poison, tries, "node worker was lost while it held this")


async def test_an_emptied_queue_reads_whole_pages_again() -> None:
    items = MemoryItems()
    ledger = QueueLedger(items)
    await ledger.add([bytes(6 << 20), 0.0, None, None])
    await ledger.commit()
    assert items.page_size == 2
    await ledger.operations["clear"]("waiting", None)
    await ledger.commit()
    assert items.page_size == PAGE


@simulated
async def test_a_clean_leave_finishes_blocks_or_gives_their_items_back_uncounted() -> None:
    done: list[int] = []

    async def work(node: Node) -> None:
        with contextlib.suppress(NodeStopped):
            while True:
                async with node.queue("jobs", int, tries=1).take() as seconds:
                    if seconds == 1000:
                        _ = [event async for event in node.events()]  # until the node has left
                    else:
                        await asyncio.sleep(seconds)
                        done.append(seconds)

    async def start(node: Node) -> list[asyncio.Task[None]]:
        for seconds in (2, 1000, 1):
            await node.queue("jobs", int).put(seconds)
        return [asyncio.create_task(work(node)) for _ in range(2)]

    async def rest(node: Node) -> list[tuple[int, int]]:
        jobs, found = node.queue("jobs", int), list[tuple[int, int]]()
        while await jobs.waiting():
            async with jobs.take() as seconds:
                found.append((seconds, jobs.try_number))
        return found

    async with cluster(1, hosts=[], config=NodeConfig(drain_timeout=5)) as c:
        await c.node(0).run(start)
        await asyncio.sleep(0.5)
        await c.leave(0)
        await c.start(0)
        assert (done, await c.node(0).run(rest)) == ([2], [(1000, 1), (1, 1)])


@simulated
async def test_an_item_that_kills_its_node_spares_the_items_of_other_queues() -> None:
    done: list[str] = []
    killed = asyncio.Event()

    async def handle(item: str) -> None:
        await asyncio.sleep(0.5 if item == "poison" else 2)
        if item == "poison":
            killed.set()
            await asyncio.Event().wait()
        done.append(item)

    async def serve(node: Node) -> list[asyncio.Task[None]]:
        return [asyncio.create_task(node.queue(name, str).serve(handle)) for name in ("poison", "healthy")]

    async def failed(node: Node) -> list[str]:
        return [one.item for name in ("poison", "healthy") async for one in node.queue(name, str).failed()]

    async with cluster(1, hosts=[]) as c:
        await c.node(0).run(lambda node: node.queue("poison", str).put("poison"))
        await c.node(0).run(lambda node: node.queue("healthy", str).put("healthy"))
        for _ in range(5):
            await c.node(0).run(serve)
            await killed.wait()
            killed.clear()
            await c.kill(0)
            await c.start(0)
        await c.node(0).run(serve)
        await asyncio.sleep(10)
        assert (done, await c.node(0).run(failed)) == (["healthy"], ["poison"])

"""Cancelling, clearing and deleting a queue's items, and the counts that reports show of them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Backoff, Node
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node
from tests.unit.runtime.shared.queues.test_queue_failures import serve_for
from tests.unit.runtime.shared.queues.test_queues import taken
from tests.unit.runtime.shared.topics.test_cursors import Books


async def fail_once(queue: Any) -> None:
    with pytest.raises(ValueError, match="refused"):
        async with queue.take():
            raise ValueError("refused")


@on_one_node
async def test_a_waiting_item_is_cancelled_by_its_id(node: Node) -> None:
    for durable in (True, False):
        mails = node.queue("mails", str, durable=durable, tries=2, backoff=Backoff(first=1))
        await mails.put("late", id="a", delay=1000)
        assert [await mails.cancel("b"), await mails.cancel("a"), await mails.cancel("a")] == [False, True, False]
        await mails.put("again", id="a")
        async with mails.take() as mail:
            assert (mail, await mails.cancel("a")) == ("again", False)
        await mails.put("fails", id=("b", 1))
        await fail_once(mails)
        assert await mails.cancel(("b", 1)), "it waits for its next try"
        await mails.put("retried", id=7)
        await fail_once(mails)
        await fail_once(mails)
        assert not await mails.cancel(7)
        assert [await mails.retry(one) async for one in mails.failed()] == [True]
        assert (await mails.cancel(7), await mails.waiting()) == (True, 0)


@on_one_node
async def test_clear_deletes_what_waits_and_delete_everything(node: Node) -> None:
    numbers = node.queue("numbers", int, tries=1)
    await asyncio.gather(*(numbers.put(number, id=number, delay=60 * (number > 500)) for number in range(700)))
    await fail_once(numbers)
    with pytest.raises(asyncio.CancelledError):  # noqa: PT012
        async with numbers.take():
            assert await numbers.clear() == 698
            raise asyncio.CancelledError
    await numbers.put(5, id=5)
    assert (await numbers.waiting(), [one.item async for one in numbers.failed()]) == (1, [0])
    with pytest.raises(ValueError, match="too late"):  # noqa: PT012
        async with numbers.take():
            await numbers.delete()
            assert node._shared.snapshot()["queues"] == []
            raise ValueError("too late")
    stored = await node._shared.store.item_store().items('["ringcast:Queue","numbers"]', None, 99)
    assert [key[0] for key, _ in stored] == ["z"], "only this node's account is left"
    await numbers.put(5, id=5)
    assert await taken(numbers) == 5


@on_one_node
async def test_a_handler_reads_the_number_of_its_try(node: Node) -> None:
    mails, others, seen = node.queue("mails", str, tries=3), node.queue("others", int), list[tuple[str, int, int]]()

    async def handle(mail: str) -> None:
        await others.put(1)
        async with others.take():
            seen.append((mail, node.queue("mails").try_number, others.try_number))
        assert others.try_number == 0
        if mail == "bad":
            raise ValueError(mail)

    await asyncio.gather(mails.put("bad"), mails.put("good"))
    await serve_for(3, mails, handle, at_once=2)
    assert sorted(seen) == [("bad", 1, 1), ("bad", 2, 1), ("bad", 3, 1), ("good", 1, 1)]


@simulated
async def test_stored_items_are_reported_once_while_no_owner_is_active() -> None:
    async def fill(node: Node) -> None:
        for name in "abcdef":
            queue = node.queue(name, int, tries=1)
            await asyncio.gather(*map(queue.put, range(3)))
            await fail_once(queue)
        await node.queue("f").delete()

    async with cluster(2, hosts=[Books.__module__]) as c:

        async def reported() -> list[tuple[str, int, int]]:
            await asyncio.sleep(3)
            rows = [row for one in c.running for row in one.node._shared.snapshot().get("queues", ())]
            return sorted((row["name"], row["waiting"], row["failed"]) for row in rows)

        await c.node(0).run(fill)
        expected = [(name, 2, 1) for name in "abcde"]
        assert await reported() == expected
        await c.kill(0)
        await c.settled()
        assert await reported() == expected
        await c.start(0)
        await c.settled()
        assert await reported() == expected
        assert c.node(0).node.stats()["state_claims"] == 0, "reading the counts fences nobody"

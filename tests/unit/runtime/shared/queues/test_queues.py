"""Queues as an application uses them. Random faults are in tests/simulation/data_stories.py."""

from __future__ import annotations

import asyncio
import pickle
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest

from ringcast import MAYBE_EXECUTED, NOT_SENT, CodecError, ConfigError, Node, NodeConfig, NodeStopped, Queue, StoreError
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import now, on_one_node
from tests.unit.runtime.troubles import Trouble, TroubledStore


@dataclass
class Mail:
    to: str


async def taken[T](queue: Queue[T]) -> T:
    async with queue.take() as item:
        return item


@on_one_node
async def test_items_come_oldest_first_with_delays_and_ids(node: Node) -> None:
    for durable in (True, False):
        mails, began = node.queue("mails", Mail, durable=durable), now()
        await mails.put(Mail("late"), delay=7)
        await asyncio.gather(mails.put(Mail("ann"), id=1), mails.put(Mail("twice"), id=1), mails.put(Mail("bob")))
        assert await mails.waiting() == 3
        assert [(await taken(mails)).to for _ in range(3)] == ["ann", "bob", "late"]
        assert 7 <= now() - began < 7.1
        await mails.put(Mail("thrice"), id=1)
        assert await mails.waiting() == 0


@on_one_node
async def test_a_long_queue_is_served_in_order_with_few_writes(node: Node) -> None:
    numbers, seen = node.queue("numbers", int), list[int]()
    await asyncio.gather(*map(numbers.put, range(700)))

    async def handle(number: int) -> None:
        seen.append(number)
        await asyncio.sleep(1)

    serving = asyncio.create_task(numbers.serve(handle, at_once=300))
    await asyncio.sleep(0.5)
    [row] = node._shared.snapshot()["queues"]
    assert (row["waiting"], row["taken"], sorted(seen)) == (400, 300, list(range(300)))
    await asyncio.sleep(2)
    serving.cancel()
    await asyncio.wait([serving])
    assert sorted(seen) == list(range(700))
    assert await numbers.waiting() == 100, "cancelled calls give their items back"
    assert node.stats()["state_saves"] < 50


@on_one_node
async def test_failing_items_back_off_and_are_put_aside(node: Node) -> None:
    mails, times = node.queue("mails", Mail, tries=3), list[float]()
    await mails.put(Mail("ann"))
    await node.queue("mails").put({"unknown": 1})

    def refuse(mail: Mail) -> None:
        times.append(now())
        raise ValueError(mail.to)

    with pytest.raises(ValueError, match="ann"):
        async with mails.take() as mail:
            refuse(mail)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(mails.serve(refuse), 3)
    assert 0.07 < times[1] - times[0] < times[2] - times[1]
    other, ann = sorted([one async for one in mails.failed()], key=lambda one: one.error)
    assert (ann.item, ann.error, ann.tries, len(times)) == (Mail("ann"), "ValueError: ann", 3, 3)
    assert cast("object", other.item) == {"unknown": 1}
    assert [await mails.drop(other.id), await mails.retry(ann), await mails.retry(ann)] == [True, True, False]
    assert await taken(mails) == Mail("ann")
    assert [one async for one in mails.failed()] == []


@on_one_node
async def test_a_full_queue_makes_put_wait_without_a_time_limit(node: Node) -> None:
    numbers = node.queue("numbers", int, max_waiting=2)
    puts = [asyncio.create_task(numbers.put(number)) for number in range(5)]
    await asyncio.sleep(40)
    assert [put.done() for put in puts] == [True, True, False, False, False]
    puts.pop(2).cancel()
    began = now()
    assert [await taken(numbers) for _ in range(4)] == [0, 1, 3, 4]
    await asyncio.gather(*puts)
    assert now() - began < 1


@simulated
async def test_only_the_loss_of_its_taker_frees_an_item() -> None:
    async with cluster(4, hosts=[]) as c:
        await c.node(0).run(lambda node: node.queue("jobs").put("job"))
        owner = next(one for one in c.running if one.node._shared.snapshot().get("queues"))
        holder, other, _ = (one for one in c.running if one is not owner)
        block = holder.node.queue("jobs").take()
        await holder.run(lambda _: block.__aenter__())
        second = other.node.queue("jobs").take()
        waiting = asyncio.create_task(other.run(lambda _: second.__aenter__()))
        await c.kill(owner)
        await asyncio.sleep(12)
        assert not waiting.done()
        await c.pause(holder)
        assert await waiting == "job"
        await c.resume(holder)
        await holder.run(lambda _: block.__aexit__(None, None, None))
        await other.run(lambda _: second.__aexit__(ValueError, ValueError(), None))
        await c.settled()
        assert await holder.run(lambda node: taken(node.queue("jobs"))) == "job", "the late result changed nothing"


async def test_a_leaving_node_finishes_what_it_serves_and_the_rest_stays(tmp_path: Path) -> None:
    store, began = f"sqlite:///{tmp_path}/state.db", asyncio.Event()

    async def handle(number: int) -> None:
        began.set()
        while not node._host.is_leaving:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async with Node(discovery=[], hosts=[], store=store) as node:
        numbers = node.queue("numbers", int)
        await asyncio.gather(numbers.put(1), numbers.put(2))
        serving = asyncio.create_task(numbers.serve(handle))
        waiting = asyncio.create_task(taken(node.queue("empty")))
        await began.wait()
    await serving
    with pytest.raises(NodeStopped):
        await waiting
    with pytest.raises(NodeStopped):
        await numbers.put(3)
    async with node.lifespan(None):
        assert [await numbers.waiting(), await taken(numbers)] == [1, 2]


@simulated
async def test_a_failed_put_says_whether_it_may_have_been_stored() -> None:
    store = TroubledStore()

    async def use(node: Node) -> None:
        numbers = node.queue("numbers", int)
        store.troubles = [Trouble.REFUSED, Trouble.UNANSWERED]
        await numbers.put(1)
        for trouble, certainty in ((Trouble.REFUSED, NOT_SENT), (Trouble.LOST, MAYBE_EXECUTED)):
            store.troubles = [trouble] * 10_000
            with pytest.raises((StoreError, TimeoutError), match="queue 'numbers'") as caught:
                await numbers.put(2)
            assert cast("StoreError", caught.value).certainty is certainty
        store.troubles = []
        assert await taken(numbers) == 1

    async with cluster(1, hosts=[], store=store, config=NodeConfig(ask_timeout=3)) as c:
        await c.node(0).run(use)


async def test_an_applications_own_store_without_items_is_refused_clearly() -> None:
    class Older:
        def __getattr__(self, name: str, inner: MemoryStore = MemoryStore()) -> Any:  # noqa: B008
            return getattr(inner if "items" not in name else None, name)

    async with Node(discovery=[], hosts=[], store=cast("Any", Older())) as node:
        for use in (node.queue("q").put(1), node.queue("q").serve(print), node.dict("d").set(1, 1)):
            with pytest.raises(ConfigError, match="cannot hold queues, dicts"):
                await use


@on_one_node
async def test_mistakes_are_refused_before_anything_is_sent(node: Node) -> None:
    wrong: list[Any] = [{"tries": 0}, {"durable": "no"}, {"backoff": 1}, {"max_waiting": 0}, {"migrate": 1}, {"tri": 1}]
    for options in wrong:
        with pytest.raises((ValueError, TypeError), match=next(iter(options))):
            node.queue("mails", Mail, **options)
    mails: Any = node.queue("mails", Mail)
    for use, error in (
        (mails.put("ann"), TypeError),
        (mails.put(Mail("ann"), delay=float("nan")), ValueError),
        (mails.put(Mail("ann"), id=1.5), TypeError),
        (mails.put(Mail("x" * (9 << 20))), StoreError),
        (node.queue("any").put(lambda: 1), CodecError),
        (mails.serve(None), TypeError),
        (mails.retry(3), TypeError),
    ):
        with pytest.raises(error):
            await use
    with pytest.raises(TypeError, match="send its name"):
        pickle.dumps(mails)
    assert node.stats()["state_claims"] == 0

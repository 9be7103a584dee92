"""Rows and receipts are removed while nodes pause, and while every write and every delivery may come again, late.

No former owner's write may commit, and no message may take effect twice. A bug in either rule must be caught.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import sys
from collections import Counter
from typing import Any

import pytest

from ringcast import DurableActor, NodeConfig, handler, testing
from ringcast.errors import RingcastError, StoreError
from ringcast.runtime.durable import retention as ends
from ringcast.runtime.durable.outbox.receiver import BatchReceiver
from ringcast.runtime.durable.outbox.relay import OutboxRelay
from ringcast.runtime.simulation.checks.store import SimulatedStore
from ringcast.runtime.stores import MemoryStore, Write, memory

pytestmark = pytest.mark.slow

KEYS, ROUNDS = 3, 8


class Book(DurableActor[list[str]], name="collection.Book", idle_after=2):
    async def note(self, what: str) -> None:
        self.state.append(what)

    @handler(shares_commit=True)
    async def note_shared(self, what: str) -> None:
        self.state.append(what)

    async def notes(self) -> list[str]:
        return self.state


class Order(DurableActor[int], name="collection.Order", idle_after=1):
    async def place(self, what: str) -> int:
        self.state += 1
        await self.context.send(self.context.ref(Book, 0).note, what)
        await self.context.send(self.context.ref(Book, 1).note_shared, what)
        await self.context.save()
        await self.context.delete_state()
        return self.context.epoch

    async def hand_in(self) -> None:
        await self.context.send(self.context.ref(Book, 0).note, "tea")


def faults_found(seed: int, patch: pytest.MonkeyPatch) -> set[str]:
    """Run a story, and return the kinds of what went wrong in it."""
    rng, writes, deliveries = random.Random(seed), list[Write](), list[tuple[Any, ...]]()
    answer, write = BatchReceiver.run_batch, SimulatedStore._write

    async def noted_answer(self: BatchReceiver, *request: Any) -> list[Any]:
        deliveries.append(request)
        return await answer(self, *request)

    async def noted_write(self: SimulatedStore, one: Write) -> Any:
        if one.id.startswith('["collection.'):
            writes.append(one)
        return await write(self, one)

    patch.setattr(BatchReceiver, "run_batch", noted_answer)
    patch.setattr(SimulatedStore, "_write", noted_write)

    async def repeat(c: testing.Cluster) -> None:
        for request in rng.sample(deliveries, min(len(deliveries), 6)):
            for node in c.running:
                with contextlib.suppress(RingcastError):
                    await node.run(lambda node: answer(node._parts.durable.relay.receiver, *request))  # noqa: B023

    async def main() -> set[str]:
        placed, epochs = list[str](), dict[int, list[int]]()
        async with testing.cluster(3, config=NodeConfig(ask_timeout=2, task_slots=0)) as c:
            await c.degrade_store(delay=0.01, refuses=0.02, unanswered=0.1)
            for number in range(ROUNDS):
                for key in range(KEYS):
                    with contextlib.suppress(RingcastError):
                        epochs.setdefault(key, []).append(await c.ref(Order, key).place(f"{number} {key}"))
                        placed.append(f"{number} {key}")
                    for late in list(writes):
                        await write(c.sim.store, late)
                if paused := c.running[rng.randrange(3)] if number % 2 and len(c.running) == 3 else None:
                    await c.pause(paused)
                await asyncio.sleep(rng.choice([0.1, 6, 15]))
                await repeat(c)
                if paused:
                    await c.resume(paused)
                    await c.settled()
            await c.heal_store()
            await asyncio.sleep(20)
            await repeat(c)
            notes = [Counter(await c.ref(Book, key).notes()) for key in (0, 1)]
            found = {
                "too little has happened": len(placed) <= ROUNDS or c.sim.store.rows.removals <= KEYS,
                "twice": any(count > 1 for book in notes for count in book.values()),
                "lost": any(what not in book for book in notes for what in placed),
                "former owner": any("goes from" not in text for text in c.sim.store.rows.objections),
                "version falls": bool(c.sim.store.rows.objections) or any(e != sorted(e) for e in epochs.values()),
            }
        return {kind for kind, is_found in found.items() if is_found}

    return testing.run(main, seed, limit=1e4)


@pytest.mark.parametrize("seed", range(4))
def test_nothing_goes_wrong(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    assert faults_found(seed, monkeypatch) == set()


def test_a_row_that_starts_at_the_bottom_again_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    def forgetful(self: MemoryStore) -> Any:
        return memory._Row()

    monkeypatch.setattr(MemoryStore, "_new_row", forgetful)
    assert "former owner" in faults_found(1, monkeypatch)


def test_a_target_that_trusts_a_missing_receipt_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    async def trusting(self: OutboxRelay, delivery: object) -> bool:
        return True

    monkeypatch.setattr(OutboxRelay, "is_in_outbox", trusting)
    assert "twice" in faults_found(1, monkeypatch)


def test_an_erasure_that_waits_is_replayed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first erasure of a process imports its module, which must not keep the real clock."""
    monkeypatch.delitem(sys.modules, f"{ends.__name__}.erasure", raising=False)
    monkeypatch.delattr(ends, "erasure", raising=False)
    finders = list(sys.meta_path)

    async def main() -> float:
        async with testing.cluster(2, config=NodeConfig(ask_timeout=4, task_slots=0)) as c:
            book = c.ref(Book, 0)
            order = next(one for key in range(99) if c.owner(one := c.ref(Order, key)) is not c.owner(book))
            await order.hand_in()
            await c.cut_store(c.owner(order))
            await asyncio.sleep(1)
            began = c.now
            with pytest.raises(StoreError, match=r"Book\[0\] .* its key and replies stay .* erase it again"):
                await c.erase(book)
            took = c.now - began
            await c.heal_store()
            return took

    assert testing.run(main, 1) == testing.run(main, 1) < 4.1
    assert sys.meta_path == finders


@pytest.mark.parametrize("fault", ["slow", "cut"])
def test_an_erasure_that_is_cut_short_says_what_is_left(fault: str) -> None:
    async def main() -> None:
        async with testing.cluster(2, config=NodeConfig(ask_timeout=2, task_slots=0)) as c:
            await (book := c.ref(Book, 0)).note("tea")
            await (c.degrade_store(delay=3) if fault == "slow" else c.cut_store(c.owner(book)))
            began = c.now
            with pytest.raises(StoreError, match=r"Book\[0\] on node .* may be left; erase it again"):
                await c.erase(book)
            assert c.now - began < 2.1
            await c.heal_store()
            await asyncio.sleep(5)
            await c.erase(book)
            assert await c.read(book) is None

    testing.run(main, 1)


def test_a_row_that_its_former_owner_has_forgotten_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with testing.cluster(1, config=NodeConfig(task_slots=0)) as c:
            with monkeypatch.context() as patch:
                patch.setattr("ringcast.runtime.durable.retention.collector.NOTED_MAX", 0)
                for key in range(8):
                    await c.ref(Book, key).notes()
                await asyncio.sleep(4)
            await c.add()
            assert len((await c.sim.store.heads('["collection.', None))[0]) == 8
            await asyncio.sleep(70)
            assert (await c.sim.store.heads('["collection.', None))[0] == []

    testing.run(main, 1)

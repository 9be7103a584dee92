"""Sent messages and stored collections at their limits."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, MailboxFull, Node, stored_dict, stored_list, testing
from ringcast.runtime.durable.outbox import receiver
from ringcast.runtime.stores import MemoryStore

BLOB = 1000


class Process(DurableActor[int], name="test.LimitedProcess"):
    async def place(self, count: int) -> None:
        for _ in range(count):
            await self.context.send(self.charge)

    async def charge(self) -> None:
        await self.context.send(self.ship)

    async def charge_without_await(self) -> None:
        self.context.send(self.ship).close()  # closing only spares the test Python's warning

    async def ship(self) -> None:
        self.state += 1

    async def shipped(self) -> int:
        return self.state


class Album(DurableActor[int], name="test.LimitedAlbum"):
    titles = stored_dict(int, str)
    photos = stored_list(bytes)

    async def fill(self) -> None:
        await self.titles.set(1, "holidays")
        await self.photos.extend([bytes(BLOB)] * 100)

    async def read_titles(self) -> list[tuple[int, str]]:
        return [item async for item in self.titles.items()]

    async def clear_titles(self) -> None:
        await self.titles.clear()


@pytest.mark.parametrize("limit", ["CHANNEL_MAX", "MESSAGES_MAX"])
@testing.simulated
async def test_a_full_outbox_drains_although_each_step_sends_the_next(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"ringcast.runtime.durable.outbox.outbox.{limit}", 20)
    async with testing.cluster(1) as cluster:
        process = cluster.ref(Process, 0)
        with pytest.raises(MailboxFull):
            await process.place(21)
        await process.place(20)
        await asyncio.sleep(30)
        assert await process.shipped() == 20


async def test_a_sender_that_no_node_could_wake_is_refused() -> None:
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        with pytest.raises(TypeError, match="key is too long"):
            await node.ref(Process, bytes(800)).place(1)


async def test_a_small_collection_reads_little_of_its_large_neighbour(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    class Measured(MemoryStore):
        async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
            page = await super().items(id, after, limit)
            sizes.append(sum(len(value) for _, value in page))
            return page

    monkeypatch.setattr("ringcast.runtime.durable.rows.row_items.PAGE_BYTES", 10 * BLOB)
    async with Node(discovery=[], hosts=[__name__], store=Measured("album")) as node:
        album = node.ref(Album, 0)
        await album.fill()
        assert await album.read_titles() == [(1, "holidays")]
        assert max(sizes) < 2 * BLOB
        await album.clear_titles()
        assert max(sizes) <= 10 * BLOB


@pytest.mark.parametrize(("owner", "step"), [(receiver.BatchReceiver, "_start"), (receiver, "local_cell")])
@testing.simulated
async def test_a_message_is_repeated_after_an_unexpected_error_on_its_way_in(
    monkeypatch: pytest.MonkeyPatch, owner: object, step: str
) -> None:
    original = getattr(owner, step)

    def fail_once(*_: object) -> None:
        monkeypatch.setattr(owner, step, original)
        raise RuntimeError("once")

    monkeypatch.setattr(owner, step, fail_once)
    async with testing.cluster(1) as cluster:
        process = cluster.ref(Process, 0)
        await process.charge()
        await asyncio.sleep(60)
        assert await process.shipped() == 1


@testing.simulated
async def test_a_message_is_sent_although_the_await_is_forgotten() -> None:
    async with testing.cluster(1) as cluster:
        process = cluster.ref(Process, 0)
        await process.charge_without_await()
        await asyncio.sleep(1)
        assert await process.shipped() == 1

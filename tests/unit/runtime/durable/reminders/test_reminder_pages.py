"""Reminders that have outgrown their actor's row."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import At, DurableActor, Node, StoreError
from ringcast.actors.actor import actor_type
from ringcast.errors import NOT_SENT
from ringcast.runtime.durable.inspection.admin import ShownActor
from ringcast.runtime.durable.rows.agenda import Agenda
from ringcast.runtime.stores import MemoryStore, Write, Written

ROW, LATER = '["test.PagedDiary",0]', 4e9


class Diary(DurableActor[list[int]], name="test.PagedDiary"):
    async def change(self, due: dict[int, float | None], fails: bool = False) -> None:
        for number, when in due.items():
            if when is None:
                await self.context.forget(str(number))
            else:
                await self.context.remind(str(number), At(when), self.note, number)
        if fails:
            raise LookupError

    async def note(self, number: int) -> None:
        self.state.append(number)

    async def noted(self) -> list[int]:
        return self.state

    async def clear(self) -> None:
        await self.context.delete_state()


class WatchedStore(MemoryStore):
    last: Write
    is_full = False

    async def write(self, write: Write) -> Written:
        if self.is_full:
            raise StoreError("the disk is full", certainty=NOT_SENT)
        self.last = write
        return await super().write(write)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.reminders.reminders.IN_ROW_MAX", 10)
    monkeypatch.setattr("ringcast.runtime.durable.reminders.reminder_pages.PAGE_SIZE", 3)
    monkeypatch.setattr("ringcast.runtime.durable.reminders.reminder_pages.PAGES_PER_READ", 2)


@pytest.fixture
def store() -> WatchedStore:
    return WatchedStore()


@pytest.fixture
async def node(store: WatchedStore) -> AsyncIterator[Node]:
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        yield node


def admin(node: Node) -> ShownActor:
    return ShownActor(node._parts.durable.retention, node._parts.host.classes.of(actor_type(Diary)), 0)


async def shown(node: Node) -> dict[int, float]:
    reminders = json.loads((await admin(node).show())["content"])["reminders"]
    assert len({one["name"] for one in reminders}) == len(reminders)
    return {int(one["name"]): one["due"] for one in reminders}


async def test_reminders_survive_failed_turns_failed_saves_and_restarts(node: Node, store: WatchedStore) -> None:
    diary, chance, model, formats = node.ref(Diary, 0), random.Random(1), dict[int, float](), list[bool]()
    await diary.note(0)
    for step in range(240):
        share = 0.05 if step // 30 % 2 else 0.9
        due = {chance.randrange(20): LATER + step if chance.random() < share else None for _ in range(4)}
        store.is_full = chance.random() < 0.15
        try:
            await diary.change(due, chance.random() < 0.15)
        except LookupError, StoreError:
            pass
        else:
            model = {number: when for number, when in (model | due).items() if when is not None}
        if chance.random() < 0.3:
            await node.stop(diary)
        assert await shown(node) == model
        assert store.last.due == min(model.values(), default=None)
        formats.append(bool(await store.items(ROW, None, 1)))
        # Release 0.1 reads format 1 and refuses any other, so it never runs an actor without its reminders.
        row: Any = node._parts.store.codec.unpack(store.last.payload or b"")
        assert row[0] != 1 if formats[-1] else (row[0], len(row[2])) == (1, len(model))
    assert formats[29::30] == [True, False] * 4


async def test_a_save_writes_only_the_changed_page_and_deletion_leaves_none(node: Node, store: WatchedStore) -> None:
    diary = node.ref(Diary, 0)
    for delete in (diary.clear, admin(node).delete):
        await diary.change(dict.fromkeys(range(60), LATER))
        await diary.change({7: LATER + 1})
        assert len(store.last.items) == 1
        await diary.note(1)
        assert not store.last.items
        assert len(store.last.payload or b"") < 100
        await delete()
        assert (store.last.payload, await store.items(ROW, None, 1)) == (None, [])


async def test_a_missing_page_is_an_error(node: Node, store: WatchedStore) -> None:
    await (diary := node.ref(Diary, 0)).change(dict.fromkeys(range(12), LATER))
    await node.stop(diary)
    store._items[ROW].change([(store.last.items[0][0], None)])
    with pytest.raises(StoreError, match="has 12 reminders, but its items hold 9"):
        await diary.noted()


async def test_reminders_stay_in_the_row_if_the_store_lacks_pages(
    node: Node, store: WatchedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    await node.ref(Diary, 0).change(dict.fromkeys(range(12), LATER))
    assert len(store.last.items) == 4
    monkeypatch.delattr(MemoryStore, "items")
    await node.ref(Diary, 1).change(dict.fromkeys(range(12), LATER))
    assert not store.last.items


async def test_the_next_node_fires_paged_reminders_once_and_in_order(tmp_path: Path) -> None:
    options: dict[str, Any] = {"discovery": [], "hosts": [__name__], "store": f"sqlite:///{tmp_path}/state.db"}
    async with Node(**options) as node:
        node._parts.durable.alarms.stop()
        for number in range(20):
            await node.ref(Diary, 0).change({number: 1e9})
    async with Node(**options) as node, asyncio.timeout(60):
        while len(noted := await node.ref(Diary, 0).noted()) < 20:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert (noted, await shown(node)) == (list(range(20)), {})


def test_an_agenda_finds_the_earliest_of_the_other_keys() -> None:
    agenda = Agenda[int]()
    for key in random.Random(1).sample(range(20), 20):
        agenda.put(key, key)
    agenda.discard(0)
    assert [agenda.earliest_except(range(1, end)) for end in range(1, 21)] == [*range(1, 20), float("inf")]

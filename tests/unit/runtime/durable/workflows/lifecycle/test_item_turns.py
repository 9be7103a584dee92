"""The turns in which a store with callbacks saves steps, beside a state that other turns and tasks change."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import ClassVar

import pytest

from ringcast import DurableActor, Every, Node, RunCancelled, handler, stored_list
from ringcast.runtime.durable.rows.row_format import split_head
from ringcast.runtime.durable.rows.row_items import AT_ONCE, decode
from ringcast.runtime.stores import Write
from tests.unit.runtime.troubles import PromptTroubledStore, Trouble, TroubledStore


@dataclass
class Notes:
    lines: list[str] = field(default_factory=list[str])


class Clerk(DurableActor[Notes], name="item_turns.Clerk"):
    filed = stored_list(str)
    dictated: ClassVar[asyncio.Queue[str]]

    def __init__(self) -> None:
        self.lines = self.state.lines
        self.orders = asyncio.Queue[str]()

    @handler(resumable=True)
    async def work(self) -> list[str]:
        done: list[str] = []
        try:
            while order := await self.context.step(f"order {len(done)}", self.orders.get):
                done.append(order)
        except RunCancelled:
            task = asyncio.current_task()
            done.append(f"cancelled, {task and task.cancelling()} pending")
        return done

    async def order(self, what: str) -> None:
        self.orders.put_nowait(what)

    async def note(self, line: str) -> None:
        self.lines.append(line)

    async def file(self, line: str) -> None:
        await self.filed.append(line)

    async def remind(self) -> None:
        await self.context.remind("later", Every(3600), self.note, "later")

    async def forget(self) -> None:
        await self.context.delete_state()

    async def give_up(self) -> None:
        self.context.cancel(self.work)

    async def note_in_a_task(self) -> None:
        async def note() -> None:
            self.lines.append(await Clerk.dictated.get())
            Clerk.dictated.task_done()

        self.context.create_task(note())

    async def read(self) -> tuple[list[str], bool]:
        return self.state.lines, self.lines is self.state.lines


async def written(store: TroubledStore, count: int) -> None:
    while len(store.writes) < count:
        store.writing.clear()
        await store.writing.wait()


async def take_step(clerk: Clerk, store: TroubledStore, what: str) -> None:
    count = len(store.writes)
    await clerk.order(what)
    await written(store, count + 1)


async def rows_written_by(store: TroubledStore) -> list[object]:
    """Take steps between turns that change each part of a row."""
    async with Node(discovery=[], store=store) as node:
        clerk = node.ref(Clerk, 1)
        work = asyncio.ensure_future(clerk.work())
        await written(store, 1)
        for change in (clerk.read, lambda: clerk.note("a"), clerk.forget, lambda: clerk.file("b"), clerk.remind):
            await change()
            for what in ("x", "y" * 2000, "z"):
                await take_step(clerk, store, what)
        await clerk.order("")
        assert len(await work) == 15
    return [without_ids_and_times(write) for write in store.writes]


def without_ids_and_times(write: Write) -> object:
    state, head = split_head(write.payload)
    extents: dict[str, list[object]] = decode(head)[0] if head else {}
    sizes = {name: extent[1:] for name, extent in extents.items()}
    return write.ver, (state or b"").partition(b"later")[0], sizes, len(write.items), write.due == AT_ONCE


async def test_they_write_what_ordinary_turns_would() -> None:
    assert await rows_written_by(PromptTroubledStore()) == await rows_written_by(TroubledStore())


@pytest.mark.parametrize("trouble", [None, *Trouble])
async def test_what_a_task_changes_during_their_save_is_kept(trouble: Trouble | None) -> None:
    store, Clerk.dictated = PromptTroubledStore(), asyncio.Queue()
    async with Node(discovery=[], store=store) as node:
        clerk = node.ref(Clerk, 1)
        work = asyncio.ensure_future(clerk.work())
        await written(store, 1)
        await clerk.note_in_a_task()
        store.gate.clear()
        store.writing.clear()
        store.troubles = [trouble]
        await clerk.order("x")
        await store.writing.wait()
        Clerk.dictated.put_nowait("meanwhile")
        await Clerk.dictated.join()
        store.gate.set()
        await clerk.order("")
        assert await work == ["x"]
        assert await clerk.read() == (["meanwhile"], True)
    assert b"meanwhile" in (store.writes[-1].payload or b"")


async def test_an_interrupted_step_leaves_its_task_uncancelled() -> None:
    store = PromptTroubledStore()
    async with Node(discovery=[], store=store) as node:
        clerk = node.ref(Clerk, 1)
        work = asyncio.ensure_future(clerk.work())
        await written(store, 1)
        await take_step(clerk, store, "x")
        await clerk.give_up()
        assert await work == ["x", "cancelled, 0 pending"]

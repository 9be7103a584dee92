"""Inline turns of durable actors, with failures and cancellation during the save."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from ringcast import MAYBE_EXECUTED, CallError, StoreError, tell
from ringcast.runtime.activation.tasks.runner import RunnerPool
from ringcast.runtime.durable.turn.inline_save import InlineSave
from ringcast.runtime.stores.interfaces import COMMITTED, Outcome, Told, Write, Written
from tests.unit.runtime.activation.eviction.test_fencing import fence
from tests.unit.runtime.ledgers import Book, Ledger, books
from tests.unit.runtime.places import LOCAL, REMOTE, WAIT_LIMIT, Place, gates
from tests.unit.runtime.troubles import PromptTroubledStore, Trouble


@pytest.fixture(autouse=True)
def _long_slices(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    """Start a remote ask inline even if the process loses its processor after the read."""
    monkeypatch.setattr("ringcast.runtime.links.link.SLICE", WAIT_LIMIT)


@pytest.fixture
def store() -> PromptTroubledStore:
    """The store."""
    return PromptTroubledStore()


@pytest_asyncio.fixture(params=[LOCAL, REMOTE])
async def place(request: pytest.FixtureRequest, store: PromptTroubledStore) -> AsyncIterator[Place]:
    """A calling node and the node that hosts the books."""
    async with books(request.param, store) as found:
        yield found


@pytest_asyncio.fixture
async def book(place: Place) -> Book:
    """An active book, whose turns start inline."""
    book = place.node.ref(Book, "b")
    await book.add(1)
    return book


def runners(place: Place) -> RunnerPool:
    return place.owner._host.runners


async def saving(book: Book, store: PromptTroubledStore, n: int) -> asyncio.Task[int]:
    """Return an ask whose handler has returned and whose save is blocked."""
    store.gate.clear()
    store.writing.clear()
    asked = asyncio.ensure_future(book.add(n))
    await store.writing.wait()
    return asked


def kept(place: Place) -> list[InlineSave]:
    """Return the turns that are being saved without a task."""
    tasks: list[object] = [cell.task for cell in place.owner._host.walk()]
    return [task for task in tasks if isinstance(task, InlineSave)]


async def test_a_save_wakes_no_task(book: Book, store: PromptTroubledStore, place: Place) -> None:
    asked = await saving(book, store, 5)
    assert len(kept(place)) == 1
    store.gate.set()
    assert await asked == 6
    assert kept(place) == []


async def test_concurrent_saves_share_one_runner(store: PromptTroubledStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.activation.host.INLINE_WINDOW", 0.0)
    async with books(LOCAL, store) as place:
        many = [place.node.ref(Book, number) for number in range(50)]
        for book in many:
            await book.add(1)
        before = len(runners(place).tasks)
        store.gate.clear()
        asked = asyncio.gather(*(book.add(number) for number, book in enumerate(many)))
        await asyncio.sleep(0)
        assert len(kept(place)) == 50
        assert len(runners(place).tasks) == before < 50
        store.gate.set()
        assert await asked == list(range(1, 51))


async def test_a_caller_yields_after_the_inline_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.activation.host.INLINE_WINDOW", 0.0)
    monkeypatch.setattr(PromptTroubledStore, "begin", commit_at_once)
    async with books(LOCAL, PromptTroubledStore()) as place:
        book = place.node.ref(Book, "b")
        await book.add(1)
        other_work = asyncio.Event()
        asyncio.get_running_loop().call_soon(other_work.set)
        assert [await book.add(1) for _ in range(2)] == [2, 3]
        assert other_work.is_set()


def commit_at_once(store: object, write: Write, told: Told[Written]) -> None:
    told(COMMITTED, None)


async def test_a_cancellation_between_a_failed_write_and_its_runner_ends_the_turn(
    book: Book, store: PromptTroubledStore, place: Place
) -> None:
    asked = await saving(book, store, 5)
    (save,) = kept(place)
    save(Written(Outcome.UNKNOWN, "the connection was lost"), None)
    save._transaction.cell.retire("moved")
    save._transaction.cell.cancel_turns()
    with pytest.raises(CallError, match="its activation is ending") as caught:
        await asked
    assert caught.value.certainty is MAYBE_EXECUTED
    store.gate.set()


async def test_new_messages_wait_for_the_save(book: Book, store: PromptTroubledStore) -> None:
    asked = await saving(book, store, 5)
    await tell(book.add, 10)
    following = [asyncio.ensure_future(book.add(n)) for n in (100, 1000)]
    for _ in range(20):
        await asyncio.sleep(0)
    assert not any(one.done() for one in (asked, *following))
    store.gate.set()
    assert [await one for one in (asked, *following)] == [6, 116, 1116]
    assert await book.read() == Ledger(1116, [1, 5, 10, 100, 1000])


@pytest.mark.parametrize("trouble", Trouble)
async def test_a_failed_save_is_reported_or_retried_with_the_same_id(
    book: Book, store: PromptTroubledStore, trouble: Trouble
) -> None:
    asked = await saving(book, store, 5)
    following = asyncio.ensure_future(book.add(10))
    store.troubles = [trouble]
    store.gate.set()
    if trouble is Trouble.REFUSED:
        with pytest.raises(StoreError, match=r"Book\['b'\] could not save its changes: the disk is full"):
            await asked
        assert await following == 11
    else:
        assert [await asked, await following] == [6, 16]
        assert len({write.op_id for write in store.writes[1:3]}) == 1, "the same write, said again"


async def test_a_caller_who_gives_up_does_not_stop_the_save(
    book: Book, store: PromptTroubledStore, place: Place
) -> None:
    asked = await saving(book, store, 5)
    asked.cancel()
    await asyncio.wait([asked])
    assert len(kept(place)) == 1
    store.gate.set()
    assert await book.add(1) == 7


async def test_the_end_of_a_node_ends_a_save_that_hangs(store: PromptTroubledStore) -> None:
    async with books(LOCAL, store, drain_timeout=0.2) as place:
        book = place.node.ref(Book, "b")
        await book.add(1)
        asked = await saving(book, store, 5)
    with pytest.raises(CallError) as caught:
        await asked
    assert caught.value.certainty is MAYBE_EXECUTED
    store.gate.set()
    for _ in range(20):
        await asyncio.sleep(0)  # no caller waits for the outcome now
    async with books(LOCAL, store) as place:
        assert await place.node.ref(Book, "b").add(10) == 16, "it was written all the same"


async def test_a_fence_ends_a_save_that_hangs(book: Book, store: PromptTroubledStore, place: Place) -> None:
    asked = await saving(book, store, 5)
    fence(place.owner)
    with pytest.raises(CallError, match="cut short") as caught:
        await asked
    assert caught.value.certainty is MAYBE_EXECUTED
    for _ in range(20):
        await asyncio.sleep(0)
    assert kept(place) == []
    store.gate.set()
    for _ in range(20):
        await asyncio.sleep(0)
    assert place.owner._host.runners.parked, "runners are there for others"


async def test_a_runner_that_was_cancelled_for_an_old_turn_is_not_kept(
    book: Book, store: PromptTroubledStore, place: Place
) -> None:
    """A late cancellation must not hit the runner's next turn."""
    cancelled = list(runners(place).parked)
    assert [runner.task.cancel() for runner in cancelled] == [True] * len(cancelled) != []
    asked = [await saving(book, store, 5)]
    assert not set(cancelled) & set(runners(place).parked)
    store.gate.set()
    assert [await one for one in asked] == [6]
    assert await book.add(1) == 7


async def test_an_effect_during_a_save_is_released_with_the_save(
    book: Book, store: PromptTroubledStore, place: Place
) -> None:
    """A task that the handler has left behind still belongs to the turn, until it is saved."""
    asked = await saving(book, store, 5)
    (found,) = kept(place)
    transaction = found._transaction
    assert transaction is not None
    transaction.defer(lambda: gates.seen.append("let go"))
    assert "let go" not in gates.seen
    store.gate.set()
    assert await asked == 6
    assert "let go" in gates.seen


async def test_the_store_of_a_file_saves_at_once(tmp_path: Path) -> None:
    """Sequential asks to one actor complete synchronously."""
    async with books(LOCAL, f"sqlite:///{tmp_path}/state.db") as place:
        book = place.node.ref(Book, "b")
        for number in range(1, 101):
            assert await book.add(1) == number
        assert place.node.stats()["state_saves"] == 100
    async with books(LOCAL, f"sqlite:///{tmp_path}/state.db") as place:
        assert await place.node.ref(Book, "b").add(1) == 101

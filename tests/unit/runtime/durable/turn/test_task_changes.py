"""What a task changes in the state beside a turn survives that turn's rollback, or is refused where it is made."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pydantic
import pytest

from ringcast import DurableActor, Node, StoreError, handler, testing, using
from ringcast.runtime.durable.turn.state_tracker import StateTracker


class Meter(pydantic.BaseModel):
    reads: int = 0
    writes: int = 0


@dataclass
class Board:
    total: int = 0
    ticks: int = 0
    log: list[str] = field(default_factory=lambda: ["a", "b"])
    tags: set[str] = field(default_factory=lambda: {"old"})
    counts: dict[str, int] = field(default_factory=lambda: {"old": 1})
    meter: Meter = field(default_factory=Meter)


def by_turn(board: Board) -> None:
    board.total += 100
    board.log.append("turn")
    board.tags.add("turn")
    board.counts["turn"] = 1
    board.meter.writes += 1


CHANGES: dict[str, Callable[[Board], object]] = {
    "field": lambda board: setattr(board, "ticks", board.ticks + 1),
    "append": lambda board: board.log.append("task"),
    "pop first": lambda board: board.log.pop(0),
    "replace item": lambda board: board.log.__setitem__(1, "task"),
    "set": lambda board: board.tags.symmetric_difference_update({"old", "task"}),
    "dict": lambda board: board.counts.update(task=board.counts.pop("old")),
    "model": lambda board: setattr(board.meter, "reads", 1),
    "same number": lambda board: setattr(board, "total", board.total + 1),
    "item of the turn": lambda board: board.log.__setitem__(-1, "task"),
}
CONFLICTS = "same number", "item of the turn"

errors: list[str] = []


class Ticker(DurableActor[Board], name="tasks.Ticker"):
    async def begin(self, change: str, delay: float = 1.0, goes_on: bool = True) -> None:
        self.state.counts["old"] += 1  # so that the row exists
        self._task = asyncio.create_task(self._change(change, delay, goes_on))

    async def _change(self, change: str, delay: float, goes_on: bool) -> None:
        await asyncio.sleep(delay)
        try:
            CHANGES[change](self.state)
            if goes_on:
                await asyncio.sleep(0.1)
        except RuntimeError as error:
            errors.append(str(error))

    @handler(read_only=True)
    async def begin_in_reader(self, change: str) -> None:
        self._task = asyncio.create_task(self._change(change, 1.0, True))

    async def begin_timer(self, change: str, method: str) -> None:
        self.state.counts["old"] += 1
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(str(context["exception"])))
        if method == "call_at":
            loop.call_at(when=loop.time() + 1.0, callback=lambda: CHANGES[change](self.state))
        else:
            loop.call_later(1.0, CHANGES[change], self.state)

    @handler(shares_commit=True)
    async def work(self, fails: bool, seconds: float = 2.0, saves: bool = False) -> None:
        board = self.state
        by_turn(board)
        if saves:
            await self.context.save()
        if seconds:
            await asyncio.sleep(seconds)
        board.meter.writes += 1
        if fails:
            raise LookupError

    async def task_error(self) -> str:
        return str(self._task.exception())

    @handler(read_only=True)
    async def board(self) -> Board:
        return self.state


def expected(*changes: Callable[[Board], object], writes: int | None = None) -> Board:
    board = Board(counts={"old": 2})
    for change in changes:
        change(board)
    if writes is not None:
        board.meter.writes = writes
    return board


async def stored(cluster: testing.Cluster, keys: list[Any]) -> list[Board]:
    await asyncio.sleep(3)
    await cluster.kill(0)
    await cluster.start(0)
    return [await cluster.ref(Ticker, key).board() for key in keys]


@pytest.mark.parametrize("fails", [True, False])
@testing.simulated
async def test_a_change_is_kept_or_refused_whatever_becomes_of_the_turn(fails: bool) -> None:
    async with testing.cluster(1) as cluster:
        boards: list[Board] = []
        for name, change in CHANGES.items():
            errors.clear()
            await cluster.ref(Ticker, name).begin(name)
            with pytest.raises(LookupError) if fails else contextlib.nullcontext():
                await cluster.ref(Ticker, name).work(fails)
            assert ["context.turn()" in error for error in errors] == [True] * (name in CONFLICTS), name
            kept = [] if name in CONFLICTS else [change]
            boards.append(expected(*kept) if fails else expected(by_turn, *kept, writes=2))
        assert await stored(cluster, list(CHANGES)) == boards


@testing.simulated
async def test_a_task_that_ends_with_a_refused_change_fails() -> None:
    async with testing.cluster(1) as cluster:
        ticker = cluster.ref(Ticker, 0)
        await ticker.begin("same number", goes_on=False)
        await ticker.work(False, 1.5)
        assert "self.state.total outside a turn" in await ticker.task_error()


@testing.simulated
async def test_a_rollback_to_a_savepoint_keeps_the_change_and_the_earlier_turn() -> None:
    async with testing.cluster(1) as cluster:
        ticker = cluster.ref(Ticker, 0)
        await ticker.begin("field", 0.505)
        outcomes = await asyncio.gather(
            ticker.work(True, 0.5), ticker.work(False, 0), ticker.work(True, 0.01), return_exceptions=True
        )
        assert [type(outcome) for outcome in outcomes] == [LookupError, type(None), LookupError]
        assert await stored(cluster, [0]) == [expected(by_turn, CHANGES["field"], writes=2)]


@testing.simulated
async def test_a_change_during_an_early_save_outlives_the_rest_of_the_turn() -> None:
    async with testing.cluster(1) as cluster:
        ticker = cluster.ref(Ticker, 0)
        await ticker.begin("same number", 0.01)
        await cluster.degrade_store(delay=1.0)
        with pytest.raises(LookupError):
            await ticker.work(True, saves=True)
        await cluster.heal_store()
        assert await stored(cluster, [0]) == [expected(by_turn, CHANGES["same number"])]


@testing.simulated
async def test_a_change_waits_for_a_store_that_is_down() -> None:
    async with testing.cluster(1) as cluster:
        ticker = cluster.ref(Ticker, 0)
        await ticker.begin("append")
        await cluster.degrade_store(refuses=1)
        with pytest.raises(StoreError):
            await ticker.work(False)
        await asyncio.sleep(4)
        await cluster.heal_store()
        assert await stored(cluster, [0]) == [expected(CHANGES["append"])]


@pytest.mark.parametrize("how", ["reader", "call_later", "call_at"])
@pytest.mark.parametrize("pause", [0.0, 1.5], ids=["during the turn", "before it"])
@testing.simulated
async def test_a_timer_and_the_task_of_a_reader_keep_their_change(how: str, pause: float) -> None:
    async with testing.cluster(1) as cluster:
        ticker = cluster.ref(Ticker, 0)
        if how == "reader":
            await ticker.begin("field", 1e6)
            await ticker.begin_in_reader("append")
        else:
            await ticker.begin_timer("append", how)
        await asyncio.sleep(pause)
        with pytest.raises(LookupError):
            await ticker.work(True)
        assert await stored(cluster, [0]) == [expected(CHANGES["append"])]


class Gauge(DurableActor[list[str]], name="tasks.Gauge"):
    async def put(self, text: str) -> list[str]:
        self.state.append(text)
        return self.state

    async def listen(self, how: str) -> None:
        listeners.append(self.state.append if how == "part" else lambda text: self.state.append(text))

    async def fail(self, in_thread: bool = False) -> None:
        if in_thread:
            await asyncio.to_thread(self.state.append, "undone")
        self.state.append("undone")
        raise LookupError


listeners: list[Callable[[str], object]] = []


@pytest.mark.parametrize(("how", "size"), [("part", 1), ("actor", 1), ("actor", 200_000)])
async def test_a_change_by_a_thread_between_turns_outlives_a_rollback_and_the_actor(how: str, size: int) -> None:
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        gauge = node.ref(Gauge, 0)
        await gauge.put("x" * size)
        await gauge.listen(how)
        listener = listeners.pop()
        await asyncio.to_thread(listener, "first")
        with pytest.raises(LookupError):
            await gauge.fail(in_thread=True)  # The turn's own thread is rolled back with it.
        assert (await gauge.put("saved"))[1:] == ["first", "saved"]
        await asyncio.to_thread(listener, "last")
        await node.stop(gauge)
        assert (await gauge.put("again"))[1:] == ["first", "saved", "last", "again"]


async def test_a_large_state_that_nothing_else_holds_is_encoded_once_in_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        gauge = node.ref(Gauge, 0)
        await gauge.put("x" * 5000)
        monkeypatch.setattr(StateTracker, "snapshot", lambda self: pytest.fail("it was encoded before a turn"))
        await gauge.put("inline")
        await asyncio.gather(gauge.put("queued"), gauge.put("queued"), using(gauge, idempotency_key="a").put("keyed"))
        monkeypatch.undo()


@testing.simulated
async def test_a_timer_that_conflicts_with_a_turn_is_refused() -> None:
    errors.clear()
    async with testing.cluster(1) as cluster:
        await cluster.ref(Ticker, 0).begin_timer("same number", "call_later")
        await cluster.ref(Ticker, 0).work(False)
        assert ["self.state.total outside a turn" in error for error in errors] == [True]
        assert await stored(cluster, [0]) == [expected(by_turn, writes=2)]


async def test_the_last_node_leaves_the_timers_of_its_loop_as_they_were(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    monkeypatch.setitem(vars(loop), "call_at", own := partial(loop.call_at))
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        await node.ref(Gauge, 0).put("a")
    assert (vars(loop)["call_at"], "call_later" in vars(loop)) == (own, False)

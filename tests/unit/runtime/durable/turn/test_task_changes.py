"""What a task changes in the state beside a turn survives that turn's rollback, or is refused where it is made."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pydantic
import pytest

from ringcast import DurableActor, StoreError, handler, testing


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

"""Loops over stored collections that change meanwhile, and slips that must not pass in silence."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator, Callable
from typing import Any
from unittest import mock

import pytest

from ringcast import At, Context, DurableActor, Node, handler, stored_dict, stored_list

SIZE = 600
"""More than two pages."""


def with_a_client(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def call(self: object) -> None:
        await method(self, "client")

    return call


class Ledger(DurableActor[int], name="test.LoopLedger"):
    cents = stored_dict(int, int)
    lines = stored_list(int)

    async def fill(self) -> None:
        await self.lines.extend(range(SIZE))
        for key in range(0, 2 * SIZE, 2):
            await self.cents.set(key, 1)

    async def carry_over(self, *, saves: bool) -> list[tuple[int, int]]:
        seen: list[tuple[int, int]] = []
        async for key, cents in self.cents.items():
            seen.append((key, cents))
            await self.cents.set(key + 1, 0)
            if (following := await self.cents.pop(key + 2)) is not None and key != 10:
                await self.cents.set(key + 2, following + cents)
            if saves and key % 100 == 0:
                await self.context.save()
        return seen

    async def trim_in_a_loop(self, keep: int) -> list[int]:
        seen: list[int] = []
        async for line in self.lines.items():
            seen.append(line)
            await self.lines.trim(keep)
        return seen

    async def change(self, how: str) -> None:
        if how == "delete":
            await self.context.delete_state()
        elif how == "clear":
            await self.cents.clear()
            await self.lines.clear()
        else:
            await self.lines.trim(int(how))
            await self.cents.pop(800)
            await self.cents.set(801, 7)
            await self.cents.set(1000, 7)

    async def open(self) -> None:
        """Start a loop outside any turn, as a stream does."""

        async def loops() -> tuple[AsyncIterator[int], AsyncIterator[tuple[int, int]]]:
            lines, cents = self.lines.items(), self.cents.items()
            await anext(lines)
            await anext(cents)
            return lines, cents

        self._opened = asyncio.ensure_future(self._later(loops))

    async def _later(self, work: Callable[[], Any]) -> Any:
        async with self.context.turn():
            pass
        return await work()

    @handler(background=True)
    async def opened(self) -> None:
        await self._opened

    @handler(read_only=True)
    async def rest(self) -> tuple[list[int], list[tuple[int, int]]]:
        lines, cents = self._opened.result()
        return [line async for line in lines], [item async for item in cents]

    async def slip(self, how: str, *, suspends: bool = False) -> None:
        self.state += 1
        calls: dict[str, Callable[[], object]] = {
            "append": lambda: self.lines.append(1),
            "extend": lambda: self.lines.extend([1]),
            "trim": lambda: self.lines.trim(1),
            "clear": self.lines.clear,
            "set": lambda: self.cents.set(1, 1),
            "pop": lambda: self.cents.pop(1),
            "remind": lambda: self.context.remind("x", At(4e9), self.fill),
            "forget": lambda: self.context.forget("x"),
            "delete_state": self.context.delete_state,
        }
        calls[how]()
        await self.lines.append(2)
        if suspends:
            await asyncio.sleep(0)

    async def evaluate(self, expression: str) -> object:
        return eval(expression, {"self": self, "lines": self.lines, "cents": self.cents})

    async def remind(self, name: str, *args: object) -> None:
        await self.context.remind("x", At(4e9), getattr(self, name), *args)

    @with_a_client
    async def decorated(self, client: str) -> None: ...

    @handler(read_only=True)
    async def turns(self) -> int:
        return self.state


@pytest.fixture
async def ledger() -> AsyncIterator[Ledger]:
    async with Node(discovery=[], hosts=[__name__], store="memory:") as node:
        yield node.ref(Ledger, 0)


@pytest.mark.parametrize("saves", [False, True])
async def test_a_loop_sees_the_changes_of_its_turn_but_no_new_keys(ledger: Ledger, saves: bool) -> None:
    await ledger.fill()
    expected = [(key, key // 2 + 1) for key in range(0, 12, 2)] + [(key, key // 2 - 6) for key in range(14, 1200, 2)]
    assert await ledger.carry_over(saves=saves) == expected


async def test_a_loop_skips_what_its_turn_trims(ledger: Ledger) -> None:
    await ledger.fill()
    assert await ledger.trim_in_a_loop(SIZE - 5) == [0, *range(5, SIZE)]


@pytest.mark.parametrize("how", ["delete", "clear", "0", "100", "344"])
async def test_a_loop_outside_the_turn_yields_the_collection_as_it_was(ledger: Ledger, how: str) -> None:
    await ledger.fill()
    await ledger.open()
    await ledger.opened()
    await ledger.change(how)
    await ledger.change("100")
    await ledger.change("clear")
    assert await ledger.rest() == (list(range(1, SIZE)), [(key, 1) for key in range(2, 2 * SIZE, 2)])


async def test_a_loop_that_falls_too_far_behind_raises(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.rows.item_reader.KEPT_BYTES_MAX", 10)
    await ledger.fill()
    await ledger.open()
    await ledger.opened()
    await ledger.change("100")
    with pytest.raises(RuntimeError, match=r"'cents' of .* changed during the iteration"):
        await ledger.rest()


async def test_a_forgotten_await_undoes_its_turn(ledger: Ledger) -> None:
    for how in ["append", "extend", "trim", "clear", "set", "pop", "remind", "forget", "delete_state"]:
        for suspends in (False, True):
            with pytest.raises(RuntimeError, match=rf"slip is undone, because it called {how}\(\).*await"):
                await ledger.slip(how, suspends=suspends)
    assert await ledger.turns() == 0


def test_mocks_of_a_context_can_still_be_awaited() -> None:
    assert isinstance(mock.MagicMock(spec=Context).remind, mock.AsyncMock)


async def test_the_operators_of_containers_name_their_remedy(ledger: Ledger) -> None:
    remedies = {"len(lines)": "count", "list(iter(lines))": "async for", "1 in cents": "get", "lines[0]": "get"}
    for expression, remedy in remedies.items():
        with pytest.raises(TypeError, match=f"stays in the store.*{remedy}"):
            await ledger.evaluate(expression)
    tests = ["bool(self.lines)", "not self.lines", "1 if self.lines else 0", "self.lines and 1"]
    assert [await ledger.evaluate(f"bool({expression})") for expression in tests[:3]] == [False, True, False]
    holder = "bool(type('Holder', (), {'lines': lines}).lines)"
    for may_be_none in ("bool(lines)", "[1 for one in (None, self.lines) if one]", holder):
        with pytest.raises(TypeError, match=r"'lines' is empty.*count.*is not None"):
            await ledger.evaluate(may_be_none)
    assert await ledger.evaluate("lines is not None")
    await ledger.fill()
    assert await ledger.evaluate("bool(lines)")
    assert [await ledger.evaluate(expression) for expression in tests] == [True, False, 1, 1]


async def test_a_reminder_that_could_never_run_is_refused(ledger: Ledger) -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'how'"):
        await ledger.remind("change")
    with pytest.raises(TypeError, match="too many"):
        await ledger.remind("fill", 1)
    await ledger.remind("decorated")

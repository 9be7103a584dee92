"""Whoever changes nested records during saves, a restarted node, the view and the indexes agree with memory.

Each seed generates a program of edits. They are made in turns, by background handlers, and by a thread that runs while
the actor saves. The model is the same edits on plain dicts, so it also shows what deriving a view may have changed.
"""

from __future__ import annotations

import asyncio
import json
import random
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import pydantic
import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, index

LINES, EDITS = 60, 90

Edit = tuple[str, int, int]
"""What to change, in which line, and a number that no other edit has."""

Model = list[dict[str, Any]]


@dataclass
class Part:
    size: int = 0
    marks: list[int] = field(default_factory=list[int])


class Line(pydantic.BaseModel):
    cents: int
    count: int = 1
    parts: list[Part] = []
    notes: dict[str, Part] = {}

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @cached_property
    def total(self) -> int:
        return self.cents * self.count


class Basket(pydantic.BaseModel):
    lines: list[Line] = []

    @cached_property
    def items(self) -> int:
        return sum(line.count for line in self.lines)


def change(basket: Basket, edit: Edit) -> None:
    what, position, number = edit
    line = basket.lines[position]
    if what == "count":
        line.count = number
    elif what == "size":
        line.parts[0].size = number
    elif what == "mark":
        line.parts[-1].marks.append(number)
    elif what == "add part":
        line.parts.append(Part(number))
    elif what == "replace parts":
        line.parts = [Part(number)]
    elif what == "note":
        line.notes[str(number)] = Part(number)
    elif what == "add line":
        basket.lines.append(Line(cents=number, parts=[Part()]))
    elif len(basket.lines) > LINES:
        basket.lines.pop()


def change_model(model: Model, edit: Edit) -> None:
    what, position, number = edit
    line, part = model[position], {"size": number, "marks": list[int]()}
    if what == "count":
        line["count"] = number
    elif what == "size":
        line["parts"][0]["size"] = number
    elif what == "mark":
        line["parts"][-1]["marks"].append(number)
    elif what == "add part":
        line["parts"].append(part)
    elif what == "replace parts":
        line["parts"] = [part]
    elif what == "note":
        line["notes"][str(number)] = part
    elif what == "add line":
        model.append(new_line(number))
    elif len(model) > LINES:
        model.pop()


KINDS = ["count", "size", "mark", "add part", "replace parts", "note", "add line", "remove line"]


def new_line(cents: int) -> dict[str, Any]:
    return {"cents": cents, "count": 1, "parts": [{"size": 0, "marks": []}], "notes": {}}


def fields_of(basket: Basket) -> Model:
    """Return the lines as the model has them, without reading a cached property."""
    return [line.model_dump(exclude={"total"}) for line in basket.lines]


def work_through(basket: Basket, edits: list[Edit]) -> None:
    for edit in edits:
        time.sleep(0.0001)  # as a blocking library would, which lets the event loop go on
        change(basket, edit)


class Order(DurableActor[Basket], name="during_saves.Order", sql_view="orders"):
    by_items = index(lambda basket: basket.items)
    by_total = index(lambda basket: sum(line.total for line in basket.lines))

    async def fill(self) -> None:
        self.state.lines = [Line(cents=cents, parts=[Part()]) for cents in range(LINES)]

    async def in_turn(self, edits: list[Edit]) -> None:
        for edit in edits:
            change(self.state, edit)

    async def in_thread_of_turn(self, edits: list[Edit]) -> None:
        work = asyncio.ensure_future(asyncio.to_thread(work_through, self.state, edits))
        while not work.done():
            await self.context.save()
            await asyncio.sleep(0)
        await work

    @handler(background=True)
    async def in_background(self, edits: list[Edit]) -> None:
        for edit in edits:
            change(self.state, edit)
            await asyncio.sleep(0)

    @handler(background=True)
    async def in_thread_of_background(self, edits: list[Edit]) -> None:
        await asyncio.to_thread(work_through, self.state, edits)

    async def save(self) -> None:
        """Take a turn, which saves whatever has changed."""

    @handler(read_only=True)
    async def memory(self) -> Model:
        return fields_of(self.state)

    async def pay(self) -> int:
        return sum(line.total for line in self.state.lines)


@pytest.fixture(autouse=True)
def _switch_threads_often() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    """Let a thread run in the middle of encoding even a small state."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.00005)
    yield
    sys.setswitchinterval(interval)


def node_on(file: Path) -> Node:
    return Node(discovery=[], hosts=[__name__], store=f"sqlite:///{file}", config=NodeConfig(task_slots=0))


def in_view(file: Path) -> Model:
    with closing(sqlite3.connect(file)) as database:
        [(state,)] = database.execute("SELECT state FROM orders")
    lines: Model = json.loads(state)["lines"]
    return lines


async def require_derived_from_saved(node: Node, file: Path) -> Model:
    """Compare the view and the indexes with the saved state, and return that."""
    saved = await node.read(node.ref(Order, 1))
    assert saved is not None
    lines = fields_of(saved)
    totals = [line["cents"] * line["count"] for line in lines]
    assert in_view(file) == [line | {"total": total} for line, total in zip(lines, totals, strict=True)]
    assert await node.count(Order.by_items, sum(line["count"] for line in lines)) == 1
    assert await node.count(Order.by_total, sum(totals)) == 1
    return lines


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))])
async def test_a_restarted_node_has_what_memory_had(seed: int, tmp_path: Path) -> None:
    rng, file = random.Random(seed), tmp_path / "orders.db"
    model = [new_line(cents) for cents in range(LINES)]
    async with node_on(file) as node:
        order = node.ref(Order, 1)
        await order.fill()
        ways = [order.in_turn, order.in_background, *[order.in_thread_of_turn, order.in_thread_of_background] * 2]
        rng.shuffle(ways)
        for turn, way in enumerate(ways):
            numbers = range(turn * EDITS, (turn + 1) * EDITS)
            edits = [(rng.choice(KINDS), rng.randrange(LINES), number) for number in numbers]
            for edit in edits:
                change_model(model, edit)
            editing = asyncio.ensure_future(way(edits))
            while not editing.done():
                await order.save()
                await asyncio.sleep(0)
            await editing
            await order.save()
            assert await order.memory() == model
            assert await require_derived_from_saved(node, file) == model
    async with node_on(file) as node:
        order = node.ref(Order, 1)
        assert await order.memory() == model
        assert await require_derived_from_saved(node, file) == model
        assert await order.pay() == sum(line["cents"] * line["count"] for line in model)

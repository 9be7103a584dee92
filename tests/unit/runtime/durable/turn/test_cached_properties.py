"""Every kind of handler can read a `cached_property`. A nested record's value is stored, and the state's own is not."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ringcast import DurableActor, handler, index, stored_list, submit
from ringcast.runtime.durable.turn.read_guard import CHECKED_BYTES
from ringcast.testing import Cluster, cluster, simulated


class Cached:
    """The cached properties of all records here."""

    @cached_property
    def tax(self: Any) -> int:
        return int(self.cents) // 10

    @cached_property
    def token(self) -> UUID:
        return uuid4()

    @cached_property
    def lock(self) -> object:
        """A value that cannot be stored."""
        return threading.Lock()


class ModelLine(Cached, pydantic.BaseModel):
    cents: int


@dataclass(frozen=True)
class FrozenLine(Cached):
    cents: int


class StructLine(Cached, msgspec.Struct, dict=True):
    cents: int


class ModelPaper(Cached, pydantic.BaseModel):
    cents: int = 0
    lines: Any = None


@dataclass
class PlainPaper(Cached):
    cents: int = 0
    lines: Any = None
    unused: list[int] = field(default_factory=list[int])


def records_of(paper: Any) -> list[Any]:
    _, by_name, in_set = paper.lines
    return [paper, *by_name.values(), *in_set]


def taxes_of(paper: Any) -> list[int]:
    return [record.tax for record in records_of(paper) if record.lock is not None]


class Handlers:
    state: Any
    context: Any
    copies = stored_list(ModelLine)
    by_tax = index(lambda paper: paper.tax)

    async def issue(self, padding: int) -> None:
        self.state.cents = 100
        self.state.lines = ["x" * padding, {"a": ModelLine(cents=200), "b": StructLine(300)}, {FrozenLine(400)}]

    async def writing(self) -> list[int]:
        return taxes_of(self.state)

    @handler(shares_commit=True)
    async def sharing(self) -> list[int]:
        return taxes_of(self.state)

    @handler(read_only=True)
    async def reading(self) -> list[int]:
        return taxes_of(self.state)

    @handler(background=True)
    async def in_background(self) -> list[int]:
        return taxes_of(self.state)

    @handler(resumable=True)
    async def in_workflow(self) -> list[int]:
        await self.context.until(lambda: taxes_of(self.state), name="taxed")
        taxes: list[int] = await self.context.step("taxes", self.writing)
        return taxes

    @handler(read_only=True)
    async def streaming(self) -> AsyncIterator[list[int]]:
        for _ in range(2):
            yield taxes_of(self.state)
            await asyncio.sleep(1)

    async def slowly(self) -> None:
        await asyncio.sleep(2)
        self.state.cents += 1

    async def tokens(self) -> list[UUID]:
        return [record.token for record in records_of(self.state)]

    @handler(read_only=True)
    async def cheating(self) -> None:
        taxes_of(self.state)
        self.state.lines[1]["a"].cents += 1

    async def failing(self) -> None:
        self.state.cents = self.state.lines[1]["a"].cents = 0
        raise ValueError(taxes_of(self.state))

    async def copy(self: Any) -> int:
        line = ModelLine(cents=500)
        assert line.tax == 50
        await self.copies.append(line)
        return line.tax


class ModelInvoice(Handlers, DurableActor[ModelPaper], name="cached.ModelInvoice", sql_view="model_invoices"):
    pass


class PlainInvoice(Handlers, DurableActor[PlainPaper], name="cached.PlainInvoice"):
    pass


TAXES = [10, 20, 30, 40]
both_states = pytest.mark.parametrize("cls", [ModelInvoice, PlainInvoice])


async def issued(c: Cluster, cls: Any, key: str = "a", padding: int = 0) -> Any:
    invoice = c.ref(cls, key)
    await invoice.issue(padding)
    return invoice


def errors(c: Cluster) -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level == "error"]


@both_states
@pytest.mark.parametrize("padding", [0, CHECKED_BYTES])
@simulated
async def test_every_kind_of_handler_can_read_one(cls: Any, padding: int) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        for name in ("writing", "sharing", "reading", "in_background", "in_workflow"):
            invoice = await issued(c, cls, name, padding)
            assert await asyncio.gather(*(getattr(invoice, name)() for _ in range(4))) == [TAXES] * 4
            await invoice.slowly()
        assert await invoice.copy() == 50
        assert not errors(c)


@both_states
@simulated
async def test_a_stream_that_reads_one_does_not_spoil_the_turn_beside_it(cls: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        invoice = await issued(c, cls)
        stream = invoice.streaming()
        assert await anext(stream) == TAXES
        writing = submit(invoice.slowly)
        assert [taxes async for taxes in stream] == [TAXES]
        await writing


@both_states
@simulated
async def test_a_nested_value_is_stored_and_that_of_the_state_is_not(cls: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        invoice = await issued(c, cls)
        tokens = await invoice.tokens()
        assert await invoice.reading() == TAXES
        assert await invoice.tokens() == tokens
        state: Any = await c.read(invoice)
        saved = records_of(state)
        assert [set(record.__dict__) & {"tax", "token"} for record in saved] == [set(), {"token"}, {"token"}, {"token"}]
        assert [record.token for record in saved[1:]] == tokens[1:]


@both_states
@simulated
async def test_a_real_change_is_still_undone_with_what_was_computed_from_it(cls: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        invoice = await issued(c, cls)
        with pytest.raises(ValueError, match=r"\[0, 0, 30, 40\]"):
            await invoice.failing()
        with pytest.raises(RuntimeError, match="is read_only, but changed"):
            await invoice.cheating()
        assert await invoice.writing() == TAXES

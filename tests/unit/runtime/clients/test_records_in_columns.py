"""A client's many records travel in columns, and meet the same validators and limits as single ones."""

import random
import uuid
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest

from ringcast import Actor, CodecError, NodeConfig, using
from ringcast.testing import cluster, simulated

checked = Counter[str]()


class Kind(StrEnum):
    BOOK = "book"
    TOOL = "tool"


@dataclass
class Line:
    count: int
    detail: Any = None

    def __post_init__(self) -> None:
        checked["line"] += 1
        if self.count < 0:
            raise ValueError("the count is negative")


class Order(pydantic.BaseModel):
    count: int = pydantic.Field(ge=0)
    detail: Any = None
    name: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def stripped(cls, name: str) -> str:
        return name.strip()


class Part(msgspec.Struct):
    count: int
    detail: Any = None

    def __post_init__(self) -> None:
        if self.count < 0:
            raise ValueError("the count is negative")


class Span(NamedTuple):
    number: int
    detail: Any = None


class Desk(Actor, expose=True):
    async def echo(self, records: list[Line | Order | Part | Span], kind: Kind = Kind.BOOK) -> Any:
        return records

    async def count(self, records: list[Line]) -> int:
        return len(records)


def generated(rng: random.Random, levels: int) -> Any:
    """Return a function that makes records which are mostly alike. Few have been changed behind their validators."""
    leaves: list[Any] = [
        uuid.uuid4,
        lambda: datetime.now(UTC),
        lambda: Decimal("1.5"),
        lambda: Kind.TOOL,
        lambda: {1: 2},
    ]
    inner = generated(rng, levels - 1) if levels and rng.random() < 0.6 else rng.choice(leaves)
    detail = rng.choice([inner, lambda: [inner() for _ in range(rng.randrange(3))]])
    cls: Any = rng.choice([Line, Order, Part, Span])

    def make() -> Any:
        record: Any = Span(1, detail()) if cls is Span else cls(count=1, detail=detail())
        if cls is not Span and rng.random() < 0.01:
            record.count = -1
        if cls is Order and rng.random() < 0.1:
            record.name = " padded "
        return record

    return make


async def outcome(desk: Desk, records: list[Any]) -> object:
    try:
        answer = await desk.echo(records)
    except CodecError as error:
        return type(error), "refuses what a client has sent" in str(error)
    return repr(answer), [one.model_fields_set for one in answer if isinstance(one, Order)]


@simulated(tls=True)
async def test_generated_records_arrive_or_are_refused_as_they_would_be_one_by_one() -> None:
    rng = random.Random(0)
    refused = 0
    async with cluster(2) as c:
        client = await c.client()
        for number in range(40):
            make = generated(rng, 2)
            records = [make() for _ in range(rng.randrange(12, 30))]
            desk = client.ref(Desk, number)
            in_columns = await outcome(desk, records)
            assert in_columns == await outcome(using(desk, idempotency_key="has no columns"), records)
            refused += in_columns == (CodecError, True)
    assert 3 < refused < 30


@simulated(tls=True)
async def test_the_constructor_of_a_usual_record_runs_once() -> None:
    async with cluster(1) as c:
        client = await c.client()
        lines = [Line(number, {number: None}) for number in range(50)]
        checked.clear()
        assert await client.ref(Desk, 1).count(lines) == 50
        assert checked["line"] == 50


@simulated(tls=True)
async def test_the_limit_of_values_counts_each_record() -> None:
    async with cluster(1, config=NodeConfig(client_max_values=10_000)) as c:
        client = await c.client()
        assert await client.ref(Desk, 1).count([Line(1)] * 500) == 500
        with pytest.raises(CodecError, match="max_values"):
            await client.ref(Desk, 1).count([Line(1)] * 700)


@dataclass
class Signup:
    email: str
    form: dict[str, Any]

    def __post_init__(self) -> None:
        checked["signup"] += 1
        self.email = self.email.strip()
        if self.form.pop("is_admin", False):
            raise ValueError("nobody may sign up as an admin")


class Visit(pydantic.BaseModel):
    page: str

    @pydantic.field_validator("page")
    @classmethod
    def stripped(cls, page: str) -> str:
        checked["visit"] += 1
        return page.strip()


class Reception(Actor, expose=True):
    async def count(self, records: list[Signup] | list[Visit]) -> int:
        return len(records)


@pytest.mark.parametrize("length", [2, 50])
@simulated(tls=True)
async def test_a_refused_record_gets_no_second_try_with_what_its_validator_has_left(length: int) -> None:
    async with cluster(1) as c:
        client = await c.client()
        signups = [Signup("ann@example.com", {}) for _ in range(length)]
        signups[-1].form["is_admin"] = True
        with pytest.raises(CodecError, match="nobody may sign up as an admin"):
            await client.ref(Reception, 1).count(signups)


@simulated(tls=True)
async def test_a_record_that_its_validator_changes_is_validated_twice() -> None:
    async with cluster(1) as c:
        client = await c.client()
        signups = [Signup("", {}) for _ in range(50)]
        visits = [Visit.model_construct(page=" /home ") for _ in range(50)]
        for signup in signups:
            signup.email = " ann@example.com "
        checked.clear()
        await client.ref(Reception, 1).count(signups)
        await client.ref(Reception, 1).count(visits)
        assert checked == {"signup": 100, "visit": 100}

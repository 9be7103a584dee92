"""Clients' records and exceptions pass through their constructors when decoded; members' do not."""

from __future__ import annotations

import enum
import functools
from collections.abc import AsyncIterator
from dataclasses import InitVar, dataclass, field
from pathlib import Path
from typing import Annotated, Any, Generic, NamedTuple, TypeVar
from uuid import UUID, uuid4

import msgspec
import numpy as np
import pydantic
import pytest
import pytest_asyncio

from ringcast import Actor, CallError, CodecError, MailboxFull, using
from tests.unit.runtime.outside import Outside, outside

T = TypeVar("T")


class Rank(enum.Enum):
    GUEST = "guest"
    OWNER = "owner"


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass
class Booking:
    seats: int
    note: str = ""
    is_paid: bool = field(init=False, default=False)

    def __post_init__(self) -> None:
        if self.seats < 1:
            raise ValueError("a booking has at least one seat")
        self.note = self.note.strip()

    @functools.cached_property
    def price(self) -> int:
        return 10 * self.seats


@dataclass(frozen=True, slots=True, kw_only=True)
class Seat:
    row: int
    id: UUID = field(init=False, default_factory=uuid4)

    def __post_init__(self) -> None:
        if self.row < 0:
            raise ValueError("rows count from 0")


@dataclass
class Box(Generic[T]):  # noqa: UP046 - users write this too
    inside: T
    size: int = 1

    def __post_init__(self) -> None:
        if self.size < 0:
            raise ValueError("no box is smaller than nothing")


@dataclass(init=False)
class Tagged:
    tag: str

    def __init__(self, tag: str) -> None:
        if " " in tag:
            raise ValueError("a tag is one word")
        self.tag = tag


@dataclass
class Cents:
    """Converts euros to cents, so its constructor is not idempotent."""

    amount: int

    def __post_init__(self) -> None:
        self.amount *= 100


@dataclass
class Login:
    """Takes a password that is not stored as a field."""

    name: str
    password: InitVar[str]
    digest: int = field(init=False)

    def __post_init__(self, password: str) -> None:
        self.digest = len(password)


@dataclass
class Salted:
    name: str
    salt: InitVar[int] = 0
    digest: int = field(init=False)

    def __post_init__(self, salt: int) -> None:
        self.digest = len(self.name) + salt


@dataclass
class Final:
    is_over: bool = False

    def __post_init__(self) -> None:
        if self.is_over:
            raise SystemExit(1)


class Point(NamedTuple):
    x: int
    y: int = 0


class Corner(Point):
    def __new__(cls, x: int, y: int = 0) -> Corner:
        if x < 0:
            raise ValueError("corners are right of the origin")
        return super().__new__(cls, x, y)


class Person(pydantic.BaseModel):
    age: int = pydantic.Field(ge=0, alias="years")
    names: list[str] = []
    nick: str = None  # type: ignore[assignment]
    _is_admin: bool = pydantic.PrivateAttr(default=False)

    @property
    def is_admin(self) -> bool:
        return self._is_admin


class Ages(pydantic.RootModel[list[Annotated[int, pydantic.Field(ge=0)]]]):
    pass


@pydantic.dataclasses.dataclass
class Coin:
    value: int = pydantic.Field(gt=0, alias="worth")


class Order(msgspec.Struct, rename="camel"):
    line_count: Annotated[int, msgspec.Meta(ge=1)]
    rights: Rights = Rights.READ


class Pair(msgspec.Struct, array_like=True, frozen=True):
    left: int
    right: int = 0

    def __post_init__(self) -> None:
        if self.left > self.right:
            raise ValueError("left is not right")


class Upload(pydantic.BaseModel):
    """Has fields that decode their input."""

    parts: pydantic.Json[list[int]]
    data: pydantic.Base64Bytes | None = None


class Own(pydantic.BaseModel):
    """Has a constructor of its own, and a field that pydantic knows by its alias."""

    user: int = pydantic.Field(alias="userId")

    def __init__(self, **data: Any) -> None:
        super().__init__(**data)


class Shape(msgspec.Struct, tag=True, array_like=True):
    sides: int
    name: str = None  # type: ignore[assignment]


class Loose(msgspec.Struct):
    name: str = None  # type: ignore[assignment]
    sides: int = 4


@dataclass
class Spent(Exception):
    """Does not call ``super().__init__``, so `args` holds the constructor's arguments."""

    cents: int
    whose: str = "ann"


class Coded(Exception):
    """Defines its own ``__reduce__``."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.of = code, text

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.of


class SoldOut(Exception):
    def __init__(self, seats: int) -> None:
        if seats < 0:
            raise ValueError("no hall has fewer seats than none")
        super().__init__(f"{seats} seats are left")
        self.seats = seats


class Plain(Exception):
    is_admin = False


class Hall(Actor, expose=True):
    async def keep(self, value: Any) -> Any:
        return value

    async def fields(self, value: Any) -> dict[str, Any]:
        """Return the fields as the handler sees them; a returned record would be rebuilt by the client."""
        names = ("is_paid", "price", "id", "is_admin", "digest", "note", "args", "__notes__")
        return {name: getattr(value, name) for name in names if hasattr(value, name)}


@pytest_asyncio.fixture
async def out(tmp_path: Path) -> AsyncIterator[Outside]:
    async with outside(tmp_path, remote=False) as found:
        yield found


@pytest_asyncio.fixture
async def hall(out: Outside) -> AsyncIterator[Hall]:
    async with out.client() as client:
        yield client.ref(Hall, "one")


def changed(value: Any, /, **values: Any) -> Any:
    """Return a record with fields overwritten, bypassing its constructor."""
    for name, new in values.items():
        object.__setattr__(value, name, new)
    return value


HONEST: list[Any] = [
    Booking(2, " by the door "),
    Box[int](3),
    Box([Box(Booking(1)), {"a": Point(1, 2)}]),
    Tagged("one"),
    Salted("ann"),
    Point(1),
    Corner(1, 2),
    Person(years=3, names=["ann"]),
    Person(years=3),
    Ages([1, 2]),
    Ages([]),
    Coin(worth=2),
    Order(1, Rights.READ | Rights.WRITE),
    Pair(1, 2),
    Upload.model_validate({"parts": "[1, 2]", "data": b"aGk="}),
    Own(userId=1),
    Shape(3),
    Loose(),
    Spent(3, "bob"),
    Spent(cents=3),
    Rank.OWNER,
    Rights.READ | Rights.WRITE,
]


async def test_valid_records_arrive_unchanged(hall: Hall) -> None:
    assert await hall.keep(HONEST) == HONEST
    assert (await hall.keep(Person(years=3))).model_fields_set == {"age"}
    array = Box(np.array([1.0, np.nan]))
    assert np.array_equal((await hall.keep(array)).inside, array.inside, equal_nan=True)


WRONG: list[Any] = [
    changed(Booking(2), seats=-4),
    changed(Seat(row=1), row=-1),
    changed(Box(1), size=-1),
    changed(Tagged("one"), tag="two words"),
    changed(Final(), is_over=True),
    Corner._make([-1, 0]),
    Person.model_construct(age=-3),
    Person.model_construct(age="three"),
    Ages.model_construct([-1]),
    changed(Coin(worth=2), value=0),
    Order(0),
    Order("many"),  # type: ignore[arg-type]
    changed(SoldOut(1), seats=-1),
]


@pytest.mark.parametrize("remote", [False, True])
async def test_constructor_validation_applies_at_any_depth(remote: bool, tmp_path: Path) -> None:
    async with outside(tmp_path, remote=remote) as out, out.client() as client:
        hall = client.ref(Hall, "one")
        for wrong in WRONG:
            for sent in (wrong, [wrong], {"a": (1, wrong)}, Box(wrong), Person.model_construct(age=1, names=[wrong])):
                with pytest.raises(CodecError, match=rf"node {out.owner.id}: .* refuses what a client has sent"):
                    await hall.keep(sent)
        assert await hall.keep(1) == 1


async def test_a_client_cannot_set_derived_fields(hall: Hall) -> None:
    booking = changed(Booking(2, "by the door"), note=" at the bar ")
    vars(booking)["price"] = 0
    assert await hall.fields(booking) == {"is_paid": False, "price": 20, "note": "at the bar"}
    person = Person(years=3)
    person._is_admin = True
    for record, name in ((changed(booking, is_paid=True), "is_paid"), (Seat(row=1), "id"), (person, "_is_admin")):
        with pytest.raises(CodecError, match=rf"something else of the {name} .*trust_clients\('{name}'\)"):
            await hall.fields(record)


async def test_a_constructor_that_would_change_a_record_again_refuses_it(hall: Hall) -> None:
    with pytest.raises(CodecError, match="makes something else of the amount that it has"):
        await hall.keep(Cents(3))
    with pytest.raises(CodecError, match="its constructor takes 'password', which is missing"):
        await hall.keep(Login("ann", "secret"))
    with pytest.raises(CodecError, match="makes something else of the digest"):
        await hall.keep(Salted("ann", 7))


async def test_exceptions_are_made_by_their_classes_too(hall: Hall) -> None:
    error = SoldOut(3)
    error.add_note("on Sunday")
    assert await hall.fields(error) == {"args": ("3 seats are left",), "__notes__": ["on Sunday"]}
    plain = Plain("no", 1)
    plain.is_admin = True
    assert await hall.fields(plain) == {"args": ("no", 1), "is_admin": False}
    assert (await hall.fields(KeyError("a")))["args"] == ("a",)
    missing = await hall.keep(FileNotFoundError(2, "there is none", "till.txt"))
    assert (missing.errno, missing.filename) == (2, "till.txt")
    assert (await hall.keep(ImportError("none", name="till"))).name == "till"
    assert (await hall.fields(Coded(3, "late")))["args"] == ("3: late",)
    full = await hall.keep(MailboxFull("full", actor="Cart['ann']"))
    assert (str(full), full.actor) == ("full (maybe executed)", "Cart['ann']")
    with pytest.raises(CodecError, match="CallError has fields of the wrong type"):
        await hall.keep(changed(MailboxFull("full"), certainty="none"))
    with pytest.raises(CodecError, match="makes something else of the arguments"):
        await hall.keep(changed(SoldOut(3), args=("4 seats are left",)))


async def test_records_from_members_skip_the_constructor(out: Outside) -> None:
    hall = out.gateway.ref(Hall, "one")
    assert await hall.keep(Cents(3)) == Cents(3)
    assert (await hall.fields(changed(Booking(2), is_paid=True)))["is_paid"] is True


async def test_a_retry_is_matched_by_its_arguments_before_construction(hall: Hall) -> None:
    seat = Seat(row=1)
    object.__delattr__(seat, "id")  # so each construction draws another
    first, again = [(await using(hall, idempotency_key="k").fields(seat))["id"] for _ in range(2)]
    assert first == again
    with pytest.raises(CallError, match="other arguments"):
        await using(hall, idempotency_key="k").fields(changed(seat, row=2))

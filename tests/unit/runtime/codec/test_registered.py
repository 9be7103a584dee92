"""Types that an application registers, and what clients may send because a hint names it or a class trusts them."""

# ruff: noqa: UP037 - users quote annotations too

# pyright: reportInvalidTypeForm=false, reportUnknownMemberType=false, reportUnknownParameterType=false

import re
import sys
from collections.abc import AsyncIterator
from dataclasses import InitVar, dataclass, field
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
import pytest_asyncio

from ringcast import CodecError, DurableActor, handler, register, trust_clients
from ringcast.runtime.codec.extensions import Code
from tests.unit.runtime.codec.samples import extension, make_codec
from tests.unit.runtime.outside import Outside, outside

schemas: Any = sys.modules.setdefault("beside_the_actors", ModuleType("beside_the_actors"))
"""A module outside the actors' package, as an application's `schemas.py` is."""
exec(
    """
import dataclasses, enum, typing, pydantic
class Size(enum.Enum): SMALL = 1
@dataclasses.dataclass
class Line: size: "Size | None"
class Order(pydantic.BaseModel): lines: dict[str, list[Line]]
class Wrapped(typing.NamedTuple): count: int
Alias = typing.NewType("Alias", Wrapped)
@dataclasses.dataclass
class Internal: count: int
class Unexposed(pydantic.BaseModel): site: pydantic.FtpUrl
class Own(str):
    @classmethod
    def __get_pydantic_core_schema__(cls, _, make): return make(typing.Annotated[str, pydantic.AfterValidator(cls)])
""",
    schemas.__dict__,
)


class Money:
    def __init__(self, text: str) -> None:
        amount, self.currency = text.split()
        self.cents = int(amount)

    def __str__(self) -> str:
        return f"{self.cents} {self.currency}"

    def __reduce__(self) -> str:
        raise TypeError("no pickle")


register(Money, name="tests.Money", dump=str, load=Money)


class Till(DurableActor[list[Any]], expose=True):
    async def keep(self, value: Any) -> Any:
        self.state = [value]
        return value

    async def kept(self) -> Any:
        return self.state[0]

    async def place(self, order: "schemas.Order | None", count: "schemas.Alias", _: "NotImported" = None) -> Any:  # type: ignore[name-defined]  # noqa: F821
        return order, count

    @handler(expose=False)
    async def closed(self, value: "schemas.Internal") -> None: ...


@pytest_asyncio.fixture
async def out(tmp_path: Path) -> AsyncIterator[Outside]:
    async with outside(tmp_path, remote=True) as found:
        yield found


async def test_a_registered_type_takes_every_path(out: Outside) -> None:
    money = Money("5 EUR")
    async with out.client() as client:
        callers: list[Any] = [out.owner, out.gateway, client]
        for key, caller in enumerate(callers):
            till = caller.ref(Till, key)
            back = await till.keep({"a": (money,)})
            await out.owner.stop(out.owner.ref(Till, key))
            for got in (back["a"][0], (await till.kept())["a"][0]):
                assert (type(got), str(got), got is money) == (Money, "5 EUR", False)
        money.currency = "two words"
        with pytest.raises(CodecError, match=r"`load` that is registered as 'tests.Money' raised ValueError"):
            await client.ref(Till, 0).keep(money)
    await out.gateway.dict("prices", Money).set("tea", Money("3 EUR"))
    assert str(await out.owner.dict("prices", Money).get("tea")) == "3 EUR"


def test_faults_of_a_registration_are_named() -> None:
    class Other: ...

    faults: list[tuple[type, dict[str, Any], str]] = [
        (Other, {"name": "tests.Money"}, "has that name"),
        (Money, {"name": "tests.Cash"}, "is registered as 'tests.Money'"),
        (Other, {"name": ""}, "1 to 256 characters"),
        (Other, {"dump": None}, "take functions"),
        (dict, {}, "built into the codec"),
        (Till, {}, "neither an actor"),
    ]
    for cls, options, says in faults:
        arguments: dict[str, Any] = {"name": "tests.Other", "dump": str, "load": str, **options}
        with pytest.raises(TypeError, match=says):
            register(cls, **arguments)
    with pytest.raises(CodecError, match=r"call ringcast.register\(…, name='tests.Gone'\)"):
        make_codec().unpack(extension(Code.REGISTERED, ["tests.Gone", 1]))
    with pytest.raises(CodecError, match=r"frame\[0\] cannot travel: the `dump` .* raised AttributeError"):
        make_codec().pack([Money.__new__(Money)])


async def test_a_client_may_send_what_the_hints_of_exposed_handlers_name(out: Outside) -> None:
    order, count = schemas.Order(lines={"a": [schemas.Line(schemas.Size.SMALL)]}), schemas.Wrapped(1)
    async with out.client() as client:
        till = client.ref(Till, "one")
        assert await till.place(order, count) == (order, count)
        for value in (schemas.Internal(1), schemas.Unexposed(site="ftp://a.example"), schemas.Own("a")):
            with pytest.raises(CodecError, match="came from a client"):
                await till.keep(value)


@trust_clients("id", "_made")
@dataclass(frozen=True)
class Order:
    count: int
    id: UUID = field(init=False, default_factory=uuid4)
    is_paid: bool = field(init=False, default=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_made", uuid4())
        if self.count < 1:
            raise ValueError("too few")


@trust_clients("cents")
class Price(msgspec.Struct):
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


@trust_clients("_token")
class Session(pydantic.BaseModel):
    _token: UUID = pydantic.PrivateAttr(default_factory=uuid4)


@trust_clients()
@dataclass
class Login:
    password: InitVar[str]
    digest: int = field(init=False)

    def __post_init__(self, password: str) -> None:
        self.digest = len(password)


class AdminLogin(Login): ...


class Offer(pydantic.BaseModel):
    """Its validator cannot read its own result, but its serializer writes what the validator reads."""

    tags: list[str]

    @pydantic.field_validator("tags", mode="before")
    @classmethod
    def split(cls, text: str) -> list[str]:
        return text.split(",")


class WrittenOffer(Offer):
    @pydantic.field_serializer("tags")
    def join(self, tags: list[str]) -> str:
        return ",".join(tags)


async def test_a_class_says_what_clients_may_set(out: Outside) -> None:
    async with out.client() as client:
        till, order = client.ref(Till, "one"), Order(1)
        for value in (Price(1), Session(), Login("secret"), WrittenOffer.model_validate({"tags": "a,b"})):
            assert await till.keep(value) == value
        assert vars(await till.keep(order)) == vars(order) | {"is_paid": False}
        refused: list[tuple[object, str]] = [
            (changed(Order(1), count=0), "too few"),
            (changed(Order(1), is_paid=True), "trust_clients('is_paid')"),
            (AdminLogin("secret"), "trust_clients()"),
            (Offer.model_validate({"tags": "a,b"}), "trust_clients()"),
            (WrittenOffer.model_construct(tags=["a,b"]), "refuses"),
        ]
        for wrong, says in refused:
            with pytest.raises(CodecError, match=re.escape(says)):
                await till.keep(wrong)


def changed(record: object, **values: object) -> object:
    vars(record).update(values)
    return record


class Pair(NamedTuple):
    left: int


def test_wrong_use_of_trust_clients_fails_at_once() -> None:
    wrong: Any = trust_clients
    with pytest.raises(TypeError, match="takes names of fields"):
        wrong(Order)
    for cls, says in ((Order, "no such field"), (Money, "above @dataclass"), (Pair, "named tuple")):
        with pytest.raises(TypeError, match=says):
            trust_clients("nothing")(cls)


def stamp(record: Any) -> None:
    record.made = uuid4()


def test_a_trusted_name_that_a_helper_may_set_is_accepted() -> None:
    @dataclass
    class Stamped:
        def __post_init__(self) -> None:
            stamp(self)

    assert trust_clients("made")(Stamped) is Stamped

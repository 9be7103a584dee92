"""`as_pydantic` gives what pydantic would write, and JSON that PostgreSQL takes; no form has an object's address."""

from __future__ import annotations

import base64
import enum
import hashlib
import json
import re
import typing
from dataclasses import dataclass
from datetime import UTC, timedelta, timezone
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final, NamedTuple

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from typing_extensions import TypedDict

from ringcast import register
from ringcast.runtime.durable.rows.json_forms import as_pydantic, json_bytes, json_text, plain

if TYPE_CHECKING:
    from decimal import Decimal


class Status(enum.StrEnum):
    OPEN = "open"


class Rank(enum.IntEnum):
    HIGH = 3


@dataclass
class Box:
    content: Any


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents


register(Money, name="json_forms.Money", dump=lambda money: money.cents, load=Money)


class Account(pydantic.BaseModel, arbitrary_types_allowed=True):
    content: Any = None
    password: pydantic.SecretStr = pydantic.SecretStr("secret")
    hidden: str = pydantic.Field(default="secret", exclude=True)


class Point(msgspec.Struct):
    x: int


_TEXTS = st.text(st.characters(min_codepoint=1, codec="utf-8"))
_ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=-5, minutes=-30))])
_KEYS = st.one_of(_TEXTS, st.integers(), st.booleans(), st.uuids(), st.dates(), st.sampled_from([*Status, *Rank]))
_SCALARS = st.one_of(
    _KEYS,
    st.none(),
    st.floats(),
    st.decimals(allow_nan=False),
    st.datetimes(timezones=_ZONES),
    st.times(timezones=_ZONES),
    st.timedeltas(timedelta(-9999), timedelta(9999)),
    st.ip_addresses(),
)
_VALUES = st.recursive(
    _SCALARS,
    lambda inner: st.one_of(
        st.lists(inner), st.tuples(inner), st.frozensets(_KEYS), st.dictionaries(_KEYS, inner), st.builds(Box, inner)
    ),
    max_leaves=6,
)


@settings(max_examples=300, deadline=None)
@given(_VALUES)
def test_any_value_is_written_as_pydantic_would(value: Any) -> None:
    assert json.loads(json_text(value)) == json.loads(pydantic.TypeAdapter[Any](Any).dump_json(value))
    assert json.loads(json_text(model := Account(content=value))) == json.loads(model.model_dump_json())
    assert json.loads(json_bytes(model, Account)) == json.loads(json_text(model))


class Reading(pydantic.BaseModel, ser_json_inf_nan="constants"):
    number: float | int = 0.0
    content: Any = None


@pytest.mark.parametrize(
    "value",
    [float("nan"), -float("inf"), 10**4300, 10**4300 - 1, "a\x00", "\\u0000", "\ud800", b"\xff", {1: "a", "1": "b"}],
    ids=range(9),
)
def test_the_quick_way_for_models_replaces_the_same_values(value: Any) -> None:
    number = value if isinstance(value, float | int) else 0
    for model in (Reading(content=[value]), Reading(number=number), Account(content=Box(value))):
        assert json_bytes(model, type(model)) == json_text(model, type(model)).encode()


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ({"a\x00": "\ud800é", None: 1, (1, "b"): 2}, {"a\ufffd": "\ufffdé", "None": 1, "1,b": 2}),
        ([float("nan"), np.float32("inf"), np.int64(5), np.arange(2000)], [None, None, 5, [*range(2000)]]),
        ([b"\xff\x00", Money(5), Point(1), 1 + 2j, re.compile("a+")], ["ff00", 5, {"x": 1}, "1+2j", "a+"]),
        ([timedelta(0), timedelta(400, 3601.5), timedelta(seconds=-60)], ["PT0S", "P1Y35DT1H1.5S", "-PT1M"]),
        (object(), "<object object>"),
    ],
)
def test_values_that_pydantic_or_postgresql_refuse(value: Any, written: Any) -> None:
    assert as_pydantic(value) == written
    assert as_pydantic(Account(content=value)) == {"content": written, "password": "**********"}


def test_the_plain_form_stays_and_loses_nothing() -> None:
    value = Box([Status.OPEN, timedelta(1), Money(5), np.arange(2000), object(), b"\xff"])
    shown = ["OPEN", "1 day, 0:00:00", 5, [*range(2000)], "<object object>", "ff"]
    assert plain(value, bytes.hex) == {"content": shown}


PNG, CARD, MASK = b"\x89PNG", "4111 1111 1111 1111", "**** 1111"


def mask(card: str) -> str:
    return f"**** {card[-4:]}"


Masked = Annotated[str, pydantic.PlainSerializer(mask, when_used="json")]
Hidden = Annotated[str, pydantic.Field(exclude=True)]


class Scan(pydantic.BaseModel):
    card: Masked = CARD
    image: bytes = PNG


class Wrapped(Scan):
    @pydantic.model_serializer(mode="wrap")
    def with_mark(self, handler: Any) -> Any:
        return handler(self) | {"mark": b"\xff"}


class Tree(Scan):
    children: list[Tree] = []


class Open(Scan, extra="allow"):
    pass


class Encoded(pydantic.BaseModel, ser_json_bytes="base64"):
    image: bytes = b"\xff\xff\x00"


class Signed(pydantic.BaseModel):
    image: bytes = PNG

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @property
    def digest(self) -> bytes:
        return hashlib.sha256(self.image).digest()


@pydantic.dataclasses.dataclass
class Checked:
    card: Masked = CARD
    image: bytes = PNG


@dataclass
class Marked:
    card: Masked = CARD
    image: bytes = PNG
    note: Hidden = "secret"


class Keyed(TypedDict):
    card: Masked
    image: bytes


class Pair(NamedTuple):
    name: str
    image: bytes


@dataclass
class Payload:
    data: bytes


SCAN = {"card": MASK, "image": PNG.hex()}
Base64 = Annotated[bytes, pydantic.PlainSerializer(lambda data: base64.b64encode(data).decode())]
Upper = Annotated[bytes, pydantic.WrapSerializer(lambda data, handler: handler(data).upper())]


HINTED: list[tuple[Any, Any, Any]] = [
    (bytes, PNG, PNG.hex()),
    (bytes, b"ab", "6162"),
    (bytes, b"\xab", "ab"),
    (pydantic.Base64Bytes, PNG, "iVBORw=="),
    (typing.Literal[b"ab"], b"ab", "6162"),
    (Any, {b"k": [b"ab", bytearray(b"ab")]}, {"6b": ["6162", "6162"]}),
    (Any, Box(Scan(image=b"ab")), {"content": {"card": MASK, "image": "6162"}}),
    (Any, Marked(), SCAN),
    (list[Scan], [Scan(image=b"ab")], [{"card": MASK, "image": "6162"}]),
    (Keyed, {"card": CARD, "image": b"ab"}, {"card": MASK, "image": "6162"}),
    (Checked, Checked(image=b"ab"), {"card": MASK, "image": "6162"}),
    (dict[str, str | Payload], {"a": Payload(b"ab"), "b": "\ud800"}, {"a": {"data": "6162"}, "b": "\ufffd"}),
    (Base64, PNG, "iVBORw=="),
    (Upper, PNG, "89504E47"),
    (dict[bytes, list[bytes | None]], {PNG: [PNG, b"a", None]}, {PNG.hex(): [PNG.hex(), "61", None]}),
    (dict[str, int], {"\ud800": 1}, {"\ufffd" * 3: 1}),  # pydantic replaces each byte in a key
    (list[bytes | Masked], [CARD, PNG], [MASK, PNG.hex()]),
    (list[bytes | Signed | Scan], [Scan(), PNG], [SCAN, PNG.hex()]),
    (Any, {"a": (Scan(), timedelta(seconds=2), Box(PNG))}, {"a": [SCAN, 2.0, {"content": PNG.hex()}]}),
    (pydantic.SerializeAsAny[Scan], Tree(), SCAN | {"children": []}),
    (Tree, Tree(children=[Tree()]), SCAN | {"children": [SCAN | {"children": []}]}),
    (Wrapped, Wrapped(), SCAN | {"mark": "ff"}),
    (Open, Open.model_validate({"more": [PNG]}), SCAN | {"more": [PNG.hex()]}),
    (Encoded, Encoded(), {"image": "__8A"}),
    (Signed, Signed(), {"image": PNG.hex(), "digest": hashlib.sha256(PNG).hexdigest()}),
    (pydantic.RootModel[list[bytes]], pydantic.RootModel[list[bytes]]([PNG]), [PNG.hex()]),
    (Checked, Checked(), SCAN),
    (Marked, Marked(), SCAN),
    (Keyed, {"card": CARD, "image": PNG}, SCAN),
    (Pair, Pair("a", PNG), ["a", PNG.hex()]),
]


@pytest.mark.parametrize(("hint", "value", "written"), HINTED)
def test_bytes_are_hexadecimal_and_change_nothing_else(hint: Any, value: Any, written: Any) -> None:
    config = pydantic.ConfigDict(ser_json_timedelta="float")
    fields: dict[str, Any] = {"scan": (Scan, Scan()), "wait": (timedelta, timedelta(seconds=1)), "part": (hint, ...)}
    model = pydantic.create_model("Holder", __config__=config, **fields).model_construct(part=value)
    assert as_pydantic(model) == {"scan": SCAN, "wait": 1.0, "part": written}


@pytest.mark.parametrize("data", [b"ab", b"\xab", b"", b"\x00"])
def test_bytes_have_one_form(data: bytes) -> None:
    assert as_pydantic([data, bytearray(data), memoryview(data), {data: 1}]) == [*[data.hex()] * 3, {data.hex(): 1}]
    for value in (Scan(image=data), Marked(image=data), Checked(image=data)):
        assert json.loads(json_bytes(value, type(value))) == {"card": MASK, "image": data.hex()}


@pytest.mark.parametrize("image", [b"text", PNG])
def test_a_value_is_never_written_without_its_serializer(image: bytes) -> None:
    class Failing(pydantic.BaseModel):
        image: bytes
        card: str = CARD

        @pydantic.field_serializer("card", when_used="json")
        def mask(self, card: str) -> str:
            raise ValueError("no mask")

    for value in (Failing(image=image), Account(content=[PNG, Failing(image=image)])):
        with pytest.raises(ValueError, match="no mask"):
            json_text(value)


@dataclass
class Decorated:
    card: str = CARD
    note: str = pydantic.Field("secret", exclude=True)
    price: Any = None

    @pydantic.field_serializer("card")
    def mask(self, card: str) -> str:
        return mask(card)


@dataclass
class Bounded:
    count: Annotated[int, pydantic.Field(gt=0)]
    box: Box


@dataclass
class Crate(Box):
    label: str


def test_marks_outside_models_are_heeded() -> None:
    assert as_pydantic(Box([Marked()])) == {"content": [SCAN]}
    assert as_pydantic(Decorated(note="secret", price=Money(5))) == {"card": MASK, "price": 5}
    assert json.loads(json_text({"card": CARD, "image": PNG}, Keyed)) == SCAN
    assert json.loads(json_text([CARD], list[Masked])) == [MASK]


def test_a_dataclass_without_marks_keeps_the_fields_of_subclasses() -> None:
    assert as_pydantic(Bounded(1, Crate(2, "a"))) == {"count": 1, "box": {"content": 2, "label": "a"}}


class Payment(pydantic.BaseModel):
    card: str = CARD


class MaskedPayment(Payment):
    card: Masked = CARD


class Totals(typing.TypedDict):
    cents: int


class MarkedStruct(msgspec.Struct):
    card: Masked = CARD
    note: Hidden = "secret"


@dataclass
class Ledger:
    totals: Totals
    fee: Decimal | None
    pin: Annotated[Decimal | int, pydantic.Field(exclude=True)]
    card: Masked
    payment: Payment
    attached: Any


@dataclass
class DecoratedLedger(Decorated):
    payment: Payment | None = None


@dataclass
class Summarized:
    card: Masked = CARD

    @pydantic.model_serializer(mode="wrap")
    def summary(self, handler: Any) -> str:
        return f"card {handler(self)['card']}"


def test_a_mark_on_one_field_changes_no_other_field() -> None:
    ledger = Ledger({"cents": 5}, None, 1234, CARD, MaskedPayment(), [Marked(), MarkedStruct(), Summarized()])
    assert as_pydantic(ledger) == {
        "totals": {"cents": 5},
        "fee": None,
        "card": MASK,
        "payment": {"card": MASK},
        "attached": [SCAN, {"card": MASK}, f"card {MASK}"],
    }
    decorated = DecoratedLedger(note="secret", price=Marked(), payment=MaskedPayment())
    assert as_pydantic(decorated) == {"card": MASK, "price": SCAN, "payment": {"card": MASK}}


class MaskedTotals(typing.TypedDict):
    card: Masked
    cents: int


@dataclass
class Unusual:
    """pydantic refuses each of these annotations as it is."""

    totals: list[MaskedTotals | None]
    card: Final[Masked] = CARD
    example: ClassVar[Masked] = CARD


@dataclass
class DecoratedUnusual(Decorated):
    fee: Decimal | None = None  # only type checkers import it
    totals: MaskedTotals | None = None


class Grid(pydantic.BaseModel):
    scan: bytes = b"\xff"
    cells: dict[Any, int] = {(1, 2): 3, None: 4}


@pytest.mark.parametrize(
    ("state", "written"),
    [
        (Box(pydantic.SecretStr("a")), {"content": "**********"}),
        (Box(pydantic.SecretBytes(b"\xff")), {"content": "**********"}),
        (Box(pydantic.AnyUrl("https://shop.example")), {"content": "https://shop.example/"}),
        (Unusual([None, {"card": CARD, "cents": 5}]), {"totals": [None, {"card": MASK, "cents": 5}], "card": MASK}),
        (
            DecoratedUnusual(note="secret", price=Marked(), totals={"card": CARD, "cents": 5}),
            {"card": MASK, "price": SCAN, "fee": None, "totals": {"card": MASK, "cents": 5}},
        ),
        (Grid(), {"scan": "ff", "cells": {"1,2": 3, "None": 4}}),
    ],
)
def test_a_state_has_json_unless_its_own_serializer_raises(state: object, written: object) -> None:
    assert json.loads(json_bytes(state, type(state))) == written


def test_a_huge_integer_costs_only_itself() -> None:
    assert json.loads(json_text([10**5000, 10**4299])) == [None, 10**4299]

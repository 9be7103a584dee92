"""The table in docs/guides/values.md, and the reasons and paths of refusals."""

import asyncio
import collections
import dataclasses
import enum
import importlib
import re
import tracemalloc
from types import SimpleNamespace
from typing import Any, Generic, NamedTuple, Self, TypeVar

import msgspec
import numpy as np
import pydantic
import pytest

from ringcast import CodecError
from ringcast.runtime.codec.extensions import Code
from tests.unit.runtime.codec.samples import ROOT, extension, make_codec

T = TypeVar("T")


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Status(enum.StrEnum):
    OPEN = "open"

    @classmethod
    def _missing_(cls, value: Any) -> Self:
        member = str.__new__(cls, value)
        member._name_, member._value_ = "UNKNOWN", value
        return member


@dataclasses.dataclass(frozen=True, slots=True)
class Item:
    price: object


class Tracked:
    __slots__ = ("__source",)

    def track(self, source: list[str]) -> None:
        object.__setattr__(self, "_Tracked__source", source)


@dataclasses.dataclass(frozen=True)
class Order(Tracked):
    items: object


@dataclasses.dataclass
class Page(Generic[T]):  # noqa: UP046 - users write this too
    items: list[T]


class Point(NamedTuple):
    x: int
    y: int


class Model(pydantic.BaseModel, Generic[T]):  # noqa: UP046 - users write this too
    content: T


class Struct(msgspec.Struct, dict=True):
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


class MyStr(str): ...


class MyInt(int): ...


class MyDict(dict[str, int]): ...


class MyList(list[int]): ...


class Money(str):
    def __new__(cls, amount: int, currency: str) -> Self:
        return super().__new__(cls, f"{amount} {currency}")


class Unloadable:
    def __reduce__(self) -> tuple[Any, ...]:
        return int, ("many",)


def examples() -> list[tuple[str, bool, str]]:
    rows = re.findall(
        r"^\| .* \| (`.*`) \| (\w+) \| (\w+) \|$", (ROOT / "docs/guides/values.md").read_text(), re.MULTILINE
    )
    assert len(rows) > 10
    return [
        (example, has_pickle, outcome)
        for cell, pickled, plain in rows
        for example in re.findall("`(.*?)`", cell)
        for has_pickle, outcome in ((True, pickled), (False, plain))
    ]


def evaluate(example: str) -> Any:
    names: dict[str, Any] = {module: importlib.import_module(module) for module in ("os", "socket", "threading")}
    for module in ("collections", "datetime", "decimal", "fractions", "http", "pathlib", "uuid", "zoneinfo"):
        names |= vars(importlib.import_module(module))
    return eval(example, names | globals())


@pytest.mark.parametrize(("example", "has_pickle", "outcome"), examples())
async def test_the_table_of_values(example: str, has_pickle: bool, outcome: str) -> None:
    codec, value = make_codec(has_pickle), evaluate(example)
    if outcome == "refused":
        with pytest.raises(CodecError, match=r"only where it was created|without pickle") as refused:
            codec.pack(Order([Item(value)]))
        assert refused.value.path == "frame.items[0].price"
        if hasattr(value, "fileno"):
            value.close()
        return
    assert outcome == "equal"
    for back in (*codec.unpack(codec.pack([value, value])), codec.copy(value)):
        assert (back.__class__, repr(back)) == (value.__class__, repr(value))
        assert np.all(back == value)


def test_attributes_that_are_not_fields_are_copied_too() -> None:
    codec, order, struct, source = make_codec(), Order(1), Struct(1), ["web"]
    order.track(source)
    vars(struct)["note"] = "kept"
    for _ in range(2):
        copied: Any = codec.copy(order)
        assert copied._Tracked__source == source
        assert copied._Tracked__source is not source
    assert vars(codec.copy(struct)) == {"note": "kept"}


def test_a_generic_model_arrives_equal_whichever_side_has_parametrized_it() -> None:
    codec, model = make_codec(), Model[int](content=1)
    assert codec.copy(model) == model
    assert codec.unpack(extension(Code.MODEL, [f"{__name__}:Model[int]", model.__getstate__()])) == model


def test_a_member_that_only_the_sender_has_added_is_found_by_its_value() -> None:
    sent = extension(Code.ENUM, [f"{__name__}:Status", "PAUSED", {"value": "paused"}])
    assert make_codec().unpack(sent) == Status("paused")


@pytest.mark.parametrize(
    ("value", "path", "reason"),
    [
        (SimpleNamespace(a=1, b=collections.deque([asyncio.Condition()])), ".b[0]", "asyncio.Condition"),
        (np.array([1, asyncio.Barrier(1)]), ".flat[1]", "asyncio.Barrier"),
        ([Money(5, "EUR")], "[0]", "'currency'"),
        ({"a": Unloadable()}, "['a']", "'many'"),
        ([MyStr("refused by a peer without pickle")], "[0]", "without pickle"),
    ],
)
def test_a_refusal_has_the_true_reason_and_path(value: object, path: str, reason: str) -> None:
    error = make_codec(True).explain_arguments([1, value], {})
    assert error.path == f"args[1]{path}"
    assert reason in str(error)


def test_a_subclass_that_pickle_cannot_rebuild_is_refused_by_the_sender() -> None:
    with pytest.raises(CodecError, match="currency"):
        make_codec(True).pack(Money(5, "EUR"))


@pytest.mark.parametrize("parts", [["deque", range(10**12), None], ["defaultdict", {}, "eval"], ["heap", {}, None]])
def test_malformed_containers_are_refused(parts: list[object]) -> None:
    with pytest.raises(CodecError, match="container"):
        make_codec().unpack(extension(Code.CONTAINER, parts))


@pytest.mark.parametrize(
    ("core", "wrap", "first"),
    [([], list, 1020), ({}, list, 1020), (1, list, 1020), (1, tuple, 97), ("x" * 300_000, tuple, 8)],
    ids=["list", "dict", "int", "tuples", "large"],
)
@pytest.mark.parametrize("is_in_record", [False, True])
def test_the_deepest_value_that_packs_also_unpacks(core: Any, wrap: Any, first: int, is_in_record: bool) -> None:
    codec, value, packed = make_codec(), core, list[bytes]()
    for level in range(first + 10):
        if level >= first:
            try:
                packed.append(codec.pack(Item(value) if is_in_record else value))
            except CodecError:
                break
        value = wrap([value])
    assert 0 < len(packed) < 10
    assert codec.pack(codec.unpack(packed[-1])) == packed[-1]


def test_a_packed_message_does_not_change_with_its_values() -> None:
    codec, table = make_codec(True), SimpleNamespace(a=np.ones(500_000), b=np.ones((500, 500), order="F"))
    raw, view = bytearray(100_000), table.a.view()
    view.flags.writeable = False
    codec.pack(SimpleNamespace())  # imports cloudpickle
    tracemalloc.start()
    try:
        head, parts = codec.pack_parts([Item(table), table.a, view, raw, memoryview(raw).toreadonly()])
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 1.1 * sum(map(len, parts)), "each buffer is copied once"
    table.a[:] = table.b[:] = raw[0] = 2
    item, *arrays, raw_back, view_back = codec.unpack_parts(head, parts)
    assert all((array == 1).all() for array in (item.price.a, item.price.b, *arrays))
    assert raw_back == view_back == bytes(100_000)

"""The codec: values keep their types, and malformed input is a `CodecError`."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import datetime
import decimal
import enum
import pathlib
import pickle
import random
import subprocess
import sys
import traceback
import uuid
import zoneinfo
from typing import Any

import msgpack
import numpy as np
import pytest

from ringcast.actors.naming import wire_name
from ringcast.errors import CodecError
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.extensions import Code
from ringcast.runtime.codec.nesting import MAX_DEPTH
from tests.unit.runtime.codec.samples import (
    ROOT,
    Derived,
    FakeRef,
    FrozenSlotted,
    Item,
    Model,
    NamedPoint,
    Point,
    Slotted,
    Struct,
    extension,
    packb,
    same,
)


class FakeTypedRef(FakeRef):
    pass


class Color(enum.Enum):
    RED = (1, 2)
    CRIMSON = RED
    BLUE = "blue"


class Word(enum.StrEnum):
    HELLO = "hello"


class Level(enum.IntEnum):
    LOW = 1


class Right(enum.Flag):
    READ = enum.auto()
    WRITE = enum.auto()


VALUES: list[Any] = [
    None,
    True,
    -(2**63),
    2**64 - 1,
    2**64,
    -(2**200),
    1.5,
    float("nan"),
    "text \u20ac",
    "lone \ud800 surrogate",
    ["a", "\udfff", {"\ud800": ("\ud801",)}],
    b"bytes",
    bytearray(b"array"),
    memoryview(b"view"),
    memoryview(bytearray(b"view")),
    [b"a", bytearray(b"b"), {"c": memoryview(b"d")}],
    (),
    (1, (2, [3, (4,)]), {"a": (5,)}),
    {(1, 2): "tuple key", 3: 4, None: 5, b"k": 6, frozenset({1}): 7, 1.5: 8, True: 9},
    {1, "a", (2,)},
    frozenset({1}),
    1 + 2j,
    range(1, 10, 2),
    slice(None, 5, None),
    datetime.date(2024, 2, 29),
    datetime.time(1, 2, 3, 4, fold=1),
    datetime.time(1, tzinfo=datetime.UTC),
    datetime.datetime(2024, 1, 2, 3, 4, 5, 6),
    datetime.datetime(2024, 1, 2, tzinfo=datetime.timezone(datetime.timedelta(hours=-3), "BRT")),
    datetime.timedelta(days=-1, microseconds=5),
    datetime.timezone(datetime.timedelta(minutes=90)),
    zoneinfo.ZoneInfo("Europe/Berlin"),
    uuid.UUID(int=5),
    decimal.Decimal("-1.50"),
    pathlib.Path("a/b"),
    pathlib.PurePosixPath("/x"),
    pathlib.PureWindowsPath("c:\\x"),
    Color.RED,
    Word.HELLO,
    Level.LOW,
    Right.READ | Right.WRITE,
    Point(1, (2,)),
    Item("a", ("b", "c"), {(1,): {2}}),
    Derived(1, [2]),
    FrozenSlotted((1, 2)),
    Model(name="m", when=datetime.datetime(2024, 1, 1), more=[1, 2]),  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    Struct("s", (1, 2)),
    FakeRef("me"),
    np.float64(1.5),
    np.datetime64("2024-01-01"),
    np.str_("text"),
]


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_values_round_trip(codec: Codec, value: Any) -> None:
    assert same(codec.unpack(codec.pack(value)), value)
    assert same(codec.unpack(codec.pack([value, (value,)])), [value, (value,)])
    assert same(codec.copy([value]), [value])
    head, apart = codec.pack_parts([value])
    assert same(codec.unpack_parts(head, apart), [value])


def test_fold_and_zone_survive(codec: Codec) -> None:
    zone = zoneinfo.ZoneInfo("Europe/Berlin")
    autumn = datetime.datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=zone)
    back = codec.unpack(codec.pack(autumn))
    assert (back.fold, back.tzinfo, back.utcoffset()) == (1, zone, autumn.utcoffset())


def test_signed_zero_and_decimal_nan_survive(codec: Codec) -> None:
    assert str(codec.unpack(codec.pack(-0.0))) == "-0.0"
    assert codec.unpack(codec.pack(decimal.Decimal("sNaN123"))).is_snan()


def test_a_dataclass_is_rebuilt_without_its_constructor(codec: Codec) -> None:
    item = Item("a")
    item.doubled = "changed since"
    assert item.cached == "A"
    back = codec.unpack(codec.pack(item))
    assert back.doubled == "changed since"
    assert vars(back) == vars(item)


def test_attributes_of_a_named_tuple_subclass_survive(codec: Codec) -> None:
    point = NamedPoint(1, 2)
    point.note = "extra"  # type: ignore[attr-defined]
    back: Any = codec.unpack(codec.pack(point))
    assert isinstance(back, NamedPoint)
    assert (back, vars(back)) == ((1, 2), {"note": "extra"})


def test_private_attributes_and_set_fields_of_a_model_survive(codec: Codec) -> None:
    model = Model(name="m")
    model._secret = 7
    back = codec.unpack(codec.pack(model))
    assert back._secret == 7
    assert back.model_fields_set == {"name"}


def test_an_empty_slot_stays_empty(codec: Codec) -> None:
    back = codec.unpack(codec.pack(Slotted(1, z=[3])))
    assert back.z == [3]
    assert not hasattr(back, "late")


def test_subclasses_of_refs_travel_as_refs(codec: Codec) -> None:
    assert codec.unpack(codec.pack((FakeTypedRef("x"),))) == (FakeRef("x"),)


def test_a_field_that_the_sender_did_not_have_takes_its_default(codec: Codec) -> None:
    back = codec.unpack(extension(Code.DATACLASS, [wire_name(Slotted), {"x": 1}]))
    assert (back.x, back.y, back.z) == (1, 2, [])
    state: dict[str, Any] = Model(name="n").__getstate__()
    del state["__dict__"]["when"]
    assert codec.unpack(extension(Code.MODEL, [wire_name(Model), state])) == Model(name="n")


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (extension(Code.DATACLASS, [wire_name(Slotted), {}]), "'x'.*no default"),
        (extension(Code.DATACLASS, [wire_name(Slotted), {"x": 1}, range(9)]), "extras have no names"),
        (extension(Code.DATACLASS, [wire_name(Color), {}]), "not a dataclass"),
        (extension(Code.DATACLASS, ["nowhere:Thing", {}]), "'nowhere:Thing'.*import its module"),
        (extension(Code.ENUM, [wire_name(Item), "RED"]), "not an Enum"),
        (extension(Code.CLASS, wire_name(Color)), "was sent as an actor class, but is not one"),
        (extension(Code.CLASS, b"no pickle"), "does not allow pickle"),
        (extension(Code.ENUM, [wire_name(Color), "GREEN"]), "malformed.*GREEN"),
        (extension(Code.NAMEDTUPLE, [wire_name(Point), [[], None]]), "not a named tuple of 0"),
        (extension(Code.NAMEDTUPLE, [wire_name(Item), [[1], None]]), "not a named tuple"),
        (extension(Code.MODEL, [wire_name(Item), {}]), "not a pydantic model"),
        (extension(Code.MODEL, [wire_name(Model), {"__dict__": {}}]), "'name'.*no default"),
        (extension(Code.STRUCT, [wire_name(Item), {}]), "not a msgspec Struct"),
        (extension(Code.EXCEPTION, [wire_name(Item), [[], {}]]), "not an exception"),
        (extension(Code.ZONE, "Nowhere/Land"), "tzdata"),
        (extension(Code.NDARRAY, ["|O", [1], False, b"12345678"]), "Python objects"),
        (extension(Code.NDARRAY, ["<i8", [1000], False, b"1"]), "malformed"),
        (extension(Code.PICKLE, pickle.dumps(1)), "not allow pickle"),
        (extension(Code.BARE_APART, 0), "buffer 0"),
        (extension(Code.APART, 3), "buffer 3"),
        (extension(Code.SET, [[1]]), r"extension 2 \(set\).*unhashable"),
        (b"\xd4\x7f\x00", "127 .unknown"),
        (b"", "not a packed value"),
        (b"\xc1", "not a packed value"),
        (b"\x01\x02", "not a packed value"),
        (b"\xa2\xff\xff", "not a packed value"),
        (b"\x81\x90\x01", "unhashable"),
        (b"\xdd\xff\xff\xff\xff", "not a packed value"),
    ],
)
def test_undecodable_data_raises_a_codec_error(codec: Codec, data: bytes, says: str) -> None:
    with pytest.raises(CodecError, match=says):
        codec.unpack(data)
    assert codec.failure is None
    assert codec.unpack(codec.pack((1, 2))) == (1, 2)


@pytest.mark.parametrize("is_in_an_extension", [False, True])
@pytest.mark.parametrize(
    "data", [packb("hunter2") + b"\x00", b"\xa8hunter2\xff", b"\x91" * 1020 + b"\x00\x00"], ids=len
)
def test_undecodable_data_stays_out_of_the_error(codec: Codec, data: bytes, is_in_an_extension: bool) -> None:
    with pytest.raises(CodecError) as raised:
        codec.unpack(packb(msgpack.ExtType(Code.TUPLE, data)) if is_in_an_extension else data)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


def nested(levels: int) -> bytes:
    data = b"\x01"
    for _ in range(levels):
        data = packb(msgpack.ExtType(Code.TUPLE, b"\x91" + data))
    return data


def test_depth_is_limited_at_the_receiver(codec: Codec) -> None:
    assert codec.unpack(nested(MAX_DEPTH)) is not None
    with pytest.raises(CodecError, match="nested too deeply"):
        codec.unpack(nested(5000))


def test_a_deep_extension_holds_one_object(codec: Codec) -> None:
    data = b"\x90\x90"
    for _ in range(12):
        data = packb(msgpack.ExtType(Code.TUPLE, data))
        data = b"\x91" + data
    with pytest.raises(CodecError, match="more than one object"):
        codec.unpack(data)


def test_mutated_bytes_are_never_anything_but_a_codec_error(codec: Codec) -> None:
    rng = random.Random(7)
    packs = [codec.pack([value, {"k": value}]) for value in VALUES] + [codec.pack(np.zeros((2, 3)))]
    decoded = 0
    for round in range(6000):
        data = bytearray(packs[round % len(packs)])
        for _ in range(rng.randint(1, 4)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        if rng.random() < 0.2:
            del data[rng.randrange(len(data)) :]
        try:
            codec.unpack(bytes(data))
            decoded += 1
        except CodecError:
            assert codec.failure is None
    assert decoded > 100


def test_a_stream_survives_a_value_that_cannot_be_decoded(codec: Codec) -> None:
    unpacker = codec.unpacker(1 << 16)
    unknown = msgpack.ExtType(Code.ENUM, packb(["nowhere:Color", "RED"]))
    unpacker.feed(packb([1, (unknown, unknown)]) + codec.pack([2, (3,)]))
    frames = iter(unpacker)
    assert next(frames) == [1, [None, None]]
    failure = codec.take_failure()
    assert failure is not None
    assert "nowhere:Color" in str(failure)
    assert codec.take_failure() is None
    assert next(frames) == [2, (3,)]
    assert codec.failure is None


def test_a_hook_that_failed_does_not_hide_behind_a_broken_frame(codec: Codec) -> None:
    unknown = packb(msgpack.ExtType(Code.ENUM, packb(["nowhere:Color", "RED"])))
    with pytest.raises(CodecError, match="nowhere"):
        codec.unpack(b"\x92" + unknown)


@pytest.mark.slow
def test_no_module_is_imported_needlessly() -> None:
    script = (
        "import sys, ringcast.runtime.codec.codec as c\n"
        "codec = c.Codec(allow_pickle=True, ref_type=c.Codec, ref_to_wire=list, ref_from_wire=list)\n"
        "assert codec.unpack(codec.pack([(1, 2), {3}])) == [(1, 2), {3}]\n"
        "print([m for m in ('numpy', 'pydantic', 'msgspec', 'cloudpickle') if m in sys.modules])\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True, cwd=ROOT, timeout=60
    )
    assert done.stdout.strip() == "[]"

"""Values that the codec refuses, and the path that its error names."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import collections
import dataclasses
import datetime
import pathlib
import socket
import sys
import threading
import zoneinfo
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from ringcast.errors import CodecError
from ringcast.runtime.codec.codec import Codec
from tests.unit.runtime.codec.samples import (
    FakeActor,
    Holder,
    Item,
    Model,
    MyStr,
    NamedPoint,
    Point,
    Reduced,
    Slotted,
    Struct,
    generator,
    make_codec,
)


@dataclasses.dataclass
class Dictlike(dict[str, int]):
    x: int = 1


class Unprintable:
    def __repr__(self) -> str:
        raise RuntimeError("no")

    def __hash__(self) -> int:
        return 1


def noted_point() -> NamedPoint:
    point = NamedPoint(1)
    vars(point)["note"] = threading.Lock()
    return point


class Solar(datetime.tzinfo):
    def utcoffset(self, dt: datetime.datetime | None) -> datetime.timedelta:
        return datetime.timedelta(0)

    def dst(self, dt: datetime.datetime | None) -> None:
        return None

    def tzname(self, dt: datetime.datetime | None) -> str:
        return "sun"


REFUSED: list[tuple[Any, str, str]] = [
    ([{"file": Holder(threading.Lock())}], "args[0]['file'].file", "lock"),
    ([(1, {threading.Lock()})], "args[0][1]<element <unlocked", "lock"),
    ([{len: 1}], "args[0]<key <built-in", "builtin_function"),
    ([{"a": Point(1, generator())}], "args[0]['a'].y", "generator"),
    ([lambda: 1], "args[0]", "function"),
    ([sys.stderr], "args[0]", "an open file"),
    ([FakeActor()], "args[0]", "self.context.me"),
    ([Struct(threading.Lock())], "args[0].name", "lock"),  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    ([Model(name="x", lock=threading.Lock())], "args[0].lock", "lock"),  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    ([ValueError(threading.Lock())], "args[0].args[0]", "lock"),
    ([Unprintable()], "args[0]", "Unprintable"),
    ([{Unprintable(): 1}], "args[0]<key <Unprintable instance", "Unprintable"),
    ([MyStr("x")], "args[0]", "MyStr"),
    ([collections.ChainMap()], "args[0]", "ChainMap"),
    ([Reduced(1)], "args[0]", "Reduced"),
    ([Dictlike()], "args[0]", "Dictlike"),
    ([np.array([object()])], "args[0]", "Python objects"),
    ([noted_point()], "args[0].note", "lock"),
    ([Item("x", counts={"a": threading.Lock()})], "args[0].counts['a']", "lock"),
    ([Solar()], "args[0]", "Solar"),
    ([int], "args[0]", "type"),
    ([Slotted], "args[0]", "type"),
]


@pytest.mark.parametrize(("value", "path", "says"), REFUSED, ids=lambda value: value if isinstance(value, str) else "")
def test_an_unserializable_value_is_reported_with_its_path(codec: Codec, value: Any, path: str, says: str) -> None:
    with pytest.raises(CodecError) as refused:
        codec.pack([1, value])
    assert refused.value.path is not None
    assert refused.value.path.startswith("frame[1][0]")
    error = codec.explain(value, "args")
    assert error.path is not None
    assert error.path.startswith(path)
    assert says in str(error)
    assert codec.unpack(codec.pack([(1,), {2}])) == [(1,), {2}]


def test_a_socket_and_a_missing_slot_are_named_too(codec: Codec) -> None:
    with socket.socket() as sock:
        error = codec.explain([Slotted(1, sock)], "args")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    assert error.path == "args[0].y"


def test_explaining_a_value_that_can_travel_says_so(codec: Codec) -> None:
    assert "changed while" in str(codec.explain([1], "args"))


def test_a_zone_without_a_key_is_refused(codec: Codec) -> None:
    path = next(p for p in map(pathlib.Path, zoneinfo.TZPATH) if (p / "UTC").exists())
    with (path / "UTC").open("rb") as file:
        zone = zoneinfo.ZoneInfo.from_file(file)
    with pytest.raises(CodecError, match="without a key"):
        codec.pack([zone])


def test_memory_that_is_gone_is_refused(codec: Codec) -> None:
    view = memoryview(b"abc")
    view.release()
    with pytest.raises(CodecError, match="released") as caught:
        codec.pack([view])
    assert caught.value.path == "frame[0]"


def test_without_numpy_nothing_is_an_array(codec: Codec, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "numpy")
    with pytest.raises(CodecError, match="without pickle"):
        codec.pack(np.zeros(2))


def cycle() -> list[Any]:
    around: list[Any] = []
    around.append((around,))
    return around


def towers() -> Iterator[Any]:
    wraps: list[tuple[Callable[[Any, int], Any], list[int]]] = [
        (lambda value, _: [value], [1100, 30_000]),
        (lambda value, _: (value,), [200, 30_000]),
        (lambda value, level: (value,) if level % 1000 == 0 else [value], [30_000]),
        (lambda value, level: {"k": value} if level % 2 else Holder(value), [400, 30_000]),
    ]
    for wrap, heights in wraps:
        for height in heights:
            value: Any = 1
            for level in range(height):
                value = wrap(value, level)
            yield value


@pytest.mark.parametrize("allow_pickle", [False, True])
def test_cycles_and_deep_nesting_are_refused(allow_pickle: bool) -> None:
    codec = make_codec(allow_pickle)
    error = codec.explain(cycle(), "args")
    assert error.path == "args[0][0]"
    assert "contains itself" in str(error)
    for tower in towers():
        with pytest.raises(CodecError, match="nested too deeply") as caught:
            codec.pack([tower])
        assert caught.value.path == "frame"
    assert codec.unpack(codec.pack((1,))) == (1,)


def test_values_nested_within_the_limits_travel(codec: Codec) -> None:
    value: Any = [[1, 2]]
    for level in range(90):
        value = (value,) if level % 2 else Holder(value)
    assert codec.unpack(codec.pack(value)) == value


def test_a_key_that_cannot_be_printed_is_named_by_its_type(codec: Codec) -> None:
    key = type("tuple", (), {"__module__": "builtins"})()  # reprlib takes it for a tuple, and asks for its length
    assert "<key <tuple>>" in str(codec.explain({key: 1}, "args"))

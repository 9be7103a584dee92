"""A codec without a node, and the sample classes that several of its tests pack."""

# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownLambdaType=false, reportUnknownParameterType=false, reportAttributeAccessIssue=false

import dataclasses
import datetime
import functools
import pathlib
from collections.abc import Iterator
from typing import Any, NamedTuple, cast

import msgpack
import msgspec
import pydantic

from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.codec.extensions import Code

ROOT = pathlib.Path(__file__).resolve().parents[4]


packb: Any = cast("Any", msgpack).packb


class FakeRef:
    """Stands for a reference."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FakeRef) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)

    def __reduce__(self) -> str:
        raise TypeError("a ref goes through the codec")


class FakeActor:
    pass


def make_codec(allow_pickle: bool = False, *, is_for_store: bool = False) -> Codec:
    return Codec(
        allow_pickle=allow_pickle,
        ref_type=FakeRef,
        ref_to_wire=lambda ref: [ref.name],
        ref_from_wire=lambda parts: FakeRef(*parts),
        actor_type=FakeActor,
        is_for_store=is_for_store,
    )


class Point(NamedTuple):
    x: int
    y: object = 0


class NamedPoint(Point):
    """Has a `__dict__`, unlike its base."""


@dataclasses.dataclass
class Item:
    name: str
    tags: tuple[str, ...] = ()
    counts: dict[Any, Any] = dataclasses.field(default_factory=dict[Any, Any])
    doubled: str = dataclasses.field(init=False)
    seed: dataclasses.InitVar[int] = 1

    def __post_init__(self, seed: int) -> None:
        self.doubled = self.name * 2 * seed

    @functools.cached_property
    def cached(self) -> str:
        return self.name.upper()


@dataclasses.dataclass(frozen=True)
class Base:
    a: int


@dataclasses.dataclass(frozen=True)
class Derived(Base):
    b: list[int]


@dataclasses.dataclass(slots=True)
class Slotted:
    x: int
    y: int = 2
    z: list[int] = dataclasses.field(default_factory=list[int])
    late: int = dataclasses.field(init=False)


@dataclasses.dataclass(frozen=True, slots=True)
class FrozenSlotted:
    x: object


@dataclasses.dataclass
class Reduced:
    x: int

    def __reduce__(self) -> tuple[Any, ...]:
        return Reduced, (self.x,)


@dataclasses.dataclass
class Holder:
    file: Any


class Model(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="allow")

    name: str
    when: datetime.datetime | None = None
    _secret: int = pydantic.PrivateAttr(default=0)


class Struct(msgspec.Struct, frozen=True):
    name: str
    items: tuple[int, ...] = ()


class MyStr(str):
    pass


def same(left: Any, right: Any) -> bool:
    """Return whether two values are equal and have the same types, recursively."""
    if type(left) is not type(right):
        return False
    if isinstance(left, list | tuple):
        return len(left) == len(right) and all(map(same, left, right, strict=True))
    if isinstance(left, dict):
        return same(list(left.items()), list(right.items()))
    if isinstance(left, float) and left != left:
        return bool(right != right)
    return bool(left == right)


def extension(code: Code, parts: object) -> bytes:
    codec = make_codec()
    return bytes(packb(msgpack.ExtType(code, codec.pack(parts))))


def generator() -> Iterator[int]:
    yield 1

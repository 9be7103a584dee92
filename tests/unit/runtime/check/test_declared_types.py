"""Which values clearly differ from their annotations, and which do not."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar

import msgspec
import pytest
from pydantic import AwareDatetime, BaseModel

from ringcast import Actor
from ringcast.runtime.check.declared_types import argument_problems, value_problems

T = TypeVar("T")
UserId = NewType("UserId", int)
TEXT: Any = "private"
NOTHING: Any = None


class Tier(enum.Enum):
    PRO = "pro"


@dataclass
class Line:
    cents: int
    note: str = NOTHING


class Point(NamedTuple):
    x: int


class Packet(msgspec.Struct):
    size: int


class Options(TypedDict):
    size: int


class Page(BaseModel, Generic[T]):  # noqa: UP046 - users write this too
    items: list[T]


class Plan(BaseModel, use_enum_values=True):
    tiers: list[Tier]
    since: AwareDatetime


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (1, float),
        (None, int | None),
        ((1, 2), Sequence[UserId]),
        (["a"], list[int] | list[str]),
        ("a", Literal["a"]),
        (Tier.PRO, Tier),
        (Line(1), Line),
        (Page(items=[1]), Page[int]),
        (Plan(tiers=[Tier.PRO], since=datetime(2020, 1, 1, tzinfo=UTC)), Plan),
        (object(), Actor),
        (1, T),
        (1, "NotImported"),
    ],
)
def test_what_may_fit_is_not_reported(value: object, annotation: Any) -> None:
    # The second item shows that the comparison has not given up at the first.
    [problem] = value_problems((value, TEXT), tuple[annotation, int], "x")
    assert problem.cause.startswith("x[1] ")


@pytest.mark.parametrize(
    ("value", "annotation", "path", "stored", "declared"),
    [
        ("pro", Tier | None, "x", "str", "Tier | None"),
        ([1], set[int], "x", "list", "set"),
        (None, Annotated[UserId, "id"], "x", "None", "int"),
        ("b", Literal["a"], "x", "another str", "Literal['a']"),
        ({"cents": 1}, Line, "x", "dict", "Line"),
        ({"a": [Line(TEXT), Line(TEXT)]}, Any, "x[*][*].cents", "str", "int"),
        ({"a": 1}, dict[int, int], "x.keys()[*]", "str", "int"),
        ((1, "a"), tuple[int, ...], "x[*]", "str", "int"),
        (Point(TEXT), Point, "x.x", "str", "int"),
        (Packet(TEXT), Packet, "x.size", "str", "int"),
        ({"size": TEXT}, Options, "x['size']", "str", "int"),
        (Page[int].model_construct(items=[TEXT]), Page[int], "x.items[*]", "str", "int"),
    ],
)
def test_a_difference_is_named_once(value: object, annotation: Any, path: str, stored: str, declared: str) -> None:
    [problem] = value_problems(value, annotation, "x")
    assert problem.cause == f"{path} is stored as {stored}, but declared as {declared}"


def test_variadic_arguments_are_compared_one_by_one() -> None:
    def handle(self: Line, *sizes: int, note: str = NOTHING, **labels: str) -> None: ...

    assert argument_problems(handle, (1, 2), {"note": None, "a": "b"}, "a call") == []
    assert len(argument_problems(handle, (1, "2"), {"note": 1, "a": 2}, "a call")) == 3

"""A declaration has one stamp, in every version of Python and however it is spelled.

This module must not use ``from __future__ import annotations``, so that its annotations are deferred ones.
"""

from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, TypedDict

from ringcast.runtime.codec.type_stamp import TypeStamp
from ringcast.types import ActorKey, RunStatus


class Point(NamedTuple):
    x: float
    y: float | None


class Totals(TypedDict):
    cents: int


@dataclass
class Page[T]:
    items: list[T]


@dataclass
class Tree:
    children: list[Tree]
    parent: Tree | None
    file: Path
    at: datetime | int
    kind: Literal["leaf", 1]
    points: dict[str, Annotated[Point, "metadata"]]
    totals: Totals
    page: Page[int]
    status: RunStatus
    key: ActorKey


def test_a_stamp_that_was_stored_under_python_3_11_is_still_that_of_its_types() -> None:
    """There, `Page` was a `Generic`, and `Tree` named itself in quotes and with `Optional`."""
    assert TypeStamp(Tree, ["lines"]).packed.hex() == (
        "00cbd4f37c014401021905e7fa795e0d0bc0290c382e1b9a69471f71892254bc14a65c59a4b2b9715c2135d7be"
        "68c5380daf7434e8ff657656e0143b7e46c74461821dd1ae0d846847cb90b3962a2d3bc94aff970be7f7c0b1fe"
    )


type Many[T] = list[T]


def test_a_generic_alias_has_not_changed_since_0_12_which_omits_its_arguments() -> None:
    assert TypeStamp(Many[int]).fitted(["inexact"], bytes.fromhex("68c538b971"), "value") == ["inexact"]

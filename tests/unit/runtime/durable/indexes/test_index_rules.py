"""The pure rules of indexes: the order of keys, cursors, stamps, and when an index is whole."""

from __future__ import annotations

import enum
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import pairwise, product
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringcast.actors.index_tokens import announced, announcement
from ringcast.runtime.durable.indexes import stamps
from ringcast.runtime.durable.indexes.keys import (
    behind,
    bounds,
    cursor_of,
    ends_of,
    entry_key,
    key_of_cursor,
    key_part,
    kinds_of,
    next_value,
    why_incomparable,
)
from ringcast.runtime.durable.indexes.wholeness import Wholeness

EAST = timezone(timedelta(hours=5))
INFINITY = float("inf")


class Size(enum.Enum):
    SMALL = 2


def key(value: Any) -> str:
    return entry_key("by", value, key_part("k"))


@pytest.mark.parametrize(
    "rising",
    [
        [-INFINITY, -1e308, -10, -1.55, -1.5, -1, -5e-324, False, 5e-324, Decimal("0.1"), 0.1, True, Size.SMALL, 10],
        [2**60, 2**60 + 1, 1e308, Decimal("1e99999"), INFINITY],
        ["", "\x00", "\x01", "\x02", "a", "a\x00", "a*", "é", "\U0010ffff"],
        [b"", b"\x00", b"\xff"],
        [UUID(int=1), UUID(int=1 << 100)],
        [date.min, date(2026, 1, 1), date.max],
        [datetime.min, datetime.max],
        [datetime.min.replace(tzinfo=EAST), datetime(2026, 1, 1, 4, tzinfo=EAST), datetime(2026, 1, 1, tzinfo=UTC)],
        [time(0), time(0, 0, 0, 1)],
        [time(4, tzinfo=EAST), time(0, tzinfo=UTC)],
        [timedelta.min, timedelta(-1), timedelta(), timedelta.max],
        [(), ("a",), ("a", ()), ("a", (1,)), ("a", (1,), 0), ("a", (1, 0)), ("ab",)],
    ],
)
def test_keys_sort_like_their_values(rising: list[Any]) -> None:
    assert all(key(low) < key(high) for low, high in pairwise(rising))


_NUMBERS = st.integers() | st.floats(allow_nan=False) | st.decimals(-1e9, 1e9, places=3) | st.booleans()
_VALUES = st.tuples(st.text("\x00\x01\x02ab*é", max_size=3), _NUMBERS)


@given(_VALUES, _VALUES)
def test_any_two_values_compare_like_their_keys(one: Any, other: Any) -> None:
    assert (key(one) < key(other), key(one) == key(other)) == (one < other, one == other)
    low, high = bounds(one[:1], None, None)
    assert (low <= key(other).removeprefix("by:") < high) == (one[0] == other[0])


@pytest.mark.parametrize("value", [float("nan"), Decimal("sNaN"), 1 << 100_000, "é" * 400, "\ud800", {1}], ids=range(6))
def test_other_values_are_refused(value: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        key(value)


def test_the_stored_form_stays() -> None:
    assert entry_key("by", ("a", -1.5, True), key_part(7)) == "by:sa\x01mb084~ob01!\x01ob07!"


def test_long_keys_stay_apart_and_fit() -> None:
    ends = [key_part(one) for one in ("\U0010ffff" * 200, "\U0010ffff" * 201, "\ud800", "\ud801")]
    assert len(set(ends)) == 4
    assert all(len(entry_key("n" * 60, "v" * 798, end).encode()) <= 1000 for end in ends)


def test_a_cursor_narrows_a_range_and_only_its_own_index_takes_it() -> None:
    cursor = cursor_of("sb\x01", 1)
    assert key_of_cursor(cursor, 1) == "sb\x01"
    assert [key_of_cursor(wrong, 2) for wrong in (cursor, "é", None)] == [None] * 3
    within = bounds(..., "c", "d")
    assert behind(within, "sb\x01", reverse=False) == within == behind(within, "sz\x01", reverse=True)


def test_a_row_is_kept_only_if_its_last_write_and_its_owner_maintain_the_index() -> None:
    stamp, ours = b"abcd", stamps.stamped_owner("node", b"abcd")
    saved, repaired = stamps.first_operation(stamp, bytes(11)).to_bytes(16), stamps.repair_operation(stamp, bytes(6), 5)
    kept = [(5, ours, saved), (1, ours, None), (5, "old", repaired), (6, ours, repaired)]
    stale = [(5, "old", saved), (1, "old", None), (6, "old", repaired), (5, ours, bytes(16))]
    assert [stamps.is_kept(stamp, *row) for row in kept + stale] == [True] * 4 + [False] * 4


def test_tokens_are_announced_as_far_as_there_is_room() -> None:
    tokens = [f"{n:08}" for n in range(70)]
    assert announced(announcement(tokens) | {"hosting": "x"}) == set(tokens)


ALL = "set", "a", "b"


def built() -> Wholeness:
    known = Wholeness("set", ["a", "b"])
    known.install("L", 1, {"other": ALL})
    assert not known.is_complete
    known.built(("L", 1))
    assert known.is_complete
    return known


def test_a_host_without_an_index_ends_only_that_one_and_its_leaving_mends_nothing() -> None:
    known = built()
    known.install("L", 2, {"old": ["a"]})
    assert (known.whole, known.run, known.lacking["b"]) == ({"a"}, None, ["old"])
    known.install("L", 3, {})
    known.built(("L", 1))
    assert (known.whole, known.run) == ({"a"}, ("L", 3))


@pytest.mark.parametrize(
    ("generation", "view", "whole"), [("L", 2, set(ALL)), ("L", 3, set[str]()), ("M", 2, set[str]())]
)
def test_a_missed_view_ends_all(generation: str, view: int, whole: set[str]) -> None:
    known = built()
    known.install(generation, view, {})
    assert known.whole == whole


def test_a_node_believes_only_what_is_said_of_views_that_it_has_seen() -> None:
    known = Wholeness("set", ["a"])
    known.install("L", 5, {})
    for generation, view in (("L", 4), ("L", 6), ("M", 5)):
        known.told(generation, view, ["a"])
    assert not known.whole
    known.told("L", 5, ["a", "unknown"])
    assert known.whole == {"a"}


KINDS: list[list[Any]] = [
    [-INFINITY, -1.5, 0, 7, INFINITY],
    ["", "t\x01"],
    [b"", b"\xff"],
    [date.min, date.max],
    [datetime.min, datetime.max],
    [datetime(2026, 1, 1, tzinfo=UTC)],
    [time(0), time(1)],
    [time(0, tzinfo=EAST)],
    [timedelta(-1), timedelta(1)],
    [UUID(int=0), UUID(int=1)],
    [(), (None,)],
]


def test_a_bound_is_incomparable_exactly_if_python_says_so() -> None:
    values = [(kind, value) for kind, same in enumerate(KINDS) for value in same]
    for (kind, one), (its_kind, other) in product(values, values):
        bound, entry = bounds(..., (other, one), None).low, key((other, other)).removeprefix("by:")
        assert bool(why_incomparable(bound, [entry])) == (kind != its_kind)
        assert (kinds_of(bound) == kinds_of(entry)) <= (kind == its_kind)
        assert not why_incomparable(bound, [key((other, None)).removeprefix("by:")])
        assert entry < next_value(entry) < key((other, other, None)).removeprefix("by:")


def test_only_values_count_as_the_ends_of_a_range() -> None:
    within = bounds(..., 1, 2)
    assert (ends_of(within), ends_of(bounds(1, None, None)), ends_of(bounds(..., None, None))) == ([*within], [], [])
    assert ends_of(behind(within, key(1).removeprefix("by:"), reverse=False)) == [within.high]
    assert bounds("a", ("a", 1), None).low.startswith(bounds("a", None, None).low)
    with pytest.raises(TypeError, match="a bound has a number where equal has a text"):
        bounds("a", None, 1)

"""A set in its stored order is a set in every other respect."""

from __future__ import annotations

import copy
import pickle
from typing import Any

import pytest

from ringcast.runtime.codec.ordered_sets import stored_frozenset, stored_set

NAMES = [f"user {number}" for number in range(20)]


@pytest.mark.parametrize("make", [stored_set, stored_frozenset])
def test_copies_and_operations_keep_the_order(make: Any) -> None:
    names = make(NAMES)
    for same in (names, names.copy(), copy.copy(names), copy.deepcopy(names), names & set(NAMES), names | names):
        assert (list(same), same) == (NAMES, set(NAMES))
    assert list(names - {NAMES[0]}) == list(names.difference(iter(NAMES[:1]))) == NAMES[1:]
    assert list(names.union(["b", "a"])) == [*NAMES, "b", "a"]
    assert list(names ^ {NAMES[0], "a"}) == [*NAMES[1:], "a"]
    with pytest.raises(TypeError):
        _ = names - NAMES


def test_a_changed_set_keeps_the_order() -> None:
    names = stored_set(NAMES)
    names.discard(NAMES[-1])
    assert names.pop() == NAMES[-2]
    names.add("c")
    names.update(["b", NAMES[0]])
    names |= {"a"}
    names ^= {"z"}
    assert list(names) == [*NAMES[:-2], "c", "b", "a", "z"]
    assert [names.pop() for _ in range(len(names))] == ["z", "a", "b", "c", *reversed(NAMES[:-2])]
    assert repr(names) == "set()"


def test_it_shows_and_pickles_as_a_plain_one() -> None:
    assert (repr(stored_set(["b", "a"])), repr(stored_frozenset(["b", "a"]))) == ("{'b', 'a'}", "frozenset({'b', 'a'})")
    assert type(pickle.loads(pickle.dumps(stored_set(NAMES)))) is set
    assert {frozenset(NAMES): 1}[stored_frozenset(NAMES)] == 1


def test_items_whose_hashes_are_the_same_in_each_process_stay_in_a_plain_set() -> None:
    assert {type(stored_set(items)) for items in ([9, 1], [(1, 2.5), (3, 4)])} == {set}


def test_an_empty_set_that_gets_numbers_has_the_order_of_a_plain_one() -> None:
    def orders(numbers: set[int]) -> list[list[int]]:
        numbers.add(900)
        numbers.update(range(70, 0, -7))
        return [list(numbers), list(numbers | {5}), list({3} ^ numbers), [numbers.pop() for _ in range(5)]]

    assert orders(stored_set([])) == orders(set())


@pytest.mark.parametrize("make", [stored_set, stored_frozenset])
def test_small_sets_and_plain_left_operands_keep_the_order(make: Any) -> None:
    united = make([])
    for name in NAMES:
        united |= make([name])
    plain = set if make is stored_set else frozenset
    assert list(united) == list(plain() | united) == list(plain(NAMES) & united) == list(plain() ^ united) == NAMES


def test_a_symmetric_difference_in_place_keeps_the_order() -> None:
    names = stored_set(NAMES[:2])
    names ^= stored_set(NAMES[1:])
    assert list(names) == [NAMES[0], *NAMES[2:]]

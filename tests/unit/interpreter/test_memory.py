"""Reference counts, allocation and the garbage collector."""

from __future__ import annotations

import gc
import weakref

import pytest

from ringcast.interpreter.memory import (
    allocator,
    collect_garbage,
    collections_since_full,
    is_held_only_by,
    never_free,
    pause_collections,
    reference_count,
    referents,
)


class Thing:
    def __init__(self) -> None:
        self.is_made = True


def test_references_are_listed_and_counted() -> None:
    thing = Thing()
    before = reference_count(thing)
    holder = [thing]
    assert reference_count(thing) == before + 1
    assert referents(holder) == [thing]


def test_an_object_that_is_never_freed_outlives_its_references() -> None:
    thing = Thing()
    reference = weakref.ref(thing)
    never_free(thing)
    del thing
    assert reference() is not None


def test_the_allocator_runs_no_constructor() -> None:
    thing = allocator()(Thing, 0)
    assert type(thing) is Thing
    assert vars(thing) == {}


@pytest.mark.slow
@pytest.mark.thorough
def test_while_collections_are_paused_only_an_explicit_one_frees_a_cycle() -> None:
    resume = pause_collections()
    try:
        thing = Thing()
        vars(thing)["self"] = thing
        reference = weakref.ref(thing)
        del thing
        assert len([[number] for number in range(50_000)]) == 50_000  # enough for several automatic collections
        assert reference() is not None
        collect_garbage()
        assert reference() is None
        assert collections_since_full() == 0
    finally:
        resume()
    assert gc.isenabled()


def test_an_element_is_held_only_by_its_list_until_a_variable_has_it() -> None:
    values = [object(), object()]
    second = values[1]
    assert [is_held_only_by(values, 0), is_held_only_by(values, 1)] == [True, False]
    del second
    assert is_held_only_by(values, 1)

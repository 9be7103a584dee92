"""The order in which a pass gets its outcomes."""

from __future__ import annotations

import itertools

from ringcast.runtime.durable.workflows.replay.outcome_order import OutcomeOrder, is_inserted

SAVED = [(1.0, "a"), (2.0, "b"), (4.0, "c")]


def given(order: OutcomeOrder) -> list[str]:
    names: list[str] = []
    while (name := order.due) is not None:
        order.give()
        names.append(name)
    return names


def test_outcomes_come_by_their_numbers_however_they_are_reached() -> None:
    for reached in itertools.permutations(SAVED):
        order, names = OutcomeOrder(SAVED[:2]), list[str]()
        order.expect(*SAVED[2])
        for place in reached:
            order.offer(*place)
            names += given(order)
        assert (names, order.head, order.has_offers) == (["a", "b", "c"], None, False)


def test_an_outcome_that_was_passed_over_comes_when_it_is_reached() -> None:
    order = OutcomeOrder(SAVED)
    order.offer(2, "b")
    assert (given(order), order.head) == ([], (1, "a"))
    order.pass_over()
    assert given(order) == ["b"]
    order.offer(1, "a")
    assert (given(order), order.position) == (["a"], 2)


def test_a_lone_task_gets_an_outcome_at_once_only_in_its_turn() -> None:
    order = OutcomeOrder(SAVED)
    assert [order.give_at_once(number) for number in (2, 1, 2)] == [False, True, True]
    order.offer(3, "cancellation")
    assert not order.give_at_once(4)
    assert given(order) == ["cancellation"]
    assert (order.is_empty, order.give_at_once(4), order.give_at_once(1), order.is_empty) == (False, True, True, True)


def test_inserted_numbers_lie_between_the_position_and_the_next_outcome() -> None:
    order = OutcomeOrder(SAVED)
    order.give_at_once(1)
    first, second, timer = order.insert_step(), order.insert_step(), order.give_timer()
    assert 1 < timer < first < second < 2, "a timer fires before what is still being saved"
    assert [is_inserted(number) for number in (timer, first, 2, 2.0)] == [True, True, False, False]

"""The order in which an execution delivers its outcomes."""

from __future__ import annotations

import itertools

from ringcast.runtime.durable.workflows.history.records import TIMER, StepRecord, StepStatus
from ringcast.runtime.durable.workflows.replay.outcome_order import OutcomeOrder, is_inserted
from ringcast.runtime.durable.workflows.replay.outline import HistoryOutline

SAVED = [(1.0, "a"), (2.0, "b"), (4.0, "c")]


def delivered(order: OutcomeOrder) -> list[str]:
    names: list[str] = []
    while (name := order.deliverable) is not None:
        order.deliver()
        names.append(name)
    return names


def test_outcomes_come_by_their_numbers_however_they_are_reached() -> None:
    for reached in itertools.permutations(SAVED):
        order, names = OutcomeOrder(SAVED[:2]), list[str]()
        order.expect(*SAVED[2])
        for place in reached:
            order.offer(*place)
            names += delivered(order)
        assert (names, order.next_expected, order.has_offers) == (["a", "b", "c"], None, False)


def test_an_outcome_that_was_skipped_comes_when_it_is_reached() -> None:
    order = OutcomeOrder(list(SAVED))
    order.offer(2, "b")
    assert (delivered(order), order.next_expected) == ([], (1, "a"))
    order.skip()
    assert delivered(order) == ["b"]
    order.offer(1, "a")
    assert (delivered(order), order.position) == (["a"], 2)


def test_a_lone_task_gets_an_outcome_at_once_only_in_its_turn() -> None:
    order = OutcomeOrder(list(SAVED))
    assert [order.deliver_directly(number) for number in (2, 1, 2)] == [False, True, True]
    order.offer(3, "cancellation")
    assert not order.deliver_directly(4)
    assert delivered(order) == ["cancellation"]
    assert (order.is_empty, order.deliver_directly(4), order.deliver_directly(1), order.is_empty) == (
        False,
        True,
        True,
        True,
    )


def test_inserted_numbers_lie_between_the_position_and_the_next_outcome() -> None:
    order = OutcomeOrder(list(SAVED))
    order.deliver_directly(1)
    next_after = HistoryOutline().next_number_after
    first, second = order.number_inserted_step(next_after), order.number_inserted_step(next_after)
    timer = order.deliver_timer(next_after)
    assert 1 < timer < first < second < 2, "a timer fires before what is still being saved"
    assert [is_inserted(number) for number in (timer, first, 2, 2.0)] == [True, True, False, False]


def test_inserted_steps_stay_in_front_of_a_timer_that_has_fired_at_their_place() -> None:
    fired = StepRecord("\0timer sleep 1 of task 0", TIMER, StepStatus.DONE, order=1000 + 2**-28)
    outline = HistoryOutline([fired, StepRecord("last", "step", StepStatus.DONE, order=1001)])
    order = OutcomeOrder(outline.outcomes)
    order.deliver_directly(1000)
    numbers = [order.number_inserted_step(outline.next_number_after) for _ in range(100)]
    assert 1000 < numbers[0] < numbers[-1] < fired.order
    assert (numbers, outline.next_number_after(fired.order)) == (sorted(set(numbers)), 1001)

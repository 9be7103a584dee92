"""What a node expects of a handler's next turns."""

from __future__ import annotations

import pytest

from ringcast.runtime.activation.overload.turn_costs import HandlerCost


def measured(costs: list[float], running: int = 0, duration: float = 0.1) -> HandlerCost:
    handler = HandlerCost(started=len(costs) + running)
    for cost in costs:
        handler.add_turn(cost, duration)
    return handler


def test_thousands_of_turns_that_wait_for_one_event_are_little_work() -> None:
    assert measured([], running=1).expected > 0.004
    assert measured([], running=5000).outstanding < 0.1
    assert measured([0.05], running=5000).outstanding < 0.1


def test_one_long_export_does_not_leave_the_loop_idle_for_as_long() -> None:
    assert measured([30.0]).expected <= 0.1


def test_the_estimate_follows_a_handler_that_has_become_expensive() -> None:
    assert measured([0.001] * 1000 + [0.02] * 100).expected == pytest.approx(0.02, rel=0.1)


def test_only_uneven_turns_make_the_estimate_uncertain() -> None:
    assert measured([0.01] * 40, running=40).uncertainty == pytest.approx(0)
    assert measured(([0.001] * 9 + [0.091]) * 4, running=40).uncertainty > 0.2


def test_a_long_wait_excuses_only_a_limited_amount_of_work() -> None:
    work = [measured([0.02] * 200, running=200, duration=seconds).outstanding for seconds in (1, 3, 60)]
    assert work == pytest.approx([4, 2.5, 2.5])


@pytest.mark.parametrize(("per_second", "is_flood"), [(40, False), (400, True)])
def test_many_running_turns_are_a_flood_only_if_they_started_together(per_second: int, is_flood: bool) -> None:
    handler = measured([], running=120)
    handler.start_times.extend(number / per_second for number in range(120))
    assert handler.is_flooding(now=120 / per_second) == is_flood


@pytest.mark.parametrize(("cheap_turns", "stays_cheap"), [(0, False), (200, True)])
def test_only_a_proven_handler_stays_cheap_after_a_garbage_collection(cheap_turns: int, stays_cheap: bool) -> None:
    handler = HandlerCost()
    for _ in range(cheap_turns):
        handler.judge(0.00001, has_suspended=False)
    assert handler.is_cheap
    handler.judge(0.3, has_suspended=False)
    assert handler.is_cheap == stays_cheap

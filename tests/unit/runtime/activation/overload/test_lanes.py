"""How waiting actors are assigned to lanes, and how those share the event loop."""

from __future__ import annotations

import math
from collections import Counter

import pytest

from ringcast.runtime.activation.overload.lanes import TurnLanes


def test_calls_are_grouped_by_timeout_and_other_work_by_handler() -> None:
    lanes = TurnLanes[str]()
    middle = lanes.for_new_call("show", 3, now=0)
    assert lanes.for_new_call("pay", 1, now=0) is middle
    assert lanes.for_new_call("show", 9, now=0) is not middle, "it is similar to 3 s, but not to 1 s"
    told = lanes.for_new_call("show", math.inf, now=0)
    assert lanes.for_older_call("show", math.inf, now=0) is told
    assert lanes.for_older_call("pay", math.inf, now=0) is not told


def test_a_bulk_call_does_not_become_urgent_by_growing_old() -> None:
    lanes = TurnLanes[str]()
    bulk = lanes.for_new_call("import", 30, now=0)
    urgent = lanes.for_new_call("show", 1, now=0)
    assert lanes.for_older_call("import", 1, now=29) is bulk
    assert lanes.for_new_call("import", 1, now=29) is urgent


def test_the_most_urgent_lane_gets_half_of_the_time_even_after_being_idle() -> None:
    lanes = TurnLanes[str]()
    costs = {"show": 0.001, "import": 0.01, "refresh": 0.003}

    def serve(seconds: float) -> Counter[str]:
        milliseconds: Counter[str] = Counter()
        while milliseconds.total() < 1000 * seconds:
            [actor] = lanes.next_actors(1)
            lanes.charge(lanes.lane_of(actor), costs[actor])
            milliseconds[actor] += round(1000 * costs[actor])
        return milliseconds

    lanes.join("import", lanes.for_new_call("import", 30, now=0))
    lanes.join("refresh", lanes.for_new_call("refresh", math.inf, now=0))
    assert serve(1) == pytest.approx({"import": 500, "refresh": 500}, abs=20)
    lanes.join("show", lanes.for_new_call("show", 1, now=0))
    assert serve(1) == pytest.approx({"show": 500, "import": 250, "refresh": 250}, abs=20)


def test_an_actor_moves_only_to_a_better_lane() -> None:
    lanes = TurnLanes[str]()
    bulk = lanes.for_new_call("import", 30, now=0)
    urgent = lanes.for_new_call("show", 1, now=0)
    lanes.join("first", bulk)
    lanes.join("second", bulk)
    lanes.promote("second", urgent)
    lanes.promote("second", bulk)
    lanes.promote("idle", urgent)
    assert lanes.next_actors(5) == ["second", "first"]
    lanes.leave("second")
    lanes.forget_idle_lanes()
    assert lanes.lanes == [bulk]
    assert not lanes.is_refusing


def test_an_actor_with_messages_for_two_equally_long_lanes_keeps_its_place() -> None:
    lanes = TurnLanes[str]()
    orders = lanes.for_new_call("order", math.inf, now=0)
    refunds = lanes.for_new_call("refund", math.inf, now=0)
    lanes.join("popular", orders)
    for number in range(10):
        lanes.join(f"order {number}", orders)
        lanes.join(f"refund {number}", refunds)
    lanes.promote("popular", refunds)
    lanes.promote("popular", orders)
    assert lanes.next_actors(1) == ["popular"]

    payments = lanes.for_new_call("pay", math.inf, now=0)
    lanes.promote("order 9", payments)
    assert lanes.lane_of("order 9") is payments


def test_the_time_in_which_a_lane_is_empty_is_not_taken_for_a_slice() -> None:
    lanes = TurnLanes[int]()
    lane = lanes.for_new_call("show", 1, now=0)
    for began in (0, 100, 200):
        for actor in range(3):
            lanes.join(actor, lane)
        for actor in range(2):
            lanes.leave(actor, will_run=True)
            lane.begin_slice(now=began + 0.01 * actor)
        lanes.leave(2)
    assert lane.measured_slices == 3
    assert lane.line.wait(1) <= 0.01


def test_a_call_that_fits_two_lanes_waits_in_the_one_that_has_admitted_it() -> None:
    lanes = TurnLanes[str]()
    urgent = lanes.for_new_call("show", 1.3, now=0)
    patient = lanes.for_new_call("show", 5, now=0)
    assert lanes.for_new_call("show", 1.5, now=0) is patient
    lanes.admit(patient, deadline=1.5, now=0)
    lanes.admit(urgent, deadline=1.3, now=0)
    assert lanes.for_waiting_call("show", deadline=1.5, now=0.2) is patient
    assert lanes.for_waiting_call("show", deadline=1.3, now=0.2) is urgent

    lanes.admit(patient, deadline=3.5, now=2)
    assert list(patient.pinned) == [3.5]

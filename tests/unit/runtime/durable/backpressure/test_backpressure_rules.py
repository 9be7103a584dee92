"""The limit on a class's load rises only while nothing finishes, and groups are served in turn."""

from __future__ import annotations

import pytest

from ringcast.runtime.durable.backpressure.rules import (
    EXTRA_LEAST,
    EXTRA_MAX,
    LOAD_MAX,
    WORKFLOW_WEIGHT,
    ConnectWindow,
    FairQueue,
    HandlerLoads,
    LoadLimit,
)


def limit_with(load: int) -> LoadLimit:
    limit = LoadLimit()
    limit.load = load
    limit.reset()
    return limit


def fill(limit: LoadLimit) -> None:
    while limit.room > 0:
        limit.admit()
        limit.load += 1


def test_slow_progress_admits_no_more_than_has_finished() -> None:
    limit = limit_with(LOAD_MAX + 10)
    for _ in range(3 * LOAD_MAX):
        limit.served(has_time_to_spare=True)
        limit.load -= 1
        fill(limit)
        limit.review()
    assert (limit.load, limit.room) == (LOAD_MAX, 0)


@pytest.mark.parametrize("messages", [0, LOAD_MAX // 2])
def test_a_workflow_takes_the_room_of_several_messages(messages: int) -> None:
    limit = limit_with(messages + 1)
    limit.workflows = 1
    assert 1 + limit.room == (LOAD_MAX - messages) // WORKFLOW_WEIGHT


def test_a_standstill_admits_one_at_each_review() -> None:
    limit = limit_with(10 * LOAD_MAX)
    for _ in range(3):
        limit.review()
        assert limit.room == 1
        fill(limit)


@pytest.mark.parametrize(
    ("load", "has_time_to_spare", "after_three_rounds"),
    [
        (LOAD_MAX, True, 8 * LOAD_MAX),
        (LOAD_MAX, False, LOAD_MAX + 3 * EXTRA_LEAST),
        (EXTRA_MAX, True, 4 * EXTRA_MAX),
    ],
)
def test_work_that_always_comes_back_admits_more_with_each_round(
    load: int, has_time_to_spare: bool, after_three_rounds: int
) -> None:
    limit = limit_with(load)
    for _ in range(3):
        for _ in range(limit.load):
            limit.served(has_time_to_spare=has_time_to_spare)
        fill(limit)
    assert limit.load == after_three_rounds


def test_the_window_closes_when_turns_queue_for_connections() -> None:
    window = ConnectWindow()
    for _ in range(10):
        window.connected(0.05)
    assert window.size == 10
    for _ in range(20):
        window.connected(0.1)
    assert window.size == 0


def test_groups_take_turns_and_keep_their_order() -> None:
    queue = FairQueue[str]()
    for item in ("a1", "a2", "a3", "a4", "b1", "b2", "c1"):
        queue.add(item[0], item)
    for item in ("a2", "c1", "unknown"):
        queue.discard(item)
    assert list(queue) == ["a1", "a3", "a4", "b1", "b2"]
    assert [queue.pop() for _ in range(len(queue))] == ["a1", "b1", "a3", "b2", "a4"]


def test_only_the_handlers_that_cause_a_load_lose_their_room() -> None:
    loads = HandlerLoads()
    loads.add(["reindex"], 100)
    assert loads.room("reindex") < 0 < loads.room("pay")


def test_a_cause_outlasts_one_review() -> None:
    loads = HandlerLoads()
    loads.note_cause(7, "approve")
    loads.forget_old_causes()
    assert loads.cause_of(7) == "approve"
    loads.forget_old_causes()
    assert loads.cause_of(7) is None


def test_a_steady_flow_that_goes_ahead_does_not_hide_a_standstill() -> None:
    limit = LoadLimit()
    limit.load = LOAD_MAX
    limit.reset()
    rooms: list[int] = []
    for _ in range(2):
        for _ in range(LOAD_MAX):
            limit.admit_ahead()
            limit.served(has_time_to_spare=True)
        rooms.append(limit.room)
    assert rooms == [0, LOAD_MAX]

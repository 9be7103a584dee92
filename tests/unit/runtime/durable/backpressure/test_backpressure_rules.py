"""The limit on a class's load rises only while nothing finishes, and groups are served in turn."""

from __future__ import annotations

from ringcast.runtime.durable.backpressure.rules import EXTRA_PER_ROUND, LOAD_MAX, FairQueue, LoadLimit


def limit_with(load: int) -> LoadLimit:
    limit = LoadLimit()
    for _ in range(load):
        limit.begin_wait()
    limit.reset()
    return limit


def test_slow_progress_admits_no_more_than_has_finished() -> None:
    limit = limit_with(LOAD_MAX + 10)
    for _ in range(50):
        limit.end_wait()
        while limit.room > 0:
            limit.begin_wait()
        limit.review()
    assert (limit.load, limit.room) == (LOAD_MAX, 0)


def test_a_standstill_admits_one_at_each_review() -> None:
    limit = limit_with(10 * LOAD_MAX)
    for _ in range(3):
        limit.review()
        assert limit.room == 1
        limit.begin_wait()


def test_work_that_always_comes_back_admits_more_with_each_round() -> None:
    limit = limit_with(2 * LOAD_MAX)
    for _ in range(3 * limit.load):
        limit.end_wait()
        limit.begin_wait()
    limit.review()
    assert limit.room == 1 + 3 * EXTRA_PER_ROUND


def test_groups_take_turns_and_keep_their_order() -> None:
    queue = FairQueue[str]()
    for item in ("a1", "a2", "a3", "a4", "b1", "b2", "c1"):
        queue.add(item[0], item)
    for item in ("a2", "c1", "unknown"):
        queue.discard(item)
    assert list(queue) == ["a1", "a3", "a4", "b1", "b2"]
    assert [queue.pop() for _ in range(len(queue))] == ["a1", "b1", "a3", "b2", "a4"]

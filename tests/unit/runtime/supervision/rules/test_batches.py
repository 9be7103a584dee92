"""`SupervisedChildren` keeps its order when several children start or stop for one request."""

from __future__ import annotations

import random

from ringcast import PERMANENT, Backoff, OneForAll
from ringcast.runtime.supervision.rules.children import SKIPS_MAX, SupervisedChildren
from ringcast.runtime.supervision.rules.directives import Closed, Ready, Resume, StartChild, StopChild


def declared(count: int) -> SupervisedChildren:
    children = SupervisedChildren(OneForAll(backoff=Backoff(first=0, limit=0)), random.Random(0))
    assert children.declare([(number, PERMANENT) for number in range(count)], 0) == [StartChild(0, 0, None, 0)]
    return children


def in_a_run() -> SupervisedChildren:
    children = declared(5)
    assert children.begin_batch(lambda child: child != 3) == [0, 1, 2]
    return children


def test_starts_continue_where_a_run_ended() -> None:
    assert in_a_run().end_batch(3, 3, 0) == [StartChild(3, 0, None, 0)]
    assert in_a_run().end_batch(1, 1, 0) == [StartChild(1, 0, None, 0)]


def test_a_slow_child_of_a_run_is_awaited() -> None:
    children = in_a_run()
    assert children.end_batch(1, 2, 0) == []
    assert children.awaited == children.get(1) == 1
    assert children.up(1, 0) == [StartChild(2, 0, None, 0)]


def test_reports_may_overtake_the_result_of_a_run() -> None:
    children = in_a_run()
    assert children.up(1, 0) == children.gone(0) == []
    assert children.end_batch(1, 2, 0) == [StartChild(2, 0, None, 0)]


def test_a_failure_during_a_run_stops_all_that_may_have_started() -> None:
    children = in_a_run()
    assert children.failed(0, 0) == [StopChild(2, False)]
    assert children.end_batch(1, 2, 0) == []
    assert children.halted(2) == [StopChild(1, False)]
    assert children.halted(1) == [StartChild(0, 0, 0, 1)]


def test_the_children_of_an_unanswered_run_are_started_or_stopped_again() -> None:
    children = in_a_run()
    assert children.end_batch(0, 1, 0, is_certain=False) == []
    assert children.up(0, 0) == [StartChild(1, 0, None, 0)]
    assert children.close(is_final=False) == [StopChild(2, False)]


def test_children_that_were_halted_ahead_get_no_stop() -> None:
    children = declared(5)
    children.begin_batch(lambda _: True)
    assert children.end_batch(5, 5, 0) == [Ready()]
    assert children.failed(0, 0) == [StopChild(4, False)]
    assert children.next_stops(lambda _: True) == [3, 2, 1]
    children.gone(2)
    children.halted_ahead([3, 2])
    assert children.halted(4) == [StopChild(1, False)]


def test_long_searches_are_resumed() -> None:
    children = declared(SKIPS_MAX + 5)
    for number in range(1, SKIPS_MAX + 5):
        children.moved(number)
    assert children.up(0, 0) == [Resume()]
    assert children.resume() == [Ready()]
    assert children.close(is_final=False) == [Resume()]
    assert children.resume() == [StopChild(0, False)]
    assert children.halted(0) == [Closed()]


def test_a_child_may_end_while_its_siblings_are_arranged() -> None:
    children = SupervisedChildren(OneForAll(), random.Random(0), declares=True, name_of=str)
    for name in "abc":
        children.add(name, PERMANENT, is_up=True)
    children.reopen()
    steps = children.arrange([("c", PERMANENT), ("d", PERMANENT)])
    next(steps)
    children.gone("b")
    assert not any(steps)
    assert list(children) == list(children.by_name) == ["c", "d", "a"]
    assert children.start_all(0) == [StartChild("d", 0, None, 0)]

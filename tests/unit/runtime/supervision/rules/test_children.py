"""The supervision rules of `SupervisedChildren`, one at a time. The property tests combine them."""

from __future__ import annotations

import random

import pytest

from ringcast import PERMANENT, TEMPORARY, TRANSIENT, Backoff, Fatal, OneForAll, OneForOne, Restart, RestForOne
from ringcast.actors.blame import Blame, blame
from ringcast.actors.supervision import Strategy
from ringcast.runtime.supervision.rules.children import SupervisedChildren
from ringcast.runtime.supervision.rules.directives import Closed, Escalate, Ready, RemoveChild, StartChild, StopChild
from ringcast.runtime.supervision.rules.intensity import RestartIntensity

PLAIN = Backoff(first=1.0, factor=2.0, limit=8.0, jitter=0.0)


def family(
    strategy: Strategy, *children: str, restart: Restart = PERMANENT, is_root: bool = False
) -> SupervisedChildren:
    """Return a `SupervisedChildren` whose children have been up since time 0."""
    made = SupervisedChildren(strategy, random.Random(5), is_root=is_root)
    for child in children:
        made.add(child, restart)
        assert made.up(child, 0.0) == []
    return made


def test_a_new_restart_policy_adds_no_child() -> None:
    children = family(OneForOne(), "a")
    children.set_restart("gone", PERMANENT)
    assert list(children._records) == ["a"]


# ---- attributing errors ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("error", "is_asked", "has_run", "whose"),
    [
        (ValueError(), True, True, Blame.CALLER),
        (ValueError(), False, True, Blame.SUPERVISOR),
        (Fatal(), True, True, Blame.CALLER | Blame.SUPERVISOR),
        (Fatal(), False, True, Blame.SUPERVISOR),
        (KeyError(), True, True, Blame.CALLER | Blame.SUPERVISOR),
        (TypeError(), True, False, Blame.CALLER),
        (KeyError(), True, False, Blame.CALLER),
        (TypeError(), False, False, Blame.NOBODY),
    ],
)
def test_an_error_is_blamed_on_the_caller_or_the_actor(
    error: Exception, is_asked: bool, has_run: bool, whose: Blame
) -> None:
    assert blame(error, is_asked=is_asked, has_run=has_run, failures=(Fatal, KeyError)) == whose


# ---- starting ------------------------------------------------------------------------------------


@pytest.mark.parametrize("strategy", [OneForOne(), OneForAll(), RestForOne()])
def test_declared_children_start_one_after_the_other(strategy: Strategy) -> None:
    one = SupervisedChildren(strategy, random.Random(5))
    assert one.declare([("a", PERMANENT), ("b", TRANSIENT)], 0.0) == [StartChild("a", 0.0, None, 0)]
    assert one.up("b", 1.0) == []
    assert one.up("a", 1.0) == [StartChild("b", 0.0, None, 0)]
    assert one.up("b", 2.0) == [Ready()]
    assert one.up("b", 2.0) == []
    assert list(one) == ["a", "b"]


def test_a_supervisor_without_children_is_up_at_once() -> None:
    assert SupervisedChildren(OneForOne(), random.Random(5)).declare([], 0.0) == [Ready()]


def test_a_failed_start_delays_only_siblings_that_restart_with_it() -> None:
    for strategy, others in ((OneForOne(backoff=PLAIN), True), (RestForOne(backoff=PLAIN), False)):
        one = SupervisedChildren(strategy, random.Random(5))
        one.declare([("a", PERMANENT), ("b", PERMANENT)], 0.0)
        again = StartChild("a", 1.0, "a", 1)
        assert one.failed("a", 0.0) == ([again, StartChild("b", 0.0, None, 0)] if others else [again])


# ---- restart policies --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("restart", "has_failed", "again"),
    [
        (PERMANENT, True, True),
        (PERMANENT, False, True),
        (TRANSIENT, True, True),
        (TRANSIENT, False, False),
        (TEMPORARY, True, False),
        (TEMPORARY, False, False),
    ],
)
@pytest.mark.parametrize("strategy", [OneForOne(backoff=PLAIN), OneForAll(backoff=PLAIN), RestForOne(backoff=PLAIN)])
def test_the_restart_policy_decides_between_restart_and_end(
    strategy: Strategy, restart: Restart, has_failed: bool, again: bool
) -> None:
    one = family(strategy, "a", restart=restart)
    directives = one.failed("a", 5.0) if has_failed else one.ended("a", 5.0)
    assert directives == ([StartChild("a", 1.0, "a", 1)] if again else [RemoveChild("a")])
    assert ("a" in one) is again


def test_one_for_one_leaves_siblings_alone() -> None:
    assert family(OneForOne(backoff=PLAIN), "a", "b", "c").failed("b", 1.0) == [StartChild("b", 1.0, "b", 1)]


def test_one_for_all_stops_in_reverse_then_starts_in_order() -> None:
    one = family(OneForAll(backoff=PLAIN), "a", "b", "c")
    assert one.failed("b", 1.0) == [StopChild("c", False)]
    assert one.stopping == "c"
    assert one.halted("c") == [StopChild("a", False)]
    assert one.halted("a") == [StartChild("a", 1.0, "b", 1)]
    assert one.up("a", 3.0) == [StartChild("b", 0.0, "b", 1)]
    assert one.up("b", 3.0) == [StartChild("c", 0.0, "b", 1)]
    assert one.up("c", 3.0) == []


def test_rest_for_one_takes_along_what_started_later() -> None:
    one = family(RestForOne(backoff=PLAIN), "a", "b", "c", "d")
    assert one.failed("b", 1.0) == [StopChild("d", False)]
    assert one.halted("d") == [StopChild("c", False)]
    assert one.halted("c") == [StartChild("b", 1.0, "b", 1)]
    assert "a" in one


def test_a_temporary_sibling_that_is_taken_along_ends() -> None:
    one = family(OneForAll(backoff=PLAIN), "a")
    one.add("b", TEMPORARY, is_up=True)
    assert one.failed("a", 1.0) == [StopChild("b", True)]
    assert one.gone("b") == [StartChild("a", 1.0, "a", 1)]


def test_an_earlier_sibling_that_fails_meanwhile_widens_the_plan() -> None:
    one = family(RestForOne(backoff=PLAIN), "a", "b", "c", "d")
    assert one.failed("c", 1.0) == [StopChild("d", False)]
    assert one.failed("b", 1.5) == []  # it waits: d is on its way down already
    assert one.halted("d") == [StartChild("b", 1.0, "b", 2)]
    assert one.up("b", 3.0) == [StartChild("c", 0.0, "b", 2)]


def test_a_failure_of_a_child_due_to_stop_is_not_counted() -> None:
    one = family(OneForAll(max_restarts=1, backoff=PLAIN), "a", "b", "c")
    assert one.failed("a", 1.0) == [StopChild("c", False)]
    assert one.failed("b", 1.0) == []
    assert one.failed("c", 1.0) == []
    assert one.halted("c") == [StartChild("a", 1.0, "a", 1)]


def test_a_starting_child_joins_a_group_restart() -> None:
    one = SupervisedChildren(RestForOne(backoff=PLAIN), random.Random(5))
    one.declare([("a", PERMANENT), ("b", PERMANENT)], 0.0)
    assert one.up("a", 0.0) == [StartChild("b", 0.0, None, 0)]
    assert one.failed("a", 1.0) == [StopChild("b", False)]
    assert one.halted("b") == [StartChild("a", 1.0, "a", 1)]


# ---- how often, and when -----------------------------------------------------------------------------


def test_the_window_slides() -> None:
    window = RestartIntensity(2, 10.0)
    assert [window.record(at) for at in (0.0, 1.0)] == [False, False]
    assert window.record(10.0)  # the one at 0 s still counts at its last instant
    assert window.count == 3
    assert window.record(11.0)
    assert not window.record(21.0)
    assert window.count == 2


def test_too_many_restarts_fail_the_supervisor() -> None:
    one = family(OneForOne(max_restarts=2, within=10.0, backoff=PLAIN), "a", "b")
    one.failed("a", 1.0)
    one.up("a", 2.0)
    one.failed("b", 3.0)
    one.up("b", 4.0)
    assert one.failed("a", 5.0) == [Escalate("a", 3)]
    assert one.failed("b", 6.0) == []  # it is as good as gone
    assert one.gone("b") == []
    assert one.close(is_final=True) == [StopChild("a", True)]
    assert one.gone("a") == [Closed()]


def test_max_restarts_may_be_zero() -> None:
    assert family(OneForOne(max_restarts=0), "a").failed("a", 1.0) == [Escalate("a", 1)]


def test_the_delay_grows_until_the_child_has_been_up_for_the_window() -> None:
    one = family(OneForOne(max_restarts=100, within=10.0, backoff=PLAIN), "a")
    delays: list[float] = []
    for at in (1.0, 2.0, 3.0, 4.0, 5.0, 14.5, 24.5):
        (start,) = one.failed("a", at)
        assert isinstance(start, StartChild)
        delays.append(start.delay)
        one.up("a", at)
    assert delays == [1.0, 2.0, 4.0, 8.0, 8.0, 8.0, 1.0]


def test_jitter_spreads_the_delays_within_its_share() -> None:
    spread = Backoff(first=1.0, factor=1.0, limit=8.0, jitter=0.2)
    one = family(OneForOne(max_restarts=1000, within=10.0, backoff=spread), "a")
    delays: set[float] = set()
    for at in range(100):
        (start,) = one.failed("a", float(at))
        assert isinstance(start, StartChild)
        delays.add(start.delay)
        one.up("a", float(at))
    assert len(delays) > 50
    assert 0.8 <= min(delays) < 0.85
    assert 1.15 < max(delays) <= 1.2


def test_the_root_counts_per_child_and_never_fails() -> None:
    root = family(OneForAll(max_restarts=1, within=10.0, backoff=PLAIN), "a", "b", is_root=True)
    assert root.failed("a", 1.0) == [StartChild("a", 1.0, "a", 1)]
    root.up("a", 2.0)
    assert root.failed("b", 2.0) == [StartChild("b", 1.0, "b", 1)]
    for at, restarts in ((3.0, 2), (11.0, 3), (19.0, 2), (40.0, 1)):  # it stays so until it has been up for long
        assert root.failed("a", at) == [StartChild("a", 8.0, "a", restarts, is_failing=True)]
        if at < 40.0:
            root.up("a", at + 8.0 if at < 19.0 else 39.0)
    root.up("a", 48.0)
    assert root.failed("a", 58.0) == [StartChild("a", 1.0, "a", 1)]


def test_the_root_lets_the_backoff_grow_after_a_task_has_failed_until_the_child_is_stable() -> None:
    root = family(OneForOne(max_restarts=0, within=10.0, backoff=PLAIN), "a", is_root=True)
    assert root.failed("a", 1.0, by_task=True) == [StartChild("a", 1.0, "a", 1, is_failing=True)]
    assert root.failed("a", 2.0) == [StartChild("a", 2.0, "a", 2, is_failing=True)]
    root.up("a", 4.0)
    assert root.failed("a", 20.0) == [StartChild("a", 8.0, "a", 1, is_failing=True)]


# ---- the supervisor's end and beginning ----------------------------------------------------------


def test_a_final_close_ends_all_children_in_reverse_including_stopped_ones() -> None:
    one = family(OneForOne(backoff=PLAIN), "a", "b")
    one.declare([("c", PERMANENT), ("d", PERMANENT)], 0.0)
    assert one.close(is_final=True) == [StopChild("d", True)]
    assert one.is_closing
    for child, after in (("d", "c"), ("c", "b"), ("b", "a")):
        assert one.gone(child) == [StopChild(after, True)]
    assert one.gone("a") == [Closed()]
    assert len(one) == 0
    assert one.close(is_final=True) == [Closed()]


def test_closing_keeps_all_but_temporary_children() -> None:
    one = family(OneForAll(backoff=PLAIN), "a", "b")
    one.add("t", TEMPORARY, is_up=True)
    assert one.close(is_final=False) == [StopChild("t", True)]
    assert one.failed("b", 1.0) == []  # it was to stop anyway
    assert one.gone("t") == [StopChild("a", False)]
    assert one.halted("a") == [Closed()]
    assert list(one) == ["a", "b"]
    assert one.gone("b") == []
    one.reopen()
    assert not one.is_closing
    assert one.declare([("x", PERMANENT)], 0.0) == [StartChild("x", 0.0, None, 0)]
    assert list(one) == ["x", "a"], "what was added at run time comes after what is declared"


def test_children_no_longer_declared_are_ended() -> None:
    one = SupervisedChildren(OneForOne(), random.Random(5))
    one.declare([("a", PERMANENT), ("b", PERMANENT), ("c", PERMANENT)], 0.0)
    for child in "abc":
        one.up(child, 0.0)
    for child in ("c", "b", "a"):
        one.close(is_final=False) if child == "c" else None
        one.halted(child)
    one.reopen()
    one.add("early", PERMANENT)  # the supervisor's own on_start has spawned it
    assert one.declare([("b", TRANSIENT)], 0.0) == [RemoveChild("c"), RemoveChild("a"), StartChild("b", 0.0, None, 0)]
    assert list(one) == ["early", "b"]
    assert one.up("b", 0.0) == [Ready()]
    assert one.ended("b", 1.0) == [RemoveChild("b")], "the restart that is declared now counts"


def test_a_final_close_can_follow_a_close() -> None:
    one = family(OneForOne(), "a")
    assert one.close(is_final=False) == [StopChild("a", False)]
    assert one.close(is_final=True) == []
    assert one.halted("a") == [StopChild("a", True)]
    assert one.gone("a") == [Closed()]


def test_duplicate_events_and_unknown_children_are_ignored() -> None:
    one = family(OneForAll(backoff=PLAIN), "a", "b")
    assert one.failed("x", 1.0) == one.ended("x", 1.0) == one.gone("x") == one.up("x", 1.0) == one.halted("x") == []
    one.add("a", TEMPORARY)
    assert one.failed("a", 1.0) == [StopChild("b", False)]
    assert one.failed("a", 1.0) == []
    assert one.halted("a") == []
    assert one.halted("b") == [StartChild("a", 1.0, "a", 1)]
    assert one.halted("b") == []


def test_a_child_stopped_from_outside_is_no_longer_awaited() -> None:
    one = family(OneForAll(backoff=PLAIN), "a", "b", "c")
    assert one.failed("a", 1.0) == [StopChild("c", False)]
    assert one.gone("b") == []
    assert one.gone("c") == [StartChild("a", 1.0, "a", 1)]
    one.declare([("d", PERMANENT), ("e", PERMANENT)], 0.0)
    assert one.gone("e") == []
    assert one.gone("a") == [StartChild("d", 0.0, "a", 1)]
    assert one.up("d", 2.0) == [Ready()]


def test_a_newcomer_that_fails_does_not_call_off_stops_in_progress() -> None:
    one = family(RestForOne(backoff=PLAIN), "a", "b", "c")
    assert one.failed("a", 1.0) == [StopChild("c", False)]
    one.add("d", PERMANENT, is_up=True)
    assert one.failed("d", 1.0) == []
    assert one.halted("c") == [StopChild("b", False)]
    assert one.halted("b") == [StartChild("a", 1.0, "d", 2)]


def test_a_final_close_cannot_be_downgraded() -> None:
    one = family(OneForOne(), "a", "b")
    assert one.close(is_final=True) == [StopChild("b", True)]
    assert one.close(is_final=False) == []
    assert one.gone("b") == [StopChild("a", True)]


# ---- children that are away --------------------------------------------------------------------------


def test_a_child_that_is_away_comes_up_by_itself_and_counts_nothing() -> None:
    one = family(OneForAll(max_restarts=0), "a", "b")
    assert one.moved("b") == []
    assert one.moved("stranger") == []
    assert one.up("b", 1.0) == []
    assert one.is_named("b")
    assert not one.is_named("stranger")


def test_nobody_waits_for_the_start_of_a_child_that_is_away() -> None:
    one = SupervisedChildren(OneForAll(), random.Random(0))
    assert one.declare([("a", PERMANENT), ("b", PERMANENT)], 0.0) == [StartChild("a", 0.0, None, 0)]
    assert one.moved("a") == [StartChild("b", 0.0, None, 0)]
    assert one.up("b", 1.0) == [Ready()]


def test_a_child_that_is_away_is_not_taken_along_and_not_waited_for() -> None:
    one = family(OneForAll(), "a", "b", "c")
    one.moved("b")
    assert one.failed("a", 1.0) == [StopChild("c", False)]
    [start] = one.moved("c")
    assert isinstance(start, StartChild)
    assert start.child == "a"
    one.up("a", 2.0)
    assert one.close(is_final=True) == [StopChild("c", True)]
    assert one.moved("c") == [], "its end is waited for, wherever it is"
    assert one.gone("c") == [StopChild("b", True)]


# ---- children that another activation has left -------------------------------------------------------


def found(strategy: Strategy, *children: str) -> SupervisedChildren:
    """Return the `SupervisedChildren` of a starting supervisor that assumes its inherited children are up."""
    one = SupervisedChildren(strategy, random.Random(5), declares=True)
    for child in children:
        one.add(child, PERMANENT, is_up=True)
    one.reopen()
    assert one.awaits_declaration
    return one


ABC = [("a", PERMANENT), ("b", PERMANENT), ("c", PERMANENT)]


def test_children_that_a_lost_supervisor_has_halted_are_started_in_their_turn() -> None:
    one = found(OneForAll(), "a", "b", "c")
    assert one.is_started("b")
    assert not one.is_started("x")
    assert one.halted("c") == one.halted("b") == one.halted("x") == []
    assert not one.is_started("c")
    assert one.declare(ABC, 0.0) == [StartChild("b", 0.0, None, 0)]
    assert not one.awaits_declaration
    assert one.up("b", 0.0) == [StartChild("c", 0.0, None, 0)]
    assert one.up("c", 0.0) == [Ready()]


def test_an_early_failure_is_handled_when_the_children_are_declared() -> None:
    one = found(OneForAll(backoff=PLAIN), "a", "b", "c")
    assert one.failed("b", 1.0) == one.failed("b", 1.0) == one.halted("c") == []
    assert one.declare(ABC, 2.0) == [StopChild("a", False)]
    assert one.halted("a") == [StartChild("a", 1.0, "b", 1)]
    assert one.up("a", 3.0) == [StartChild("b", 0.0, "b", 1)]
    assert one.up("b", 3.0) == [StartChild("c", 0.0, "b", 1)]
    assert one.up("c", 3.0) == [Ready()]


@pytest.mark.parametrize("strategy", [OneForAll(max_restarts=1, backoff=PLAIN), RestForOne(1, backoff=PLAIN)])
def test_children_that_failed_together_count_once(strategy: Strategy) -> None:
    one = found(strategy, "a", "b", "c")
    assert one.failed("c", 1.0) == one.failed("a", 1.0) == []
    assert one.declare(ABC, 1.0) == [StopChild("b", False)]
    assert one.halted("b") == [StartChild("a", 1.0, "a", 1)]


def test_children_that_failed_separately_restart_separately() -> None:
    one = found(OneForOne(max_restarts=2, backoff=PLAIN), "a", "b", "c")
    assert one.failed("a", 1.0) == one.failed("b", 1.0) == one.halted("c") == []
    assert one.declare(ABC, 1.0) == [
        StartChild("a", 1.0, "a", 1),
        StartChild("b", 1.0, "b", 2),
        StartChild("c", 0.0, None, 0),
    ]
    assert one.up("c", 1.0) == [Ready()]


def test_a_child_that_is_up_or_away_at_declaration_has_not_failed() -> None:
    one = found(OneForAll(), "a", "b", "c")
    assert one.failed("a", 1.0) == one.up("a", 1.0) == one.ended("b", 1.0) == one.moved("b") == []
    assert one.failed("c", 1.0) == one.gone("c") == []
    assert one.declare(ABC[:2], 2.0) == [Ready()]


def test_added_children_are_ordered_after_declared_ones() -> None:
    one = found(RestForOne(), "x", "a")
    one.add("early", PERMANENT, is_up=True)
    assert one.declare(ABC[:1], 0.0) == [Ready()]
    assert list(one) == ["early", "a", "x"]


def test_a_supervisor_that_goes_before_it_has_declared_stops_what_it_has_found() -> None:
    one = found(OneForOne(), "a", "b")
    assert one.failed("a", 1.0) == []
    assert one.close(is_final=False) == [StopChild("b", False)]
    assert one.halted("b") == [Closed()], "a is down already"
    one.reopen()
    assert one.declare(ABC[:2], 2.0) == [StartChild("a", 0.0, None, 0)]


def test_abandoned_children_get_no_more_orders() -> None:
    one = family(OneForAll(backoff=PLAIN), "a", "b", "c")
    assert one.failed("a", 1.0) == [StopChild("c", False)]
    steps = one.abandon()
    assert one.halted("c") == one.failed("b", 2.0) == one.resume() == []
    assert len(one) == 0
    assert len(list(steps)) >= 3


# ---- children that move, and declarations that change ----------------------------------------------


def away(one: SupervisedChildren, *children: str) -> None:
    for child in children:
        one.expect(child)
        assert one.moved(child) == []


def test_children_that_have_moved_start_in_order_whichever_returns_first() -> None:
    one = family(OneForOne(), "a", "b", "c")
    away(one, "a", "c", "c", "stranger")
    assert one.is_lost("a")
    assert one.returned("c") == one.returned("stranger") == []
    assert one.returned("a") == [StartChild("a", 0.0, None, 0)]
    assert one.up("a", 1.0) == [StartChild("c", 0.0, None, 0)]
    assert one.expect_no_more("a") == []


def test_a_child_that_comes_late_is_not_waited_for_and_does_not_wait_for_a_later_one() -> None:
    one = family(OneForOne(), "a", "b")
    away(one, "a", "b")
    assert one.returned("b") == []
    assert one.expect_no_more("a") == [StartChild("b", 0.0, None, 0)]
    assert one.returned("a") == [StartChild("a", 0.0, None, 0)]


def test_a_child_that_starts_before_its_turn_is_supervised() -> None:
    one = family(OneForOne(), "a", "b", "c")
    away(one, "a", "b", "c")
    assert one.returned("a") == [StartChild("a", 0.0, None, 0)]
    assert one.returned("b") == one.returned("c") == one.up("b", 3.0) == []
    assert one.is_started("b")
    [start] = one.failed("c", 3.0)
    assert isinstance(start, StartChild)
    assert start.child == start.cause == "c"
    assert one.up("a", 9.0) == []


def test_a_stop_follows_a_child_that_returns() -> None:
    one = family(OneForOne(), "a", "b")
    assert one.close(is_final=False) == [StopChild("b", False)]
    assert one.returned("b") == one.returned("a") == one.outdated("a") == []
    assert one.halted("b") == [Closed()]


def test_a_loss_restarts_the_group_once_and_counts_nothing() -> None:
    one = family(RestForOne(max_restarts=0, restart_on_loss=True), "a", "b", "c", "d")
    away(one, "b", "c")
    assert one.returned("b") == [StopChild("d", False)]
    assert one.halted("d") == [StartChild("b", 0.0, "b", 0)]
    assert one.returned("c") == []
    assert one.up("b", 1.0) == [StartChild("c", 0.0, "b", 0)]
    assert one.up("c", 1.0) == [StartChild("d", 0.0, "b", 0)]


def test_a_loss_that_a_new_supervisor_finds_restarts_the_group() -> None:
    one = found(OneForAll(restart_on_loss=True), "a", "b")
    assert one.halted("b") == one.halted("b") == []
    assert one.declare(ABC[:2], 0.0) == [StopChild("a", False)]


def test_an_outdated_child_restarts_alone() -> None:
    one = family(OneForAll(max_restarts=0), "a", "b", "c")
    assert one.outdated("stranger") == []
    assert one.outdated("b") == [StopChild("b", False)]
    assert one.returned("c") == one.outdated("c") == []
    assert one.halted("b") == [StopChild("c", False)]
    assert one.halted("c") == [StartChild("b", 0.0, None, 0)]


def test_what_is_no_longer_declared_stops_first_and_what_was_added_stays_in_order() -> None:
    one = SupervisedChildren(OneForOne(), random.Random(5), declares=True, name_of=str.lower)
    for rank, (child, is_declared) in enumerate([("dropped", True), ("A", None), ("old", None), ("added", False)]):
        one.inherit(child, PERMANENT, is_declared=is_declared, rank=10 * rank)
    one.inherit("early", PERMANENT, is_declared=False, rank=50)
    one.reopen()
    one.add("early", PERMANENT)
    assert one.is_declared("dropped")
    assert one.declare(ABC[:1], 0.0) == [StopChild("A", True)]
    assert one.gone("A") == [StopChild("dropped", True)]
    assert one.gone("dropped") == [StartChild("a", 0.0, None, 0)]
    assert list(one.by_name.values()) == ["early", "a", "old", "added"]
    assert one.rank_of("added") > 50


def test_of_the_dropped_children_that_are_down_only_one_with_a_namesake_is_waited_for() -> None:
    one = SupervisedChildren(OneForAll(restart_on_loss=True), random.Random(5), declares=True, name_of=str.lower)
    for rank, child in enumerate(["A", "dropped", "b"]):
        one.inherit(child, PERMANENT, is_declared=True, rank=rank)
    one.halted("A")
    one.halted("dropped")
    assert one.declare(ABC[:2], 0.0) == [RemoveChild("dropped"), RemoveChild("A"), StopChild("A", True)]
    assert one.gone("A") == [StartChild("a", 0.0, None, 0)], "b does not restart for the loss of a dropped sibling"
    assert one.up("a", 0.0) == [Ready()]
    assert list(one.by_name.values()) == ["a", "b"]


def test_names_are_found_until_a_close_is_over() -> None:
    one = SupervisedChildren(OneForOne(), random.Random(5), name_of=str.lower)
    for child in "ab":
        one.add(child, PERMANENT, is_up=True)
    one.close(is_final=True)
    one.gone("b")
    assert list(one.by_name) == ["a", "b"]
    assert one.gone("a") == [Closed()]
    assert one.by_name == {}


def test_a_restart_names_the_child_as_it_has_reported() -> None:
    """Equal refs can name different nodes, and that of the report is the current one."""
    children = SupervisedChildren(OneForOne(), random.Random(0))
    stored, reported = frozenset({"child"}), frozenset({"child"})
    children.add(stored, PERMANENT, is_up=True)
    (start,) = children.failed(reported, 0.0)
    assert isinstance(start, StartChild)
    assert start.child is reported


def test_a_temporary_child_that_is_lost_while_its_stop_is_planned_is_still_ended() -> None:
    children = SupervisedChildren(OneForAll(), random.Random(0))
    for name, restart in (("a", TEMPORARY), ("b", PERMANENT), ("c", PERMANENT)):
        children.add(name, restart, is_up=True)
    assert children.failed("c", 0.0) == [StopChild("b", False)]
    assert children.moved("a") == []
    assert children.halted("b") == [StopChild("a", True)]

"""The three state machines that keep members with a broken path apart, each by itself."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast.discovery.agreement.broken_paths import BrokenPaths, Evidence
from ringcast.discovery.agreement.entry_check import Entry, EntryCheck
from ringcast.discovery.agreement.path_watch import PathState, PathWatch
from ringcast.discovery.features import SHARED, Paths
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Unreached
from ringcast.discovery.messages.effects import Effect, Send, SendDirect, TryConnect, Warn
from ringcast.discovery.messages.membership import DialBack
from ringcast.discovery.partitions.groups import BUILT_IN, Groups
from ringcast.discovery.profile import LAN
from ringcast.discovery.reachability import must_dial, with_paths
from tests.members import real

A, B, C, ME = (
    real(Member(name, f"{name}:1", {}, age, frozenset({"Cart"}), features={SHARED: "yes"}))
    for age, name in enumerate("abcm", 1)
)
CALLER = replace(A, id="g", address="g:1", hosts=frozenset())
LATE = 3 * LAN.lease


def view(*members: Member, number: int = 5) -> View:
    return View("x", number, members)


# Before admission


def checking(*members: Member, me: Member = ME, dead: Member | None = None) -> EntryCheck:
    check = EntryCheck(LAN, lambda who: dead is None or who != dead.identity)
    check.saw(view(*members), 0.0)
    return check


def test_an_applicant_passes_once_each_path_works_in_both_directions() -> None:
    check = checking(A, B)
    assert check.advance(ME, 0.0) == [SendDirect("a:1", DialBack("a", "m:1")), SendDirect("b:1", DialBack("b", "m:1"))]
    for member in (A, B):
        check.dialled(member.identity)
    check.dialled_by(A.identity)
    assert check.advance(ME, 0.1) == []
    assert check.advance(ME, check.next_deadline()) == [SendDirect("b:1", DialBack("b", "m:1"))]
    assert not check.may_be_admitted
    check.dialled_by(B.identity)
    assert check.advance(ME, 1.0) == []
    assert (check.state, check.next_deadline()) == (Entry.PASSED, float("inf"))


def test_nothing_is_checked_against_the_nodes_predecessors() -> None:
    check = checking(replace(ME, incarnation=1), replace(A, address=ME.address))
    assert check.advance(ME, 0.0) == []
    assert check.state is Entry.PASSED


CROWD = [replace(A, id=f"h{number}", address=f"h{number}:1") for number in range(10)]


def dialled_next(check: EntryCheck) -> list[str]:
    """Return the hosts that are dialled at the next deadline."""
    requests = check.advance(ME, check.next_deadline())
    return [request.address.removesuffix(":1") for request in requests if isinstance(request, SendDirect)]


def test_a_round_dials_a_few_members_at_a_time() -> None:
    check = checking(*CROWD)
    assert dialled_next(check) == ["h0", "h1", "h2", "h3"]
    assert check.advance(ME, 0.01) == []
    check.dialled(CROWD[4].identity)
    check.dialled_by(CROWD[4].identity)
    assert dialled_next(check) == ["h5", "h6", "h7", "h8"]
    assert dialled_next(check) == ["h9"]
    assert check.next_deadline() == pytest.approx(0.08 + LAN.retry)
    assert dialled_next(check) == ["h0", "h1", "h2", "h3"]


def test_after_a_new_view_the_members_that_were_never_dialled_come_first() -> None:
    check = checking(*CROWD)
    dialled_next(check)
    check.saw(view(*CROWD, number=6), 0.01)
    assert dialled_next(check) == ["h4", "h5", "h6", "h7"]


def test_a_members_time_to_answer_starts_when_it_is_dialled() -> None:
    *answering, silent = CROWD[:5]
    check = checking(*answering, silent)
    dialled_next(check)
    for member in answering:
        check.dialled(member.identity)
        check.dialled_by(member.identity)
    check.advance(ME, 1.0)
    check.advance(ME, LATE + 0.9)
    before = check.state
    check.advance(ME, LATE + 1.0)
    assert (before, check.state) == (Entry.CHECKING, Entry.BLOCKED)


def test_a_node_that_hosts_nothing_asks_nobody_to_connect() -> None:
    check = checking(A, me=CALLER)
    assert check.advance(CALLER, 0.0) == [SendDirect("a:1", DialBack("", "g:1"))]
    check.dialled(A.identity)
    check.advance(CALLER, 0.1)
    assert check.state is Entry.PASSED


def test_a_host_passes_the_request_on_to_a_caller() -> None:
    check, request = checking(A, CALLER), DialBack("g", "m:1")
    assert Send("a:1", request) not in check.advance(ME, 0.0)
    check.dialled(A.identity)
    check.dialled_by(A.identity)
    assert check.advance(ME, 1.0) == [Send("g:1", request), Send("a:1", request)]


@pytest.mark.parametrize(("dead", "state"), [(None, Entry.BLOCKED), (B, Entry.CHECKING)])
def test_only_a_living_host_makes_an_applicant_stand_by(dead: Member | None, state: Entry) -> None:
    check = checking(A, B, dead=dead)
    check.dialled(A.identity)
    check.dialled_by(A.identity)
    check.advance(ME, 0.0)
    check.advance(ME, LATE)
    assert check.state is state
    check.saw(view(A, number=4), LATE)
    check.advance(ME, LATE)
    assert check.state is state
    check.saw(view(A, number=6), LATE)
    check.advance(ME, LATE)
    assert check.state is Entry.PASSED


def test_a_member_without_keys_goes_on_asking_until_all_have_reached_it() -> None:
    check = checking(A)
    check.dialled(A.identity)
    check.advance(ME, 0.0)
    check.advance(ME, LATE)
    assert check.may_be_admitted
    assert "from a (a:1) to this node, m" in check.reason(ME)
    check.admitted(view(A, B, with_paths(ME, Paths.UNREACHED), number=6), LATE)
    check.dialled_by(A.identity)
    assert check.advance(ME, LATE) == [SendDirect("b:1", DialBack("b", "m:1"))]
    assert check.state is Entry.UNREACHED
    check.dialled_by(B.identity)
    check.advance(ME, LATE)
    assert check.may_be_admitted
    assert check.view is None


def test_an_unreached_member_hosts_no_built_in_classes_beside_a_reached_one() -> None:
    assert Groups().hosts(view(A, with_paths(ME, Paths.UNREACHED)))[BUILT_IN] == ("a",)


def test_an_unreached_member_hosts_the_classes_that_no_other_does() -> None:
    unreached = with_paths(replace(ME, hosts=frozenset({"Cart", "Scope"})), Paths.UNREACHED)
    hosts = Groups().hosts(view(A, unreached))
    assert (hosts["Cart"], hosts["Scope"]) == (("a",), ("m",))
    assert (must_dial(unreached, A), must_dial(A, unreached)) == (True, False)


def test_an_applicant_passes_if_the_host_that_it_cannot_dial_calls_back() -> None:
    check, request = checking(A, B), DialBack("b", "m:1")
    check.dialled(A.identity)
    check.dialled_by(A.identity)
    check.advance(ME, 0.0)
    late = [Send("b:1", DialBack("m", "m:1")), Send("a:1", request)]
    assert check.advance(ME, LATE / 2) == [SendDirect("b:1", request), *late]
    check.dialled_by(B.identity)
    check.advance(ME, LATE)
    assert (check.state, check.paths) == (Entry.PASSED, Paths.CALLED_BACK)
    assert must_dial(B, with_paths(ME, check.paths))


# At a member


def watching(*members: Member) -> PathWatch:
    watch = PathWatch(LAN)
    watch.install(view(*members, ME), ME.id)
    return watch


def run(watch: PathWatch, until: float) -> list[Effect]:
    """Run the watch's timers. Each try fails at once."""
    effects: list[Effect] = []
    while (now := watch.next_deadline()) <= until:
        for effect in watch.tick(now):
            effects.append(effect)
            if isinstance(effect, TryConnect):
                watch.not_accepted(effect.address, now, now)
    return effects


def test_a_node_without_sockets_stops_reporting_a_path() -> None:
    watch = watching(A)
    watch.failed("a:1", 0.0)
    run(watch, 2 * LAN.lease)
    watch.not_tried("unknown:1")
    assert watch.state_of(A.identity) is PathState.BROKEN
    watch.not_tried("a:1")
    assert run(watch, 10 * LAN.lease) == []


def test_a_path_that_answers_costs_nothing() -> None:
    watch = watching(A, CALLER)
    for address in ("a:1", "g:1", "m:1"):
        watch.asked(address, 0.0)
    watch.failed("g:1", 0.0)
    watch.accepted("g:1")
    watch.heard(A.identity)
    assert watch.tick(1.0) == []
    assert watch.next_deadline() == float("inf")


def test_a_silent_path_is_tried_then_reported_and_logged_once() -> None:
    watch = watching(A, B)
    watch.asked("a:1", 0.0)
    watch.asked("b:1", 0.9)
    assert run(watch, 1.0) == [TryConnect("a:1")]
    watch.heard(B.identity)
    assert set(run(watch, 2.9)) == {TryConnect("a:1")}
    later = run(watch, 20.0)
    assert {Send(voter.address, Unreached("x", (A.identity,))) for voter in (A, B, ME)} <= set(later)
    [warning] = [effect for effect in later if isinstance(effect, Warn)]
    assert "this node, m, cannot connect to member a" in warning.what
    watch.install(view(B, ME), ME.id)
    assert run(watch, 100.0) == []


def test_only_a_new_connection_ends_a_doubt() -> None:
    watch = watching(A)
    watch.failed("a:1", 0.0)
    watch.heard(A.identity)
    watch.failed("a:1", 1.5)
    run(watch, 2.0)
    assert watch.state_of(A.identity) is PathState.BROKEN
    watch.accepted("a:1")
    assert run(watch, 100.0) == []


def test_a_path_is_not_reported_before_a_try_of_this_doubt_has_ended() -> None:
    watch = watching(A)
    watch.not_accepted("z:1", 0.0, 1.0)
    watch.failed("a:1", 1.0)
    watch.not_accepted("a:1", 0.5, 2.5)
    while (now := watch.next_deadline()) <= 20.0:
        assert watch.tick(now) == [TryConnect("a:1")]
    watch.not_accepted("a:1", 1.0, 20.1)
    assert Send(A.address, Unreached("x", (A.identity,))) in watch.tick(20.1)


# At a voter


def report(paths: BrokenPaths, since: float, until: float, *ends: tuple[Member, Member], is_heard: bool = True) -> None:
    for step in range(round((until - since) / LAN.renewal) + 1):
        for source, host in ends:
            evidence = Evidence.BOTH_HEARD if is_heard else Evidence.HOST_SILENT
            paths.report(source, host, evidence, since + step * LAN.renewal)


def chosen(paths: BrokenPaths, now: float) -> Member | None:
    choice = paths.choice(now)
    return choice[0] if choice is not None else None


@pytest.mark.parametrize(
    ("ends", "unwanted"),
    [
        ([(A, B)], B),
        ([(B, A)], B),
        ([(CALLER, B)], CALLER),
        ([(B, A), (C, A)], A),
        ([(A, B), (B, A), (A, C)], A),
    ],
)
def test_the_worse_end_of_a_lasting_broken_path_goes(ends: list[tuple[Member, Member]], unwanted: Member) -> None:
    paths = BrokenPaths(LAN)
    report(paths, 0.0, 3.5, *ends)
    assert chosen(paths, 3.5) is None
    report(paths, 4.0, 4.0, *ends)
    assert chosen(paths, 4.0) == unwanted
    assert chosen(paths, 4.0 + LAN.lease) is None


def test_a_silent_host_never_costs_the_reporter_its_place() -> None:
    paths = BrokenPaths(LAN)
    report(paths, 0.0, 9.5, (B, A), is_heard=False)
    assert chosen(paths, 9.5) is None
    report(paths, 10.0, 10.0, (B, A), is_heard=False)
    assert chosen(paths, 10.0) == A
    report(paths, 10.5, 12.0, (B, A))  # it is back, and the reporter has yet to notice
    assert chosen(paths, 12.0) is None


@pytest.mark.parametrize(("was_heard", "sender", "unwanted"), [(False, B, None), (False, A, B), (True, B, B)])
def test_a_silent_host_stays_once_it_is_heard_again(was_heard: bool, sender: Member, unwanted: Member | None) -> None:
    paths = BrokenPaths(LAN)
    report(paths, 0.0, 10.0, (A, B), is_heard=was_heard)
    paths.heard(sender.identity)
    assert chosen(paths, 10.0) == unwanted


def test_the_time_begins_anew_after_a_gap_in_the_reports() -> None:
    paths = BrokenPaths(LAN)
    report(paths, 0.0, 3.0, (A, B))
    report(paths, 5.0, 8.0, (A, B))
    assert chosen(paths, 8.0) is None


@pytest.mark.parametrize(("members", "unwanted"), [((A, B), B), ((A, C), None)])
def test_reports_outlast_a_view_that_has_both_ends(members: tuple[Member, ...], unwanted: Member | None) -> None:
    paths = BrokenPaths(LAN)
    report(paths, 0.0, 4.0, (A, B))
    paths.install(view(*members))
    assert chosen(paths, 4.0) == unwanted

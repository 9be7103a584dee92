from dataclasses import replace

import pytest

from ringcast.discovery.agreement.next_view import NextViewPlanner
from ringcast.discovery.agreement.proposal_turn import can_ever_decide, make_proposal
from ringcast.discovery.agreement.view_log import ViewLog
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.profile import LOCAL
from tests.members import real

NOW = 100.0
A, B, C = (real(Member(name, f"{name}:1", {}, i, key=b"k")) for i, name in enumerate("abc", 1))
D = real(Member("d", "d:1", {}, 9, key=b"k"))


def claim(member: Member, status: Status = Status.ALIVE) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation, status=status)


def planner(*members: Member) -> NextViewPlanner:
    made = NextViewPlanner(A, LOCAL, ViewLog([View("x", 3, members or (A, B, C))]), NOW)
    made.tracker.believe([claim(member) for member in (A, B, C, D)])
    return made


def test_without_changes_the_view_stays() -> None:
    assert planner().desired((), NOW) == (A, B, C)


def test_a_suspect_is_out_until_it_is_heard() -> None:
    made = planner()
    made.tracker.believe([claim(A), claim(B, Status.DEAD), claim(C)])
    assert made.desired((), NOW) == (A, C)
    assert made.tracker.record_message(claim(B), NOW)
    assert made.desired((), NOW) == (A, B, C)
    assert made.next_deadline(NOW) == NOW + LOCAL.lease
    assert made.desired((), NOW + LOCAL.lease) == (A, C)


def test_a_member_of_whom_nothing_is_ever_heard_becomes_suspect() -> None:
    made = planner()
    made.tracker.believe([claim(A), claim(B)])
    assert made.desired((), NOW) == (A, B, C)
    assert made.next_deadline(NOW) == NOW + 2 * LOCAL.lease
    assert made.desired((), NOW + 2 * LOCAL.lease) == (A, B)
    assert made.next_deadline(NOW + 2 * LOCAL.lease) == float("inf")
    made.tracker.believe([claim(A), claim(B), claim(replace(C, incarnation=7))])
    assert made.desired((), NOW) == (A, B)


def test_the_dead_the_frozen_and_the_released_are_out() -> None:
    made = planner()
    made.released.add(B.identity)
    assert made.desired({C.identity}, NOW) == (A,)
    made.install(NOW)
    assert made.released == {B.identity}


def test_applicants_are_in_for_a_while() -> None:
    made = planner()
    assert made.apply(D, NOW)
    assert made.desired((), NOW) == (A, B, C, D)
    made.tracker.believe([claim(D, Status.DEAD)])
    assert D not in made.desired((), NOW)
    made.tracker.believe([claim(D)])
    assert made.desired((), NOW + 3.75 * LOCAL.retry) == (A, B, C)


def test_an_applicant_is_out_once_a_member_speaks_from_its_address() -> None:
    made = planner()
    newcomer = replace(D, address=C.address)
    assert made.tracker.record_message(claim(C), NOW - 0.01)
    assert made.apply(newcomer, NOW)
    assert newcomer in made.desired((), NOW), "it may be the successor of a member that has ended"
    assert made.tracker.record_message(claim(C), NOW + 0.01)
    assert made.desired((), NOW + 0.01) == (A, B, C)
    assert made.apply(newcomer, NOW + 0.02)
    assert newcomer in made.desired((), NOW + 0.02), "the member's message may have been a late one"


def test_only_one_of_two_applicants_with_different_stores_is_admitted() -> None:
    made = planner()
    first, second = replace(D, store="one"), real(Member("e", "e:1", {}, 9, key=b"k", store="two"))
    assert made.apply(first, NOW)
    assert made.apply(second, NOW)
    assert made.desired((), NOW) == (A, B, C, first)


def test_a_members_conflicting_store_is_left_out_of_the_view() -> None:
    mine, late = replace(B, store="one"), replace(C, store="two", labels={"x": "1"}, leaving=True)
    made = planner(A, mine, C)
    assert View("x", 3, (A, mine, C)).store == "one"
    assert made.apply(late, NOW)
    assert made.desired((), NOW) == (A, mine, replace(late, store=""))
    assert made.desired({mine.identity}, NOW) == (A, late)  # no other member has a store any more


def test_no_incarnation_is_admitted_twice_nor_an_older_one() -> None:
    log = ViewLog([View("x", 3, (A, B, D))])
    made = NextViewPlanner(A, LOCAL, log, NOW)
    assert made.apply(replace(D, labels={"x": "1"}), NOW)
    assert made.apply(replace(C, incarnation=20), NOW)
    assert not made.apply(replace(C, incarnation=19), NOW)
    log.append(View("x", 4, (A, B)))
    made.install(NOW)
    # A removed member's application is dropped too.
    assert [member.identity for member in made.applicants(NOW)] == [("c", 20)]
    assert not made.apply(D, NOW)
    assert not made.apply(replace(D, incarnation=8), NOW)
    assert made.apply(replace(D, incarnation=10), NOW)


def test_a_record_changes_and_a_leave_is_not_taken_back() -> None:
    made = planner(A, replace(B, leaving=True))
    assert made.apply(replace(B, labels={"x": "1"}), NOW)
    assert made.desired((), NOW) == (A, replace(B, leaving=True, labels={"x": "1"}))
    assert not made.apply(replace(B, key=b"other"), NOW)


def test_a_newer_incarnation_takes_the_place_of_the_older_one_if_the_key_is_the_same() -> None:
    newer = replace(B, incarnation=7)
    made = planner()
    made.apply(newer, NOW)
    assert made.desired((), NOW) == (A, C, newer)
    made = planner()
    stranger = replace(newer, key=b"other")
    made.apply(stranger, NOW)
    assert made.desired((), NOW) == (A, B, C)
    assert made.desired({B.identity}, NOW) == (A, C, stranger)


def test_at_least_one_voter_must_remain() -> None:
    made = planner(A, B)
    for member in (A, B):
        made.apply(replace(member, leaving=True), NOW)
    assert made.desired((), NOW) == (A, replace(B, leaving=True))
    # With no voter left there is nothing that could be decided.
    made = planner(A, replace(B, leaving=True))
    assert made.desired({A.identity}, NOW) == (A, replace(B, leaving=True))


def test_a_draining_member_takes_over_from_the_last_voter_once_that_has_released() -> None:
    made = planner(A, replace(B, leaving=True), replace(C, leaving=True))
    made.released.add(A.identity)
    assert made.desired((), NOW) == (B, replace(C, leaving=True))
    made.released.add(B.identity)
    assert made.desired((), NOW) == (C,)
    made.released.add(C.identity)
    assert made.desired((), NOW) == (A,)


def test_the_latest_address_of_each_node_is_tracked() -> None:
    made = planner()
    moved = replace(B, address="b:2", incarnation=7)
    assert made.tracker.address_of(B) == "b:1"
    assert made.tracker.record_message(claim(moved), NOW)
    assert not made.tracker.record_message(claim(B), NOW)
    assert made.tracker.address_of(B) == "b:2"
    assert made.address_of_incarnation(B.identity) == "b:2"
    assert made.address_of_incarnation(("nobody", 1)) == ""
    made.tracker.me = replace(A, address="a:2")
    assert made.tracker.address_of(A) == "a:2"


def test_a_gossiped_address_is_used_until_the_node_sends_a_message() -> None:
    made = planner()
    moved = replace(B, address="b:2", incarnation=7)
    made.tracker.believe([claim(A), claim(moved), claim(C)])
    assert made.tracker.address_of(B) == "b:2"
    assert made.tracker.record_message(claim(replace(moved, address="b:3", incarnation=8)), NOW)
    assert made.tracker.address_of(B) == "b:3"
    # An earlier incarnation's address does not apply to the incarnation in the view.
    assert made.tracker.address_of(replace(B, incarnation=9, address="b:4")) == "b:4"


def test_rank_counts_only_voters_that_can_answer() -> None:
    made = planner()
    made.tracker.believe([claim(A), claim(B, Status.DEAD), claim(C)])
    proposal = make_proposal(made, (), (), NOW, needs_view=False, me=C.identity)
    assert (proposal.rank, proposal.desired, proposal.is_empty, proposal.is_departure) == (1, (A, C), False, False)
    assert make_proposal(made, {A.identity}, (), NOW, needs_view=False, me=C.identity).rank is None
    assert make_proposal(made, (), (), NOW, needs_view=False, me=None).is_empty


def test_a_voter_that_came_back_with_its_record_can_answer() -> None:
    kept = replace(B, has_record=True)
    made = planner(A, kept, C)
    again = replace(kept, incarnation=7)
    made.tracker.believe([claim(A), claim(again), claim(C, Status.DEAD)])
    assert make_proposal(made, (), (), NOW, needs_view=False, me=A.identity).rank is None
    made.apply(again, NOW)
    assert make_proposal(made, (), (), NOW, needs_view=False, me=A.identity).rank == 0


def test_only_proven_deaths_and_releases_are_departures() -> None:
    made = planner()
    proposal = make_proposal(made, {B.identity}, (), NOW, needs_view=False, me=A.identity)
    assert proposal.is_departure
    assert proposal.dead == (B.identity,)
    made.apply(D, NOW)
    assert not make_proposal(made, {B.identity}, (), NOW, needs_view=False, me=A.identity).is_departure


@pytest.mark.parametrize(
    ("proven", "left", "hope"),
    [
        ((), (), True),
        (("a",), (), True),
        (("a", "b"), (), False),
        (("a",), ("b",), False),
        (("a", "c"), (), True),
        (("c",), ("c", "b"), False),
    ],
)
def test_a_generation_is_kept_while_a_quorum_is_possible(
    proven: tuple[str, ...], left: tuple[str, ...], hope: bool
) -> None:
    members = (A, B, replace(C, has_record=True))
    dead = {member.identity for member in members if member.id in proven}
    assert can_ever_decide(View("x", 3, members), dead, left) is hope

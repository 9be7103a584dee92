"""Tests of which process stops when two share an id, and of the probes that precede the decision."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast.discovery.agreement.duplicate_id import DuplicateId
from ringcast.discovery.agreement.id_conflicts import IdConflicts
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Meet, Unfit
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.effects import Check, Send
from ringcast.discovery.messages.membership import Exchange
from ringcast.discovery.profile import LOCAL

NOW = 100.0
WAIT_LIMIT = 3 * LOCAL.lease
ME, OLDER, LATER = (MemberClaim("m", f"m:{n}", n) for n in (5, 4, 6))


def meet(size: int, *, is_serving: bool = True) -> Meet:
    return Meet("x", 3, size, is_serving, True, ())


@pytest.mark.parametrize(
    ("other", "theirs", "mine", "at_once", "in_the_end"),
    [
        (LATER, meet(1), meet(1), False, False),
        (OLDER, meet(1), meet(1), True, True),
        (LATER, meet(2), meet(1), True, True),
        (OLDER, meet(1), meet(2), False, False),
        (OLDER, meet(3, is_serving=False), meet(1), False, False),
        (OLDER, None, meet(1), False, False),
        (LATER, meet(1), None, False, True),
        (LATER, meet(1), meet(3, is_serving=False), False, True),
        (OLDER, None, None, False, True),
        (LATER, None, None, False, False),
    ],
)
def test_duplicates_are_ranked_by_generation_size_age_and_serving_state(
    other: MemberClaim, theirs: Meet | None, mine: Meet | None, at_once: bool, in_the_end: bool
) -> None:
    one = DuplicateId(LOCAL)
    assert not one.outranks(ME, mine, NOW)
    assert one.hear(other, theirs, NOW)
    assert one.outranks(ME, mine, NOW) == at_once
    assert not one.hear(other, None, NOW + WAIT_LIMIT)
    assert one.outranks(ME, mine, NOW + WAIT_LIMIT) == in_the_end


def test_a_process_that_loses_its_lease_waits_for_the_duplicate_that_has_yielded_to_it() -> None:
    older, later = DuplicateId(LOCAL), DuplicateId(LOCAL)
    serving, waiting = meet(3), meet(3, is_serving=False)
    older.hear(ME, None, NOW)
    later.hear(OLDER, None, NOW)

    # The older process has never served, and its grace period is over.
    now = NOW + WAIT_LIMIT
    assert not later.outranks(ME, serving, now)
    older.hear(ME, serving, now)
    assert older.outranks(OLDER, waiting, now)

    # Its last message arrives just after the other's lease has ended.
    later.hear(OLDER, waiting, now + 0.01)
    assert not later.outranks(ME, waiting, now + 0.01)

    # Had it stayed, it would win after a further grace period.
    later.hear(OLDER, waiting, now + WAIT_LIMIT)
    assert later.outranks(ME, waiting, now + WAIT_LIMIT)


def test_of_two_copies_of_a_whole_cluster_one_stays_as_a_whole() -> None:
    theirs, mine = (replace(meet(3), voters=voters) for voters in (("a:1", "b:1"), ("c:1", "d:1")))
    for other in (OLDER, LATER):
        one = DuplicateId(LOCAL)
        one.hear(other, theirs, NOW)
        assert one.outranks(ME, mine, NOW)
        one.hear(other, mine, NOW)
        assert not one.outranks(ME, theirs, NOW)


def test_a_duplicate_is_probed_as_long_as_it_answers() -> None:
    one = DuplicateId(LOCAL)
    assert one.next_deadline() == float("inf")
    assert one.tick(NOW) == []
    one.hear(OLDER, meet(3), NOW)
    assert one.next_deadline() == NOW
    assert one.tick(NOW) == [Send("m:4", Exchange(True))]
    assert not one.outranks(ME, meet(1), NOW)  # the duplicate's generation state must be fetched again
    assert one.tick(NOW) == []
    assert one.tick(NOW + 2 * WAIT_LIMIT) == []
    assert one.next_deadline() == float("inf")


def test_a_gossiped_incarnation_is_probed_before_it_counts_as_ended() -> None:
    one = DuplicateId(LOCAL)
    assert one.pop_unanswered(NOW) is None
    one.on_report(LATER, NOW)
    one.on_report(replace(LATER, incarnation=5), NOW + 1)
    assert one.tick(NOW) == [Send("m:6", Exchange(True))]
    assert one.pop_unanswered(NOW + WAIT_LIMIT - 0.1) is None
    one.hear(LATER, None, NOW + 1)
    assert one.pop_unanswered(NOW + WAIT_LIMIT) is None
    assert one.pop_unanswered(NOW + 1 + WAIT_LIMIT) == LATER
    assert one.pop_unanswered(NOW + 1 + WAIT_LIMIT) is None


def test_a_third_node_points_a_duplicate_to_the_member_and_warns_when_certain() -> None:
    conflicts = IdConflicts(LOCAL)
    held = Member("m", "m:5", {}, 5)
    shown = Send("m:6", Exchange(False), (ME,))
    assert conflicts.refuse(replace(ME, address="m:9"), held, NOW) == []
    assert conflicts.refuse(LATER, held, NOW) == [shown, Check("m:5")]
    assert conflicts.refuse(LATER, held, NOW) == []
    assert conflicts.is_refused(LATER.identity, NOW)
    assert not conflicts.is_refused(held.identity, NOW)
    conflicts.heard(LATER.identity, NOW + WAIT_LIMIT)
    assert conflicts.refuse(LATER, held, NOW + WAIT_LIMIT) == [shown, Check("m:5")]
    conflicts.heard(held.identity, NOW + WAIT_LIMIT)
    *_, told = conflicts.refuse(LATER, held, NOW + WAIT_LIMIT + LOCAL.lease)
    assert isinstance(told, Send)
    assert isinstance(told.message, Unfit)
    assert "data_dir" in told.message.why
    conflicts.resolve(held.identity)
    conflicts.resolve(LATER.identity)
    assert not conflicts.is_refused(LATER.identity, NOW + WAIT_LIMIT)
    # A claim by an older incarnation needs no reconnection to the member, which is the later incarnation.
    assert conflicts.refuse(OLDER, held, NOW) == [Send("m:4", Exchange(False), (ME,))]


def test_recorded_conflicts_are_bounded() -> None:
    conflicts = IdConflicts(LOCAL)
    for number in range(101):
        conflicts.refuse(MemberClaim(f"n{number}", "x:1", 6), Member(f"n{number}", "y:1", {}, 5), NOW)
    assert not conflicts.is_refused(("n0", 6), NOW)
    assert conflicts.is_refused(("n100", 6), NOW)

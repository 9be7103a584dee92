"""A view always fits into a frame: records that would overfill it wait, or are refused."""

from __future__ import annotations

import re
from dataclasses import replace
from functools import cache

from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Accept, Apply, Ballot, Unfit
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.fields import TEXT_MAX
from ringcast.discovery.messages.membership import MembershipPacket
from ringcast.discovery.messages.sizes import FRAME_BYTES_MAX, GROWTH_BYTES, VIEW_BYTES_MAX, view_bytes
from tests.unit.discovery.agreement.test_agreement import CHARTER, ME, NOW, B, C, D, X, claim, member, view
from tests.unit.discovery.agreement.test_next_view import planner


@cache
def classes(size: int) -> frozenset[str]:
    """Return names that take about `size` bytes on the wire."""
    return frozenset(f"{number:0248}" for number in range(size // 250))


def sized(record: Member, size: int) -> Member:
    return replace(record, hosts=classes(size))


HALF = VIEW_BYTES_MAX // 2
LARGE_B = sized(B, HALF)


def refusals(said: list[tuple[str, object]]) -> list[str]:
    return [message.why for _, message in said if isinstance(message, Unfit)]


def test_a_newcomer_without_room_is_told_what_to_do() -> None:
    bench = member(LARGE_B, C)
    [why] = refusals(bench.said(D, Apply(X, 0, sized(D, HALF - GROWTH_BYTES // 2), CHARTER)))
    assert re.search(r"does not fit into a view beside the 2,03\d,\d+ bytes of 3 other members", why)
    assert "run fewer nodes, or let each host fewer classes and jobs with Node(hosts=[…])" in why
    assert len(why) <= TEXT_MAX
    assert refusals(bench.said(D, Apply(X, 0, sized(D, HALF - 2 * GROWTH_BYTES), CHARTER))) == []


def test_a_newcomer_waits_for_the_room_of_a_member_that_leaves() -> None:
    leaving, newcomer = replace(LARGE_B, leaving=True), sized(D, HALF)
    made = planner(ME, leaving)
    assert made.lack_of_room(newcomer, NOW) == ""
    assert made.apply(newcomer, NOW)
    assert made.desired((), NOW) == (ME, leaving)


def test_of_two_newcomers_that_do_not_fit_together_one_is_admitted() -> None:
    made = planner(ME)
    for newcomer in (LARGE_B, sized(C, HALF), D):
        assert made.apply(newcomer, NOW)
    assert made.desired((), NOW) == (ME, LARGE_B, D)


def test_a_member_of_a_full_view_may_grow_a_little_shrink_and_leave() -> None:
    full = sized(C, HALF - GROWTH_BYTES // 2)
    for wanted in (replace(full, store="a store's id"), C, replace(full, incarnation=9)):
        assert planner(ME, LARGE_B, full).lack_of_room(wanted, NOW) == ""
    bench = member(LARGE_B, full)
    grown = replace(sized(C, HALF + 1000), leaving=True)
    assert refusals(bench.said(C, Apply(X, 5, grown, CHARTER)))
    assert bench.generation_state._planner.desired((), NOW) == (ME, LARGE_B, replace(full, leaving=True))


def test_the_fullest_view_fits_into_a_frame_with_a_thousand_dead() -> None:
    fullest = view(6, LARGE_B, sized(C, HALF))
    assert VIEW_BYTES_MAX - 1000 < view_bytes(fullest) < VIEW_BYTES_MAX + 1000
    dead = tuple((f"{number:0100}", 1 << 41) for number in range(1000))
    packet = MembershipPacket(claim(B), Accept(X, 6, Ballot(1, "b", 2), fullest, dead))
    assert len(MembershipCodec("shop").encode(packet)) <= FRAME_BYTES_MAX

"""Tests of the reason that a waiting node reports, and of how often it is logged."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from ringcast.discovery.agreement.agreement import Agreement
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.waiting_reason import LogThrottle, WaitingReason
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Apply, Charter, Meet
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.effects import Effect, InstallView, Record, Send
from ringcast.discovery.profile import LOCAL
from tests.members import real

NOW = 100.0
ME, B, C = (real(Member(name, f"{name}:1", {}, i, has_record=True)) for i, name in enumerate("mbc", 1))
VIEW = View("018bcfe6f32f95eb46ba0d3f6571d961", 5, (ME, B, C))


def claim(member: Member) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation)


def core(record: Record | None = None, founding: Founding | None = None) -> Agreement:
    me = replace(ME, incarnation=9, address="m:2") if record is not None else ME
    return Agreement(me, LOCAL, random.Random(1), NOW, founding=founding, record=record)


def founds(one: Agreement, until: float) -> bool:
    """Return whether the node founds a generation by `until`."""
    effects: list[Effect] = []
    now = NOW
    while now < until:
        now = max(now, one.next_deadline(now)) + 1e-9
        effects += one.tick(now)
    return any(isinstance(effect, InstallView) for effect in effects)


def test_a_voter_without_a_majority_names_the_missing_voters_and_the_remedy() -> None:
    one = core(Record(9, VIEW))
    seen = one.waiting_reason(NOW)
    assert [(member.id, member.address) for member in seen.view.members] == [("m", "m:2"), ("b", "b:1"), ("c", "c:1")]
    for part in ("3 voters of view 5", "b (b:1), c (c:1)", "ringcast dissolve --node m:2 m"):
        assert part in seen.waits_for
    back = replace(C, incarnation=10, address="c:2")
    one.receive(Apply(VIEW.lineage, 5, back, Charter(drift_ppm=5000)), claim(back), NOW)
    assert "to agree" in one.waiting_reason(NOW).waits_for
    assert one.waiting_reason(NOW).view.members[-1].address == "c:2"


def test_a_serving_node_has_no_waiting_reason() -> None:
    one = core(founding=Founding(has_discovery=False))
    effects = one.tick(NOW)
    for effect in effects:
        if isinstance(effect, Send):  # to itself
            for answer in one.receive(effect.message, claim(ME), NOW):  # type: ignore[arg-type]
                if isinstance(answer, Send):
                    one.receive(answer.message, claim(ME), NOW)  # type: ignore[arg-type]
    assert one.is_serving(NOW)
    assert one.waiting_reason(NOW) == WaitingReason(one.view or VIEW)


@pytest.mark.parametrize(
    ("founding", "phrase"),
    [
        (Founding(is_allowed=False), "bootstrap='join'"),
        (Founding(expect=5, has_dns=True), "publishNotReadyAddresses"),
        (Founding(expect=5), "seen so far: 0. Start the others"),
        (Founding(), "replies from other nodes"),
    ],
)
def test_a_node_without_a_view_reports_what_it_needs_to_join(founding: Founding, phrase: str) -> None:
    seen = core(founding=founding).waiting_reason(NOW)
    assert phrase in seen.waits_for
    assert seen.view == View("", 0, (ME,))


def test_an_operator_ends_the_wait_for_those_who_were_expected() -> None:
    one = core(founding=Founding(expect=5))
    assert not founds(one, NOW + 10)
    one = core(founding=Founding(expect=5))
    one.dissolve("they do not come", NOW)
    assert founds(one, NOW + 10)


def test_an_operator_ends_the_wait_for_a_cluster_without_a_majority() -> None:
    one = core()
    silent, serving = (Meet(VIEW.lineage, 5, 3, is_serving, True, ("b:1", "c:1")) for is_serving in (False, True))
    one.receive(silent, claim(B), NOW)
    assert one.generation == VIEW.lineage
    assert "b:1, c:1" in one.waiting_reason(NOW).waits_for
    one.dissolve("they are gone", NOW)
    one.receive(silent, claim(B), NOW)
    assert one.generation is None
    one.receive(serving, claim(B), NOW)
    assert one.generation == VIEW.lineage


def test_a_wait_is_logged_after_a_delay_and_rarely_repeated() -> None:
    throttle = LogThrottle(5.0)
    waits, other = WaitingReason(VIEW, "b"), WaitingReason(VIEW, "b and c")
    assert [throttle.due(waits, at) for at in (0.0, 4.9, 5.0, 6.0)] == ["", "", "b", ""]
    assert [throttle.due(other, at) for at in (7.0, 34.9, 35.0)] == ["", "", "b and c"]
    assert [throttle.due(other, at) for at in (70.0, 634.0, 635.0)] == ["", "", "b and c"]
    assert throttle.due(WaitingReason(VIEW), 640.0) == ""
    assert [throttle.due(waits, at) for at in (641.0, 646.0, 665.0)] == ["", "b", ""]
    assert throttle.due(replace(waits, view=replace(VIEW, lineage="another")), 700.0) == ""

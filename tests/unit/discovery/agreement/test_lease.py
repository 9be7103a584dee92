from dataclasses import replace

import pytest

from ringcast.discovery.agreement.lease import LeaseRenewer, promise_seconds
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Renew, RenewByDigest
from ringcast.discovery.profile import LAN, LOCAL, WAN, Profile
from tests.members import real

VIEW = View("x", 3, tuple(real(Member(name, f"{name}:1", {}, i)) for i, name in enumerate("abc")))
ALONE = replace(VIEW, members=VIEW.members[:1])


def ask(lease: LeaseRenewer, view: View, now: float) -> int:
    return lease.ask(view, now)[0][1].round


@pytest.mark.parametrize("profile", [LOCAL, LAN, WAN, replace(LAN, clock_drift=0.2)])
def test_a_promise_outlasts_the_lease_on_clocks_that_drift_apart(profile: Profile) -> None:
    slowest_member = profile.lease / (1 - profile.clock_drift)
    fastest_voter = promise_seconds(profile) / (1 + profile.clock_drift)
    assert fastest_voter >= slowest_member


def test_a_lease_starts_when_the_granted_round_was_sent() -> None:
    lease = LeaseRenewer(LOCAL, 10.0)
    lease.begin(VIEW, 10.0)
    first, second = ask(lease, VIEW, 10.0), ask(lease, VIEW, 10.3)
    assert not lease.grant(3, first, "a")
    assert not lease.grant(3, first, "a")
    assert not lease.grant(3, second, "b")
    assert not lease.is_serving(10.4)
    assert lease.grant(3, first, "b")
    assert lease.until == 10.0 + LOCAL.lease
    assert lease.grant(3, second, "a")
    assert lease.is_serving(11.2)
    assert not lease.is_serving(11.3)
    # A late answer to the older round takes nothing away.
    assert not lease.grant(3, first, "c")
    assert lease.until == 10.3 + LOCAL.lease


def test_a_lease_outlasts_a_new_view_and_old_answers_count_for_nothing() -> None:
    lease = LeaseRenewer(LOCAL, 10.0)
    lease.begin(ALONE, 10.0)
    old = ask(lease, ALONE, 10.0)
    assert lease.grant(3, old, "a")
    later = replace(ALONE, number=4)
    lease.begin(later, 10.0)
    assert lease.until == 10.0 + LOCAL.lease
    assert not lease.grant(3, old, "a")
    assert not lease.grant(4, old, "a")
    assert lease.grant(4, ask(lease, later, 10.5), "a")
    assert lease.until == 10.5 + LOCAL.lease
    lease.end(10.6)
    assert not lease.is_serving(10.6)


def test_only_the_last_rounds_are_kept() -> None:
    lease = LeaseRenewer(LOCAL, 10.0)
    lease.begin(ALONE, 10.0)
    rounds = [ask(lease, ALONE, 10.0 + i / 100) for i in range(9)]
    assert not lease.grant(3, rounds[0], "a")
    assert lease.grant(3, rounds[1], "a")


def test_the_views_hash_is_sent_to_those_who_have_not_answered_under_it() -> None:
    renewer = LeaseRenewer(LOCAL, 10.0)
    renewer.begin(VIEW, 10.0)
    assert {type(ask) for _, ask in renewer.ask(VIEW, 10.0)} == {RenewByDigest}
    assert not renewer.grant(3, 1, "a")
    assert [type(ask) for _, ask in renewer.ask(VIEW, 10.2)] == [Renew, RenewByDigest, RenewByDigest]
    assert renewer.renew_at == 10.2 + LOCAL.renewal


def test_the_time_without_a_lease_is_tracked() -> None:
    renewer = LeaseRenewer(LOCAL, 10.0)
    renewer.begin(VIEW, 10.0)
    assert renewer.seconds_without_lease(12.0) == 2.0
    renewer.ask(VIEW, 12.0)
    renewer.grant(3, 1, "a")
    assert renewer.grant(3, 1, "b")
    assert renewer.is_serving(12.5)
    assert renewer.seconds_without_lease(12.5) == 0.0
    assert renewer.seconds_without_lease(14.0) == 1.0
    renewer.begin(VIEW, 12.5)
    assert renewer.seconds_without_lease(14.0) == 1.0
    renewer.end(12.5)
    assert renewer.seconds_without_lease(14.0) == 1.5

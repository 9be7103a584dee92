"""Which addresses a node warns of, and when."""

from __future__ import annotations

import pytest

from ringcast.discovery.member import Member
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.effects import AddressFault, Effect
from ringcast.discovery.profile import LAN
from ringcast.discovery.sources.address_faults import AddressFaults

ME, WORKER, PEER = (Member(at, at, incarnation=1) for at in ("10.0.0.1:7400", "10.0.0.1:7401", "10.0.0.2:7400"))


def claim(member: Member) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation)


def showing(*addresses: str, own: str = ME.address) -> AddressFaults:
    core = AddressFaults(own, LAN)
    for address in addresses:
        core.found(address, 0.0)
    return core


def only(effects: list[Effect]) -> AddressFault:
    [fault] = effects
    assert isinstance(fault, AddressFault)
    return fault


def test_a_shared_address_is_reported_for_as_long_as_it_lasts() -> None:
    core, other = showing(), MemberClaim("other", ME.address, 1)
    assert core.heard(claim(ME), ME.address, 0.0, is_own=True) == []
    assert "RINGCAST_ADVERTISE" in only(core.heard(other, None, 0.0, is_own=False)).what
    assert core.heard(other, None, 1.0, is_own=False) == []
    assert only(core.heard(other, None, LAN.redial, is_own=False)).address == ME.address


def test_an_address_that_leads_to_this_node_and_to_another_is_reported_once() -> None:
    core = showing("shop:7400")
    assert core.heard(claim(ME), "shop:7400", 0.0, is_own=True) == []
    assert core.heard(claim(ME), "shop:7400", 1.0, is_own=True) == []
    assert "RINGCAST_DISCOVERY" in only(core.heard(claim(PEER), "shop:7400", 2.0, is_own=False)).what
    assert core.heard(claim(PEER), "shop:7400", 3.0, is_own=False) == []


def test_addresses_that_never_answer_are_reported_once_and_later_in_a_cluster_of_several_hosts() -> None:
    core = showing(ME.address, "me:7400", "peer:7400", "silent:7400", "withdrawn:7400")
    core.heard(claim(ME), "me:7400", 0.0, is_own=True)
    core.heard(claim(PEER), "peer:7400", 0.0, is_own=False)
    core.gone("withdrawn:7400")
    assert core.check([ME], [], 9.0) == []
    assert core.check([ME, PEER], [], 59.0) == []
    assert not core.is_due(59.1)
    fault = only(core.check([ME, PEER], [], 60.0))
    assert (fault.address, "open the port" in fault.what) == ("silent:7400", True)
    assert core.is_due(600.0)
    assert core.check([ME], [], 600.0) == []


@pytest.mark.parametrize("remaining", [[ME], [ME, WORKER], []])
def test_the_address_of_a_member_that_has_left_is_not_reported_while_dns_still_lists_it(
    remaining: list[Member],
) -> None:
    core = showing(ME.address, PEER.address)
    core.heard(claim(PEER), None, 0.0, is_own=False)  # the peer has dialled, so this node never does
    assert core.check([ME, PEER], [], 100.0) == []
    assert core.check(remaining, [], 101.0) == core.check(remaining, [], 600.0) == []


def test_a_member_is_noted_also_right_after_another_address_was_reported() -> None:
    core = showing(PEER.address, "silent:7400")
    core.gone(PEER.address)
    assert only(core.check([ME], [], 10.0)).address == "silent:7400"
    core.found(PEER.address, 10.0)
    assert core.check([ME, PEER], [], 11.0) == core.check([ME], [], 600.0) == []


def test_an_address_that_dns_lists_again_after_its_member_has_left_must_answer_again() -> None:
    core = showing(PEER.address)
    assert core.check([ME, PEER], [], 100.0) == []
    core.gone(PEER.address)
    core.found(PEER.address, 200.0)
    assert only(core.check([ME], [], 210.0)).address == PEER.address


@pytest.mark.parametrize(
    ("shown", "members", "advice"),
    [
        (["[fd::1]:7400", "[fd::2]:7400"], [ME], "[::]"),
        (["[fd::1]:7400"], [], "[::]"),
        (["[fd::1]:7400", "[fd::2]:7400", WORKER.address], [ME, WORKER], "[::]"),
        (["[fd::1]:7400", "[fd::2]:7400", ME.address, PEER.address], [ME], "open the port"),
        (["[fd::1]:7400", "[fd::2]:7400"], [ME, PEER], None),
        (["[fd::1]:7400", ME.address], [ME], None),
        (["10.0.0.1:7399"], [ME, WORKER], None),
        (["10.0.0.1:7399"], [ME], "open the port"),
    ],
)
def test_the_other_family_is_named_unless_discovery_shows_both(
    shown: list[str], members: list[Member], advice: str | None
) -> None:
    faults = showing(*shown).check(members, [], 60.0)
    assert faults == [] if advice is None else advice in only(faults).what


def test_a_node_on_ipv6_is_told_of_ipv4_addresses() -> None:
    assert "to 0.0.0.0" in only(showing(PEER.address, own="[fd::1]:7400").check([], [], 10.0)).what


def test_a_flood_of_addresses_fills_neither_memory_nor_the_log() -> None:
    core = showing(*(f"flood:{port}" for port in range(1, 2000)))
    assert only(core.check([ME], [], 10.0)).address.endswith(" and 995 more")
    core.gone("flood:1")
    core.found("late:1", 10.0)
    assert core.check([ME], [], 39.0) == []
    assert only(core.check([ME], [], 40.0)).address == "late:1"


def test_a_member_that_is_heard_but_never_reached_is_reported_once() -> None:
    core = showing()

    def faults_at(now: float, unreached: list[Member], *, is_heard: bool = True) -> list[Effect]:
        if is_heard:
            core.heard(claim(PEER), None, now, is_own=False)
        return core.check([ME, PEER], unreached, now)

    assert faults_at(0.0, [PEER]) == faults_at(5.0, []) == faults_at(6.0, [PEER]) == faults_at(11.0, [PEER]) == []
    assert faults_at(20.0, [PEER], is_heard=False) == []
    fault = only(faults_at(21.0, [PEER]))
    assert (fault.address, "RINGCAST_ADVERTISE" in fault.what) == (PEER.address, True)
    assert faults_at(99.0, [PEER]) == []


@pytest.mark.parametrize("has_named_peers", [False, True])
@pytest.mark.parametrize("first", ["the store's", "discovered", "incoming", "the store's, then a seed"])
def test_members_that_only_the_store_has_named_are_reported_once(first: str, has_named_peers: bool) -> None:
    core = AddressFaults(ME.address, LAN, has_named_peers=has_named_peers)
    core.found(PEER.address if first == "discovered" else "seed:7400", 0.0)
    core.heard(claim(PEER), None if first == "incoming" else PEER.address, 0.0, is_own=False)
    assert core.check([ME, PEER], [], 0.1) == core.check([], [], 3.0) == []
    if first.endswith("a seed"):
        core.heard(claim(PEER), "seed:7400", 3.0, is_own=False)
    faults = core.check([ME, PEER], [], 4.0)
    if has_named_peers and first == "the store's":
        assert "RINGCAST_CLUSTER" in only(faults).what
    else:
        assert faults == []
    assert core.check([ME, PEER], [], 5.0) == []

"""A node gives up its detected address only for a lasting reason."""

from __future__ import annotations

from ringcast.discovery.sources.own_address import OwnAddress

OWN, OTHER, PEER = "10.0.0.1", "10.1.0.1", "10.1.0.2"


def test_an_address_that_has_gone_is_replaced_unless_it_returns_or_there_is_no_other() -> None:
    own = OwnAddress(OWN)
    assert [own.better(*seen) for seen in [(OTHER, (), 0), (OWN, (), 4), (OTHER, (), 8), (None, (), 20)]] == [None] * 4
    assert own.better(OTHER, (), 22) == OTHER


def test_peers_that_arrive_only_at_another_address_decide_for_that() -> None:
    own = OwnAddress(OWN)
    for now in (0, 1):
        own.reached("a", f"::ffff:{PEER}", f"::ffff:{OTHER}", now)
    assert own.better(OWN, (), 4) is None
    assert own.better(OWN, (), 5) == OTHER
    assert own.better(OWN, (), 100) is None, "it is no member, and has not come again"


def test_one_member_that_reaches_the_address_keeps_it() -> None:
    own = OwnAddress(OWN)
    own.reached("a", PEER, OTHER, 0)
    own.reached("b", "10.0.0.2", OWN, 0)
    assert own.better(OWN, {"a", "b"}, 100) is None
    assert own.better(OWN, {"a"}, 101) == OTHER


def test_connections_from_this_machine_or_at_unusable_addresses_prove_nothing() -> None:
    own = OwnAddress(OWN)
    for source, target in [
        (OTHER, OTHER),
        (PEER, "127.0.0.1"),
        (PEER, "169.254.0.1"),
        (PEER, "fd00::1"),
        ("", "unknown"),
    ]:
        own.reached("a", source, target, 0)
    assert own.better(OWN, {"a"}, 100) is None

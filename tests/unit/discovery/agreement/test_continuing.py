"""When a node goes on without its majority, and how soon it then founds a generation."""

import random

import pytest

from ringcast.discovery.agreement.continuing import all_continue
from ringcast.discovery.agreement.joining import Founding, Joiner
from ringcast.discovery.features import CONTINUES
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Charter, Meet
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.profile import LAN


@pytest.mark.parametrize("is_alone", [True, False])
def test_only_a_node_with_peers_waits_for_them_and_none_for_the_old_generation(is_alone: bool) -> None:
    joiner = Joiner(Member("a", "a:1"), LAN, random.Random(1), Founding(), Charter(), 100.0)
    joiner.ignore_unless_serving("old")
    if is_alone:
        joiner.skip_discovery_window(100.0)
    joiner.on_meet(Meet("old", 3, 4, False, True, ("b:1",)), MemberClaim("b", "b:1", 1), 100.0)
    assert joiner.must_found(100.0) == is_alone
    assert joiner.must_found(100.0 + LAN.discovery_window)


def test_one_member_without_the_setting_turns_it_off() -> None:
    willing = tuple(Member(name, f"{name}:1", features={CONTINUES: "3"}) for name in "ab")
    assert all_continue(View("generation", 1, willing))
    assert not all_continue(View("generation", 2, (*willing, Member("c", "c:1"))))

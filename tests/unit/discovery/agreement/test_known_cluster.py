"""When a former member may found a generation. tests/lan/test_loose_cable.py has whole clusters."""

import random

import pytest

from ringcast.discovery.agreement.agreement import Agreement
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Decided, Meet, Seeking
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.effects import Effect, Send
from ringcast.discovery.profile import LAN

A, B, C, ME = (Member(name, f"{name}:1", {}, number) for number, name in enumerate("abcm", 1))


def claim(member: Member) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation)


class FormerMember:
    """A node that has joined A and B."""

    def __init__(self, *, trusts_refusal: bool = True) -> None:
        self.now = 0.0
        self.effects: list[Effect] = []
        self.agreement = Agreement(ME, LAN, random.Random(0), self.now, trusts_refusal=trusts_refusal)
        self.meet("x", A, B)
        self.agreement.receive(Decided("x", (View("x", 1, (A, B, ME)),)), claim(A), self.now)

    def meet(self, generation: str, *voters: Member, is_serving: bool = True) -> None:
        meet = Meet(generation, 1, 9, is_serving, True, tuple(voter.address for voter in voters))
        self.agreement.receive(meet, claim(voters[0]), self.now)

    def remove(self) -> None:
        self.agreement.receive(Decided("x", (View("x", 2, (A, B)),)), claim(A), self.now)
        assert not self.founds()

    def refused(self, *members: Member) -> None:
        for member in members:
            self.agreement.refused(member.address, self.now)

    def founds(self, within: float = 20) -> bool:
        end = self.now + within
        while self.now < end and self.agreement.generation_state is None:
            self.now += 0.5
            self.effects += self.agreement.tick(self.now)
        return self.agreement.generation_state is not None


@pytest.mark.parametrize("trusts_refusal", [True, False])
def test_more_than_half_of_the_voters_must_have_stopped(trusts_refusal: bool) -> None:
    node = FormerMember(trusts_refusal=trusts_refusal)
    node.remove()
    assert Send(B.address, Seeking(node.agreement.me, "", False)) in node.effects
    node.agreement.receive(Seeking(A, "", False), claim(A), node.now)
    node.refused(C)
    assert not node.founds()
    assert "no reply from b:1. " in node.agreement.waiting_reason(node.now).waits_for
    node.refused(B)
    assert node.founds(within=0.5) == trusts_refusal


@pytest.mark.parametrize("is_serving", [True, False])
def test_a_voter_that_has_returned_counts_again(is_serving: bool) -> None:
    node = FormerMember()
    node.remove()
    node.refused(A)
    node.meet("x", A, B, is_serving=is_serving)
    node.refused(B)
    assert not node.founds()


def test_several_survivors_get_time_to_choose_a_founder() -> None:
    node = FormerMember()
    node.remove()
    node.agreement.believe([claim(C)], node.now)
    node.refused(A, B)
    assert not node.founds(within=LAN.discovery_window / 2)
    assert node.founds()


def test_a_later_incarnation_still_waits_until_it_is_dissolved() -> None:
    node = FormerMember()
    node.remove()
    node.agreement.start_over("its address has changed", node.now)
    assert not node.founds()
    node.agreement.dissolve("an operator says so", node.now)
    assert node.founds()


def test_a_node_that_yields_in_a_merge_waits_for_the_winner() -> None:
    node = FormerMember()
    node.meet("y", C)
    assert not node.founds()
    node.refused(C)
    assert node.founds()


def test_a_node_that_was_never_a_member_still_gives_up_a_silent_cluster() -> None:
    node = FormerMember()
    node.agreement = Agreement(ME, LAN, random.Random(0), node.now)
    node.meet("x", A, B)
    assert node.founds()

"""What a member without a lease does in a cluster in which the store decides who may serve."""

import random

from ringcast.discovery.agreement.death_proofs import DeathProofs
from ringcast.discovery.agreement.generation import GenerationState
from ringcast.discovery.features import DECIDER, WITHOUT_STORE
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Charter, Fetch
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.profile import LAN
from tests.members import real

ME, HEARD, SILENT, DEAD = (real(Member(f"n{n}", f"n{n}:1", {}, 1, features={DECIDER: "5"})) for n in range(4))
STORELESS = real(Member("n4", "n4:1", {}, 1, features={DECIDER: WITHOUT_STORE}))
VIEW = View("x", 1, (ME, HEARD, SILENT, DEAD, STORELESS))


def state_of(me: Member, view: View = VIEW, proofs: DeathProofs | None = None) -> GenerationState:
    proofs = proofs or DeathProofs(LAN, trusts_refusal=True)
    state = GenerationState(me, LAN, random.Random(1), [view], proofs, Charter(), 0.0)
    state.begin_view(0.0)
    return state


def test_only_a_member_without_a_store_says_that_it_waits_for_the_row() -> None:
    assert state_of(STORELESS).waiting_reason(1.0).is_for_row
    assert not state_of(ME).waiting_reason(1.0).is_for_row


def test_a_member_wants_the_row_only_if_all_let_the_store_decide_and_it_stays() -> None:
    state = state_of(ME)
    assert state.wants_takeover(1.0)
    state.release(1.0)
    assert not state.wants_takeover(1.0)

    with_other = View("x", 1, (ME, HEARD, real(Member("other", "other:1", {}, 1))))
    assert not state_of(ME, with_other).wants_takeover(1.0)


def test_the_survivors_are_the_living_members_with_a_store_that_it_hears() -> None:
    proofs = DeathProofs(LAN, trusts_refusal=True)
    state = state_of(ME, proofs=proofs)
    for member in (HEARD, DEAD, STORELESS):
        state.receive(Fetch(VIEW.lineage, VIEW.number), MemberClaim(member.id, member.address, member.incarnation), 1.0)
    proofs.prove(DEAD.identity, 1.0)

    assert state.view_of_survivors(1.0) == View("x", 2, (ME, HEARD))


def test_an_announced_view_is_asked_for_once() -> None:
    state = state_of(ME)
    state.on_next_view_announced(1.0)
    assert state.is_next_view_announced
    assert state.voting.is_view_wanted

    state.voting.is_view_wanted = False
    state.on_next_view_announced(2.0)
    assert not state.voting.is_view_wanted

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from ringcast.discovery.agreement.proposal_turn import Proposal
from ringcast.discovery.agreement.proposer import Proposer
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import (
    Accept,
    Accepted,
    AgreementMessage,
    Ballot,
    Nack,
    Prepare,
    Promised,
    Vote,
)
from ringcast.discovery.messages.effects import Effect, Send
from ringcast.discovery.profile import LOCAL
from tests.members import real

NOW = 100.0
A, B, C, D = (real(Member(name, f"{name}:1", {}, i)) for i, name in enumerate("abcd"))
VIEW = View("x", 3, (A, B, C))
PROPOSAL = Proposal(VIEW, (A, B), needs_view=False, is_departure=False, dead=(), rank=0)
FIRST = Ballot(1, "a", 0)


class Bench:
    def __init__(self) -> None:
        self.proposer = Proposer(LOCAL, random.Random(1), lambda member: member.address)
        self.now = NOW

    def consider(self, proposal: Proposal = PROPOSAL) -> list[AgreementMessage]:
        return said(self.proposer.consider(proposal, A.identity, self.now))

    def wait(self, proposal: Proposal = PROPOSAL) -> list[AgreementMessage]:
        """Advance to the next deadline and return the messages sent."""
        self.now = self.proposer.next_deadline()
        return self.consider(proposal)

    def begun(self, proposal: Proposal = PROPOSAL) -> Bench:
        assert self.consider(proposal) == []
        assert [type(message) for message in self.wait(proposal)] == [Prepare] * 3
        return self

    def promised(
        self, member: Member, vote: Vote | None = None, proposal: Proposal = PROPOSAL
    ) -> list[AgreementMessage]:
        message = Promised("x", 4, FIRST, vote)
        return said(self.proposer.on_promised(message, member.identity, proposal, self.now))

    def accepted(self, member: Member) -> View | None:
        return self.proposer.on_accepted(Accepted("x", 4, FIRST), member.identity, VIEW)


def said(effects: list[Effect]) -> list[AgreementMessage]:
    return [effect.message for effect in effects if isinstance(effect, Send)]  # type: ignore[misc]


def test_a_proposal_is_debounced_before_its_ballot() -> None:
    bench = Bench()
    bench.consider()
    assert bench.proposer.next_deadline() == NOW + LOCAL.settle
    bench.now += LOCAL.settle / 2
    bench.consider(replace(PROPOSAL, desired=(A,)))
    assert bench.proposer.next_deadline() == pytest.approx(NOW + 1.5 * LOCAL.settle)
    assert bench.consider(replace(PROPOSAL, desired=VIEW.members)) == []
    assert bench.proposer.next_deadline() == float("inf")


def test_a_changing_proposal_is_delayed_only_up_to_a_limit() -> None:
    bench = Bench()
    for i in range(8):
        bench.consider(replace(PROPOSAL, desired=(A,) if i % 2 else (A, B)))
        bench.now += LOCAL.settle * 0.8
    assert bench.proposer.ballots == 1


def test_departures_settle_quickly_and_juniors_wait_longer() -> None:
    quick, junior = Bench(), Bench()
    quick.consider(replace(PROPOSAL, is_departure=True))
    assert quick.proposer.next_deadline() == NOW + LOCAL.settle_departure
    junior.consider(replace(PROPOSAL, rank=1))
    assert junior.proposer.next_deadline() >= NOW + LOCAL.settle + 0.75 * LOCAL.retry


def test_a_quorum_of_promises_starts_the_vote_and_a_quorum_of_votes_decides() -> None:
    bench = Bench().begun()
    assert bench.promised(A) == []
    asked = bench.promised(B)
    desired_incarnations = View("x", 4, (A, B))
    assert asked == [Accept("x", 4, FIRST, desired_incarnations, ())] * 3
    assert bench.promised(C) == []
    assert bench.accepted(A) is None
    assert bench.accepted(C) == desired_incarnations


def test_the_vote_of_the_highest_ballot_is_taken_over() -> None:
    bench = Bench().begun()
    older, newer = View("x", 4, (A,)), View("x", 4, (B,))
    bench.promised(A, Vote(Ballot(0, "b", 0), older))
    [request, *_] = bench.promised(B, Vote(Ballot(0, "c", 0), newer))
    assert isinstance(request, Accept)
    assert request.view == newer


def test_an_obsolete_proposal_is_dropped_after_the_prepare_phase() -> None:
    bench = Bench().begun()
    bench.promised(A)
    assert bench.promised(B, proposal=replace(PROPOSAL, desired=VIEW.members)) == []
    assert bench.proposer.next_deadline() == float("inf")
    # But not if there has to be another view.
    bench = Bench().begun()
    pressing = replace(PROPOSAL, desired=VIEW.members, needs_view=True)
    bench.promised(A)
    assert bench.promised(B, proposal=pressing) == [Accept("x", 4, FIRST, View("x", 4, VIEW.members), ())] * 3


def test_silent_voters_are_asked_again() -> None:
    bench = Bench().begun()
    bench.promised(B)
    assert bench.consider() == []
    again = bench.proposer.consider(PROPOSAL, A.identity, bench.proposer.next_deadline())
    assert [effect.address for effect in again if isinstance(effect, Send)] == ["a:1", "c:1"]
    bench.promised(A)
    bench.accepted(B)
    assert bench.wait() == [Accept("x", 4, FIRST, View("x", 4, (A, B)), ())] * 2


def test_after_a_refusal_comes_a_higher_ballot() -> None:
    bench = Bench().begun()
    nack = Nack("x", 4, FIRST, Ballot(7, "c", 0), ())
    bench.proposer.on_nack(nack, PROPOSAL, bench.now)
    bench.proposer.on_nack(nack, PROPOSAL, bench.now)
    bench.proposer.on_nack(replace(nack, ballot=Ballot(0, "a", 0), promised=None), PROPOSAL, bench.now)
    assert bench.wait() == [Prepare("x", 4, Ballot(8, "a", 0), ())] * 3
    assert bench.promised(A) == []
    assert bench.accepted(A) is None
    bench.proposer.reset()
    assert bench.accepted(A) is None


def test_proof_that_comes_later_is_of_no_use_to_a_ballot() -> None:
    four = View("x", 3, (A, B, C, D))
    proposal = Proposal(four, (A, B, C), needs_view=False, is_departure=False, dead=(), rank=0)
    bench = Bench()
    bench.consider(proposal)
    bench.wait(proposal)
    bench.promised(A, proposal=proposal)
    proven = replace(proposal, dead=(D.identity,))
    assert bench.promised(B, proposal=proven) == []
    assert bench.consider(proven) == [Prepare("x", 4, Ballot(2, "a", 0), (D.identity,))] * 4


def test_a_proposer_backs_off_for_another_proposer() -> None:
    bench = Bench()
    bench.proposer.back_off(PROPOSAL, NOW)
    assert bench.proposer.next_deadline() == float("inf")
    bench.consider()
    bench.proposer.back_off(PROPOSAL, NOW + LOCAL.settle)
    assert bench.proposer.next_deadline() >= NOW + LOCAL.settle + 0.75 * LOCAL.retry
    begun = Bench().begun()
    due = begun.proposer.next_deadline()
    begun.proposer.back_off(PROPOSAL, begun.now)
    assert begun.proposer.next_deadline() == due


@pytest.mark.parametrize(("rank", "expected"), [(0, [1, 1, 1, 1, 1]), (2, [3, 5, 9, 17, 17])])
def test_after_repeated_refusals_all_but_the_first_proposer_wait_longer(rank: int, expected: list[int]) -> None:
    proposal = replace(PROPOSAL, rank=rank)
    bench = Bench().begun(proposal)
    ballot = FIRST
    for retries in expected:
        bench.proposer.on_nack(Nack("x", 4, ballot, None, ()), proposal, bench.now)
        assert 0.75 <= (bench.proposer.next_deadline() - bench.now) / (retries * LOCAL.retry) <= 1.5
        prepare = bench.wait(proposal)[0]
        assert isinstance(prepare, Prepare)
        ballot = prepare.ballot

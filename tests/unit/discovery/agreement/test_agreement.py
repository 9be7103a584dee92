"""Tests of one node's `Agreement`, with scripted messages from the other members."""

from __future__ import annotations

import random
import re
from collections.abc import Iterable
from dataclasses import replace

import pytest

from ringcast.discovery.agreement.agreement import Agreement, new_generation
from ringcast.discovery.agreement.generation import GenerationState
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.lease import promise_seconds
from ringcast.discovery.agreement.view_log import wire_digest_of
from ringcast.discovery.member import (
    Member,
    MemberJoined,
    MemberLeft,
    MemberLost,
    View,
    ViewChanged,
    first_view_number,
    founded_at,
)
from ringcast.discovery.messages.agreement import (
    Accept,
    Accepted,
    AgreementMessage,
    Alive,
    Amended,
    Apply,
    Ballot,
    Charter,
    Decided,
    Denial,
    Fetch,
    Meet,
    Nack,
    NotRenewed,
    Prepare,
    Promised,
    Proof,
    Release,
    Renew,
    RenewByDigest,
    Renewed,
    Seeking,
    Spent,
    Unfit,
)
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.messages.effects import (
    Check,
    Depart,
    Effect,
    Excluded,
    InstallView,
    LeaseUntil,
    Notify,
    Persist,
    Record,
    SelfFence,
    Send,
    Warn,
)
from ringcast.discovery.messages.fields import TEXT_MAX
from ringcast.discovery.profile import LOCAL
from tests.members import real

NOW = 100.0
P = promise_seconds(LOCAL)
CHARTER = Charter(drift_ppm=5000)
ME, B, C, D = (real(Member(name, f"{name}:1", {}, i, key=b"k")) for i, name in enumerate("mbcd", 1))
X = "018bcfe6f32f95eb46ba0d3f6571d961"


def claim(member: Member, status: Status = Status.ALIVE) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation, status=status)


def of[E: Effect](kind: type[E], effects: Iterable[Effect]) -> list[E]:
    return [effect for effect in effects if isinstance(effect, kind)]


class Bench:
    """Drives one `Agreement`, delivering its messages to itself and collecting the others."""

    def __init__(self, me: Member = ME, record: Record | None = None, founding: Founding | None = None) -> None:
        self.now = NOW
        self.core = Agreement(me, LOCAL, random.Random(1), NOW, founding=founding, record=record)

    @property
    def generation_state(self) -> GenerationState:
        assert self.core.generation_state is not None
        return self.core.generation_state

    def local(self, effects: Iterable[Effect]) -> list[Effect]:
        """Carry out self-addressed messages and disk writes; return the remaining effects."""
        queue, rest = list(effects), list[Effect]()
        while queue:
            effect = queue.pop(0)
            if isinstance(effect, Persist):
                rest.append(effect)
                queue = [*effect.then, *queue]
            elif isinstance(effect, Send) and effect.address == self.core.me.address:
                queue += self.core.receive(effect.message, claim(self.core.me), self.now)  # type: ignore[arg-type]
            else:
                rest.append(effect)
        return rest

    def hear(self, sender: Member, message: AgreementMessage) -> list[Effect]:
        return self.local(self.core.receive(message, claim(sender), self.now))

    def said(self, sender: Member, message: AgreementMessage) -> list[tuple[str, object]]:
        return [(effect.address, effect.message) for effect in of(Send, self.hear(sender, message))]

    def run(self, seconds: float) -> list[Effect]:
        effects: list[Effect] = []
        until = self.now + seconds
        while self.core.next_deadline(self.now) <= until:
            self.now = max(self.now, self.core.next_deadline(self.now)) + 1e-9
            effects += self.local(self.core.tick(self.now))
        self.now = until
        return effects

    def believe(self, *claims: MemberClaim) -> list[Effect]:
        return self.local(self.core.believe((claim(self.core.me), *claims), self.now))

    def told(self, seconds: float) -> list[tuple[str, object]]:
        return [(effect.address, effect.message) for effect in of(Send, self.run(seconds))]


def member(*others: Member, me: Member = ME) -> Bench:
    """Return a node just admitted to a view with `others`, all of which appear alive."""
    bench = Bench(me)
    bench.believe(*map(claim, others))
    bench.hear(others[0], Meet(X, 5, 3, True, True, (others[0].address,)))
    bench.hear(others[0], Decided(X, (view(5, me, *others),)))
    assert bench.core.view == view(5, me, *others)
    return bench


def view(number: int, *members: Member) -> View:
    return View(X, number, tuple(sorted(members, key=lambda member: member.seniority)))


def alone(me: Member = ME) -> Bench:
    bench = Bench(me, founding=Founding(has_discovery=False))
    bench.run(0)
    return bench


# Founding and joining


def test_generations_born_earlier_are_lower() -> None:
    rng = random.Random(1)
    earlier, later = new_generation(1_700_000_000_000, 2001, rng), new_generation(1_700_000_000_001, 1, rng)
    assert earlier < later


def test_a_generation_is_named_after_its_date_and_its_first_view() -> None:
    generation = new_generation(1_700_000_000_000, 2001, random.Random(1))
    assert re.fullmatch("[0-9a-f]{12}-2001-[0-9a-f]{20}", generation)
    assert (founded_at(generation), first_view_number(generation)) == (1_700_000_000, 2001)
    assert first_view_number("018bcfe56800" + "7" * 20) is None


def test_a_single_node_founds_a_generation_and_serves() -> None:
    bench = Bench(founding=Founding(has_discovery=False))
    assert bench.core.generation is None
    effects = bench.run(0)
    assert bench.core.view is not None
    assert bench.core.view == View(bench.core.generation or "", 1, (ME,), lease_ms=1000)
    assert of(Notify, effects) == [Notify(MemberJoined(ME)), Notify(ViewChanged(bench.core.view))]
    assert of(LeaseUntil, effects)[-1].until == NOW + 1e-9 + LOCAL.lease
    bench.run(10.0)
    assert bench.core.is_serving(bench.now)


def test_a_founder_tells_the_nodes_that_it_knows_at_once() -> None:
    bench = Bench(founding=Founding(has_discovery=False))
    bench.believe(claim(B), claim(C))
    assert [address for address, message in bench.told(0.001) if isinstance(message, Meet)] == ["b:1", "c:1"]


def test_a_new_node_greets_applies_and_joins() -> None:
    bench = Bench()
    bench.believe(claim(B), claim(C, Status.DEAD))
    assert bench.told(0) == [("b:1", Seeking(ME, "m", True))]
    bench.hear(B, Meet(X, 4, 1, True, True, ("b:1",)))
    assert bench.core.generation == X
    assert bench.told(0) == [("b:1", Apply(X, 0, ME, CHARTER))]
    assert bench.hear(B, Decided(X, ())) == []
    assert bench.hear(B, Decided(X, (view(4, B),))) == []
    assert bench.hear(B, Decided(X, (view(4, replace(ME, incarnation=0), B),))) == []
    effects = bench.hear(B, Decided(X, (view(4, B), view(5, ME, B))))
    assert of(InstallView, effects) == [InstallView(view(5, ME, B))]
    [renew] = [effect for effect in of(Send, effects) if effect.address == "b:1"]
    assert renew.message == RenewByDigest(X, 5, 1, digest=wire_digest_of(view(5, ME, B)))


def test_a_nodes_record_can_change_before_it_joins() -> None:
    bench = Bench()
    bench.believe(claim(B))
    bench.core.change(replace(ME, labels={"x": "1"}, incarnation=99), bench.now)
    assert bench.core.me == replace(ME, labels={"x": "1"})
    assert bench.told(0) == [("b:1", Seeking(bench.core.me, "m", True))]


def test_an_incompatible_applicant_is_refused_and_reports_it() -> None:
    bench = alone()
    generation = bench.core.generation or ""
    [(address, answer)] = bench.said(B, Apply(generation, 0, B, replace(CHARTER, config="other")))
    assert address == "b:1"
    assert isinstance(answer, Unfit)
    assert of(Excluded, Bench().hear(B, answer)) == [Excluded(answer.why, B.id, "b:1")]


def test_an_applicant_with_another_store_is_refused() -> None:
    bench = alone(replace(ME, store="one"))
    generation = bench.core.generation or ""
    [(address, answer)] = bench.said(B, Apply(generation, 0, replace(B, store="two"), CHARTER))
    assert address == "b:1"
    assert isinstance(answer, Unfit)
    assert len(answer.why) + 80 <= TEXT_MAX  # with real ids
    assert "its store is two, theirs is one: give all nodes the same Node(store=…)" in answer.why
    for fitting in (replace(C, store="one"), D):
        assert all(isinstance(said, Meet) for _, said in bench.said(fitting, Apply(generation, 0, fitting, CHARTER)))


@pytest.mark.parametrize(
    ("charter", "says"),
    [
        (replace(CHARTER, config="other"), "elsewhere"),
        (replace(CHARTER, drift_ppm=1), "1 ppm"),
    ],
)
def test_a_charter_mismatch_names_the_setting(charter: Charter, says: str) -> None:
    assert says in charter.differs_from(CHARTER)


def test_a_newcomer_takes_over_the_lease_of_the_generation() -> None:
    bench = Bench()
    bench.hear(B, Meet(X, 4, 1, True, True, ("b:1",)))
    effects = bench.hear(B, Decided(X, (View(X, 4, (B, ME), lease_ms=4000),)))
    [renew] = [effect.message for effect in of(Send, effects) if isinstance(effect.message, Renew)]
    assert LeaseUntil(bench.now + 4.0) in bench.hear(B, Renewed(X, 4, renew.round))


def test_an_incarnation_that_was_admitted_and_removed_takes_a_new_incarnation() -> None:
    bench = Bench()
    bench.hear(B, Meet(X, 4, 1, True, True, ("b:1",)))
    assert bench.hear(B, Spent(X, ("m", 0))) == []
    [fence] = of(SelfFence, bench.hear(B, Spent(X, ME.identity)))
    assert fence.me.incarnation > ME.incarnation
    assert bench.core.generation == X


def test_an_applicant_searches_again_when_its_contacts_have_left_the_generation() -> None:
    bench = Bench()
    bench.believe(claim(B))
    bench.hear(B, Meet(X, 4, 1, True, True, ("b:1",)))
    assert bench.hear(B, NotRenewed("another", 0, Denial.LEFT)) == []
    assert bench.core.generation == X
    assert bench.hear(B, NotRenewed(X, 0, Denial.LEFT)) == []
    assert bench.core.generation is None
    assert bench.told(0) == [("b:1", Seeking(ME, "m", True))]


# Members


def test_a_majority_of_renewals_makes_a_lease() -> None:
    bench = member(B, C)
    effects = bench.hear(B, Renewed(X, 5, 1))
    assert of(LeaseUntil, effects) == [LeaseUntil(NOW + LOCAL.lease)]
    assert bench.hear(C, Renewed(X, 4, 1)) == []
    assert bench.hear(D, Renewed(X, 5, 1)) == []
    assert bench.core.is_serving(NOW)
    bench.now += LOCAL.lease
    assert not bench.core.is_serving(bench.now)


def test_a_voter_renews_members_and_updates_outdated_nodes() -> None:
    bench = member(B, C)
    assert bench.said(B, Renew(X, 5, 9)) == [("b:1", Renewed(X, 5, 9))]
    assert bench.said(D, Renew(X, 5, 9)) == []
    assert bench.said(B, Renew(X, 4, 9)) == [("b:1", Decided(X, (view(5, ME, B, C),)))]
    assert bench.said(B, Renew(X, 6, 9)) == [("b:1", Fetch(X, 5))]
    six = view(6, ME, B, C, D)
    bench.hear(B, Decided(X, (six,)))
    assert bench.core.view == six
    assert ("b:1", Renewed(X, 6, 9)) in bench.said(B, Renew(X, 6, 9))
    assert bench.said(B, Fetch(X, 5)) == [("b:1", Decided(X, (six,), True))]
    [fence] = of(SelfFence, bench.hear(B, Decided(X, (view(7, B, C, D),))))
    assert fence.why == "the other members removed this node from the view"


def test_a_member_believed_dead_is_not_renewed_and_objects() -> None:
    bench = member(B, C)
    bench.core.death_proofs.prove(B.identity, bench.now)
    assert ("b:1", NotRenewed(X, 5, Denial.PROVEN)) in bench.said(B, Renew(X, 5, 9))
    assert bench.said(B, NotRenewed(X, 5, Denial.PROVEN)) == [("b:1", Alive(X, ME.identity))]
    bench.hear(B, Alive(X, B.identity))
    assert bench.said(B, Renew(X, 5, 9)) == [("b:1", Renewed(X, 5, 9))]


def test_a_silent_member_is_left_out_after_its_lease() -> None:
    bench = member(B, C)
    bench.hear(C, Renew(X, 5, 1))
    bench.believe(claim(B), claim(C, Status.DEAD))
    effects = bench.run(LOCAL.lease + LOCAL.settle + 0.01)
    [ballot] = {e.message.ballot for e in of(Send, effects) if isinstance(e.message, Prepare)}
    promised = bench.hear(B, Promised(X, 6, ballot, None))
    asked = [effect.message for effect in of(Send, promised) if isinstance(effect.message, Accept)]
    six = view(6, ME, B)
    assert {request.view for request in asked} == {six}
    # The promise from the member's last renewal has expired by now.
    effects = bench.hear(B, Accepted(X, 6, ballot))
    assert of(InstallView, effects) == [InstallView(six)]
    assert {e.address for e in of(Send, effects) if isinstance(e.message, Amended)} == {"b:1", "c:1"}
    assert of(Notify, effects) == [Notify(MemberLost(C)), Notify(ViewChanged(six))]


def test_ballots_of_other_numbers_and_of_strangers_are_not_counted() -> None:
    bench = member(B, C)
    assert bench.said(B, Prepare(X, 9, Ballot(1, "b", 2), ())) == [("b:1", Fetch(X, 5))]
    assert bench.said(B, Prepare(X, 5, Ballot(1, "b", 2), ())) == [("b:1", Decided(X, (view(5, ME, B, C),)))]
    assert bench.said(D, Promised(X, 6, Ballot(1, "m", 1), None)) == []
    assert bench.said(B, Accepted(X, 9, Ballot(1, "m", 1))) == []


def test_a_member_that_is_no_voter_does_not_vote() -> None:
    seniors = [real(Member(f"s{i}", f"s{i}:1", {}, 0)) for i in range(7)]
    bench = member(*seniors)
    assert bench.said(seniors[0], Prepare(X, 6, Ballot(1, "s0", 0), ())) == []
    assert bench.said(seniors[0], Renew(X, 5, 1)) == []


def test_votes_are_on_disk_before_they_are_cast() -> None:
    bench = member(B, C, me=replace(ME, has_record=True))
    ballot = Ballot(3, "b", 2)
    [persist] = bench.core.receive(Prepare(X, 6, ballot, ()), claim(B), bench.now)
    assert persist == Persist(Record(1, bench.core.view, ballot, None), (Send("b:1", Promised(X, 6, ballot, None)),))
    low = Prepare(X, 6, Ballot(2, "b", 2), ())
    assert bench.core.receive(low, claim(B), bench.now)[0] == Send("b:1", Nack(X, 6, low.ballot, ballot, ()))


def test_an_acceptance_that_comes_too_early_is_answered_when_the_promise_is_over() -> None:
    junior = replace(ME, incarnation=9)
    bench = member(B, C, me=junior)
    ballot = Ballot(3, "b", 2)
    assert bench.said(B, Accept(X, 6, ballot, view(6, junior, B), ())) == []
    assert bench.said(C, Renew(X, 5, 7)) == [("c:1", NotRenewed(X, 5, Denial.FROZEN))]
    answer = ("b:1", Accepted(X, 6, ballot))
    # The proposer is still retrying, so this voter delays its own ballot.
    while bench.now < NOW + P - 0.1:
        assert answer not in bench.told(0.1)
        assert bench.said(B, Accept(X, 6, ballot, view(6, junior, B), ())) == []
    assert answer in bench.told(0.1)
    assert bench.said(C, Renew(X, 5, 8)) == [("c:1", NotRenewed(X, 5, Denial.SEALED))]


def test_applicants_are_answered_until_they_are_in() -> None:
    bench = member(B, C)
    [(address, answer)] = bench.said(D, Apply(X, 0, D, CHARTER))
    assert address == "d:1"
    assert isinstance(answer, Meet)
    assert bench.said(C, Apply(X, 0, D, CHARTER)) == []
    assert bench.said(B, Apply(X, 5, B, CHARTER)) == []
    assert bench.said(B, Apply(X, 0, B, CHARTER)) == [("b:1", Decided(X, (view(5, ME, B, C),)))]
    bench.hear(B, Decided(X, (view(6, ME, B),)))
    news = ("c:1", Decided(X, (view(5, ME, B, C), view(6, ME, B))))
    assert bench.said(C, Apply(X, 0, C, CHARTER))[:2] == [news, ("c:1", Spent(X, C.identity))]
    older = replace(B, incarnation=0)
    assert bench.said(older, Apply(X, 0, older, CHARTER)) == []


def test_a_newer_incarnation_is_proof_that_the_older_one_is_over() -> None:
    for sent in (Apply(X, 0, replace(B, incarnation=9), CHARTER), Seeking(replace(B, incarnation=9), "", True)):
        bench = member(B, C)
        bench.hear(replace(B, incarnation=9), sent)
        assert list(bench.core.death_proofs.proven) == [B.identity]
    stranger = replace(B, incarnation=9, key=b"other")
    bench = member(B, C)
    bench.hear(stranger, Apply(X, 0, stranger, CHARTER))
    bench.hear(stranger, Seeking(stranger, "", True))
    assert bench.core.death_proofs.proven == {}
    assert bench.hear(C, Seeking(stranger, "", True)) == []


def test_views_are_installed_only_in_order() -> None:
    bench = member(B, C)
    assert bench.said(B, Decided(X, (view(8, ME, B, C),))) == [("b:1", Fetch(X, 5))]
    [fence] = of(SelfFence, bench.hear(B, Decided(X, (view(8, ME, B, C),), True)))
    assert "no view as old" in fence.why
    assert bench.core.generation == X
    bench = member(B, C)
    effects = bench.hear(B, Decided(X, (view(6, B, C), view(7, ME, B, C))))
    assert of(InstallView, effects) == []
    assert of(SelfFence, effects) != []


def test_a_fork_is_reported_and_the_smaller_side_yields() -> None:
    bench = member(B, C)
    assert bench.hear(B, Decided(X, (view(5, ME, B, C),))) == []
    [warning] = of(Warn, bench.hear(B, Decided(X, (view(5, ME),))))
    assert "two views have the number 5" in warning.what
    assert bench.generation_state.forks == 1
    effects = bench.hear(B, Decided(X, (view(5, ME, B, C, D),)))
    assert of(SelfFence, effects) != []


def test_a_record_change_is_requested_until_the_view_shows_it() -> None:
    bench = member(B, C)
    bench.core.change(replace(ME, labels={"x": "1"}), bench.now)
    mine = bench.core.me
    words = bench.told(LOCAL.retry)
    assert ("b:1", Apply(X, 5, mine, CHARTER)) in words
    assert ("c:1", Apply(X, 5, mine, CHARTER)) in words
    bench.hear(B, Decided(X, (view(6, mine, B, C),)))
    assert [sent for _, sent in bench.told(2.0) if isinstance(sent, Apply)] == []


# Leaving


def test_a_leaving_node_releases_its_lease_and_waits_for_removal() -> None:
    bench = member(B, C)
    leaving = replace(ME, leaving=True)
    bench.core.change(leaving, bench.now)
    bench.hear(B, Decided(X, (view(6, leaving, B, C),)))
    bench.hear(B, Renewed(X, 6, 2))
    words = [effect.message for effect in of(Send, bench.local(bench.core.release(bench.now)))]
    assert words == [Release(X, 6), Release(X, 6)]
    assert bench.hear(C, Renewed(X, 6, 2)) == []
    assert bench.hear(C, NotRenewed(X, 6, Denial.PROVEN)) == []
    assert bench.local(bench.core.release(bench.now)) != []
    effects = bench.hear(B, Decided(X, (view(7, B, C), view(8, B))))
    assert effects[-1] == Depart()
    assert bench.core.next_deadline(bench.now) == float("inf")
    assert bench.core.tick(bench.now) == []
    assert bench.core.receive(Renew(X, 8, 1), claim(B), bench.now) == []


def test_members_that_release_their_lease_are_removed_at_once() -> None:
    bench = member(B, C)
    bench.hear(C, Renew(X, 5, 1))
    assert bench.said(C, Release(X, 5)) == []
    assert bench.core.excused == {C.identity}
    assert bench.said(C, Renew(X, 5, 2)) == [("c:1", NotRenewed(X, 5, Denial.RELEASED))]
    assert any(isinstance(sent, Prepare) for _, sent in bench.told(2 * LOCAL.settle_departure))
    assert bench.said(D, Release(X, 4)) == [("d:1", Decided(X, (view(5, ME, B, C),)))]
    effects = bench.hear(B, Decided(X, (view(6, ME, B, replace(C, leaving=True)), view(7, ME, B))))
    assert Notify(MemberLeft(replace(C, leaving=True))) in effects


def test_waiting_for_removal_times_out() -> None:
    bench = member(B, C)
    bench.local(bench.core.release(bench.now))
    bench.run(LOCAL.drain + 9.0)
    assert Depart() in bench.run(2.0)


def test_a_released_member_departs_when_a_view_has_no_other_member() -> None:
    bench = member(B, C)
    bench.local(bench.core.release(bench.now))
    assert Depart() not in bench.hear(B, Decided(X, (view(6, ME, B),)))
    assert Depart() in bench.hear(B, Decided(X, (view(7, ME),)))


def test_the_last_member_and_non_members_leave_at_once() -> None:
    assert Depart() in alone().core.release(NOW)
    assert Depart() in Bench().core.release(NOW)
    bench = member(B, C)
    bench.local(bench.core.release(bench.now))
    assert Depart() in bench.hear(B, Decided(X, (view(9, ME, B),), True))


# Proof


def test_a_refused_connection_is_proof_when_nobody_objects() -> None:
    bench = member(B, C)
    bench.core.death_proofs.connected(C.identity, "c:1")
    bench.core.death_proofs.ended(C.identity, bench.now, by_peer=True)
    assert Check("c:1") in bench.run(0)
    accused = bench.core.refused("c:1", bench.now)
    assert accused == [Send("b:1", Proof(X, C.identity)), Send("c:1", Proof(X, C.identity))]
    words = [sent for _, sent in bench.told(0.2) if isinstance(sent, Prepare)]
    assert {sent.dead for sent in words} == {(C.identity,)}
    assert Bench().core.refused("c:1", NOW) == []
    assert bench.core.answered("b:1", B.identity, bench.now) == []


def test_the_accused_objects_itself() -> None:
    bench = member(B, C)
    assert bench.said(B, Proof(X, ME.identity)) == [("b:1", Alive(X, ME.identity))]
    ballot = Ballot(1, "b", 2)
    for request in (Prepare(X, 6, ballot, (ME.identity,)), Accept(X, 6, ballot, view(6, B), (ME.identity,))):
        assert bench.said(B, request) == [("b:1", Nack(X, 6, ballot, None, (ME.identity,)))]
    assert bench.said(B, Proof(X, C.identity)) == []


def test_an_accused_node_that_is_still_connected_is_probed() -> None:
    bench = member(B, C)
    bench.core.death_proofs.connected(C.identity, "c:1")
    assert bench.said(B, Proof(X, C.identity)) == [("c:1", Proof(X, C.identity))]
    assert bench.said(C, Alive(X, C.identity)) == [("b:1", Alive(X, C.identity))]
    assert bench.said(C, Alive(X, C.identity)) == []
    bench.said(B, Proof(X, C.identity))
    bench.run(1.5)
    assert bench.said(C, Alive(X, C.identity)) == []
    bench.said(B, Proof(X, C.identity))
    assert bench.said(B, Alive(X, D.identity)) == []


def test_a_ballot_waits_for_the_probe_of_a_member_that_it_calls_dead() -> None:
    request = Prepare(X, 6, Ballot(1, "b", 2), (C.identity,))
    bench = member(B, C)
    bench.core.death_proofs.connected(C.identity, "c:1")
    assert bench.said(B, request) == [("c:1", Proof(X, C.identity))]
    assert bench.said(D, Alive(X, D.identity)) == []
    assert bench.said(C, Alive(X, C.identity)) == [("b:1", Nack(X, 6, request.ballot, None, (C.identity,)))]
    # The probe timed out, so this voter accepts the death.
    bench = member(B, C)
    bench.core.death_proofs.connected(C.identity, "c:1")
    bench.hear(B, request)
    assert [sent for _, sent in bench.told(LOCAL.probe_timeout + 0.01) if isinstance(sent, Promised)] != []
    assert list(bench.core.death_proofs.proven) == [C.identity]


def test_an_objection_withdraws_the_proof() -> None:
    bench = member(B, C)
    bench.core.death_proofs.prove(C.identity, bench.now)
    [ballot] = {sent.ballot for _, sent in bench.told(LOCAL.settle_departure + 0.01) if isinstance(sent, Prepare)}
    bench.hear(B, Nack(X, 6, ballot, None, (C.identity,)))
    assert bench.core.death_proofs.proven == {}


# Restarts


def test_a_restarted_voter_goes_back_to_its_generation() -> None:
    again = replace(ME, has_record=True, incarnation=9)
    record = Record(1, view(5, ME, B, C), Ballot(4, "b", 2), None)
    bench = Bench(again, record)
    assert bench.core.generation == X
    assert ("b:1", Apply(X, 5, again, CHARTER)) in bench.told(0)
    assert bench.said(B, Prepare(X, 6, Ballot(3, "b", 2), ())) == [
        ("b:1", Apply(X, 5, again, CHARTER)),
        ("b:1", Nack(X, 6, Ballot(3, "b", 2), Ballot(4, "b", 2), ())),
    ]
    assert bench.said(B, Renew(X, 5, 3)) == [("b:1", Renewed(X, 5, 3))]
    # A restarted voter may skip views, having held nothing under them. It votes while its id is in the view.
    bench.hear(B, Decided(X, (view(8, ME, C),)))
    assert (bench.generation_state.view.number, bench.core.view) == (8, None)
    effects = bench.hear(B, Decided(X, (view(9, B, C, again),)))
    assert of(InstallView, effects) == [InstallView(view(9, B, C, again))]


def test_a_restarted_voter_that_was_replaced_applies_as_a_new_incarnation() -> None:
    again = replace(ME, has_record=True, incarnation=9)
    bench = Bench(again, Record(1, view(5, ME, B, C)))
    effects = bench.hear(B, Decided(X, (view(6, B, C),)))
    [fence] = of(SelfFence, effects)
    [*_, persist] = of(Persist, effects)
    assert persist.record == Record(fence.me.incarnation)
    assert [send.message for send in persist.then] == [Apply(X, 0, fence.me, CHARTER)] * 2


def test_a_record_without_this_node_is_ignored() -> None:
    assert Bench(ME, Record(1, view(5, B, C))).core.generation_state is None
    assert Bench(ME, Record(1)).core.generation_state is None


# The end of a generation


def test_a_node_starts_over_when_no_quorum_is_possible() -> None:
    bench = member(B, C)
    for other in (B, C):
        bench.core.death_proofs.prove(other.identity, bench.now)
    bench.run(2 * P - 0.1)
    assert bench.core.generation == X
    [fence] = of(SelfFence, bench.run(0.4))
    assert fence.why == "no quorum of the voters is left"
    assert bench.core.generation is None


def test_departed_voters_do_not_count_towards_a_possible_quorum() -> None:
    bench = member(B, C)
    bench.hear(B, NotRenewed(X, 5, Denial.LEFT))
    for other in (B, C):
        bench.hear(replace(other, incarnation=50), NotRenewed(X, 5, Denial.LEFT))
    assert of(SelfFence, bench.run(2 * P + 0.5)) != []


def test_an_operator_may_give_a_generation_up() -> None:
    bench = member(B, C)
    [fence] = of(SelfFence, bench.core.dissolve("told to", bench.now))
    assert fence.why == "told to"
    assert bench.core.dissolve("again", bench.now) == []
    bench = member(B, C)
    bench.local(bench.core.release(bench.now))
    assert Depart() in bench.core.dissolve("told to", bench.now)


def test_start_over_takes_a_new_incarnation_and_keeps_the_generation() -> None:
    bench = member(B, C)
    [fence] = of(SelfFence, bench.core.start_over("SWIM buried it", bench.now))
    assert fence.me.incarnation > ME.incarnation
    assert bench.core.generation == X
    [again] = of(SelfFence, bench.core.start_over("and once more", bench.now))
    assert again.me.incarnation > fence.me.incarnation
    assert bench.core.generation == X
    seeking = Bench()
    assert of(SelfFence, seeking.core.start_over("early", NOW)) != []
    assert seeking.core.generation is None


# Generations that meet


def meet(generation: str, size: int, *, is_serving: bool = True, is_reply: bool = False, number: int = 3) -> Meet:
    return Meet(generation, number, size, is_serving, is_reply, ("d:1",))


def test_the_smaller_generation_dissolves_into_one_that_serves() -> None:
    older, younger = "00" + X[2:], "f" + X[1:]
    for other, moves in (
        (meet(younger, 9), True),
        (meet(older, 3), True),
        (meet(younger, 3), False),
        (meet(older, 2), False),
        (meet(older, 9, is_serving=False), False),
    ):
        me, *others = (replace(one, hosts=frozenset({"Cart"})) for one in (ME, B, C))
        bench = member(*others, me=me)
        effects = bench.hear(D, other)
        assert bool(of(SelfFence, effects)) is moves
        assert bench.core.generation == (other.generation if moves else X)
        if not moves:
            [answer] = [effect.message for effect in of(Send, effects)]
            assert isinstance(answer, Meet)
            assert answer.is_reply
            assert bench.hear(D, replace(other, is_reply=True)) == []


def test_a_long_stalled_generation_yields_to_any_serving_one() -> None:
    bench = member(B, C)
    bench.run(3 * LOCAL.lease)
    assert of(SelfFence, bench.hear(D, meet("f" + X[1:], 1))) != []


def test_a_released_node_departs_instead_of_changing_generation() -> None:
    bench = member(B, C)
    bench.local(bench.core.release(bench.now))
    assert Depart() in bench.hear(D, meet("f" + X[1:], 9))


def test_a_lagging_node_of_the_same_generation_catches_up() -> None:
    bench = member(B, C)
    assert bench.said(D, meet(X, 3, number=5)) == []
    assert bench.said(D, meet(X, 3, number=9)) == [("d:1", Fetch(X, 5))]


def test_strangers_are_told_of_the_generation() -> None:
    bench = member(B, C)
    bench.believe(claim(B), claim(C), claim(D), claim(real(Member("e", "e:1")), Status.DEAD))
    meets = {address for address, sent in bench.told(1.0) if isinstance(sent, Meet)}
    assert meets == {"d:1"}


def test_messages_of_another_generation_are_answered_with_meet() -> None:
    bench = member(B, C)
    [left, answer] = bench.said(D, Renew("other", 4, 1))
    assert left == ("d:1", NotRenewed("other", 4, Denial.LEFT))
    assert isinstance(answer[1], Meet)
    [answer] = bench.said(D, Renewed("other", 4, 1))
    assert isinstance(answer[1], Meet)
    seeking = Bench()
    assert seeking.said(D, Apply("other", 4, D, CHARTER)) == [("d:1", NotRenewed("other", 4, Denial.LEFT))]
    assert seeking.said(D, Renewed("other", 4, 1)) == []


def test_a_message_of_an_older_incarnation_is_ignored() -> None:
    bench = member(B, C)
    bench.hear(replace(B, incarnation=9), Renew(X, 5, 1))
    assert bench.said(B, Renew(X, 5, 1)) == []
    assert bench.said(C, Spent(X, ME.identity)) == []


def test_greetings_between_seekers_are_not_answered() -> None:
    bench = Bench()
    assert bench.hear(B, Seeking(B, "b", True)) == []
    assert alone().said(B, Seeking(B, "b", True)) != []

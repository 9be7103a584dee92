"""Scripted tests of events that the simulations of agreement do not generate."""

from dataclasses import replace

import pytest

from ringcast.discovery.agreement.guests import COPY
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.view_log import digest_of
from ringcast.discovery.features import CONTINUES, FORMER
from ringcast.discovery.messages.agreement import Apply, Decided, Seeking, Unfit
from ringcast.discovery.messages.claims import Status
from ringcast.discovery.messages.effects import Excluded, Record, SelfFence, Warn
from ringcast.discovery.profile import LOCAL
from ringcast.discovery.storage.cluster_row import MARGIN
from tests.unit.discovery.agreement.test_agreement import CHARTER, ME, B, Bench, C, D, X, claim, member, of, view


@pytest.mark.parametrize("is_own_vote", [True, False])
def test_a_vote_for_a_founder_counts_only_from_the_voter_itself(is_own_vote: bool) -> None:
    bench = Bench(founding=Founding(expect=3))
    bench.run(LOCAL.discovery_window)
    bench.hear(B if is_own_vote else C, Seeking(B, ME.id, is_candidate=False))
    bench.run(LOCAL.discovery_window)
    assert (bench.core.view is not None) == is_own_vote


def test_a_member_reports_that_its_record_was_refused() -> None:
    assert member(B, C).hear(B, Unfit("no room")) == [Excluded("no room", B.id, B.address)]


def test_an_applicant_without_an_entry_in_the_row_believes_only_a_repeated_refusal() -> None:
    bench = Bench(founding=Founding(row_timeout=5.0))
    assert bench.hear(B, Unfit(COPY)) == []
    bench.now += 5.0
    assert bench.hear(B, Unfit(COPY)) == [Excluded(COPY, B.id, B.address)]


def test_a_superseded_applicant_gets_only_the_views_that_it_lacks() -> None:
    bench = member(B, C)
    bench.generation_state._planner.apply(replace(D, incarnation=9), bench.now)
    assert bench.said(D, Apply(X, 4, D, CHARTER)) == [(D.address, Decided(X, (view(5, ME, B, C),)))]
    assert bench.said(D, Apply(X, 5, D, CHARTER)) == []


def test_of_two_equally_large_sides_of_a_fork_the_one_with_the_higher_hash_gives_way() -> None:
    winner, loser = sorted([C, D], key=lambda third: digest_of(view(5, ME, B, third)))
    assert of(SelfFence, member(B, loser).hear(B, Decided(X, (view(5, ME, B, winner),))))
    assert not of(SelfFence, member(B, winner).hear(B, Decided(X, (view(5, ME, B, loser),))))


@pytest.mark.parametrize("is_other_larger", [True, False])
def test_the_sides_of_a_fork_are_ranked_by_their_latest_views(is_other_larger: bool) -> None:
    bench = member(B, C)
    bench.hear(B, Decided(X, (view(6, ME, B, C),)))
    large, small = (ME, B, C, D), (ME, D)
    first, latest = (small, large) if is_other_larger else (large, small)
    effects = bench.hear(D, Decided(X, (view(5, *first), view(6, *latest))))
    assert of(Warn, effects)
    assert bool(of(SelfFence, effects)) == is_other_larger


def test_a_side_that_has_shrunk_since_a_fork_yields_to_one_that_is_larger_now() -> None:
    bench = member(B, C, D)
    bench.hear(B, Decided(X, (view(6, ME, B),)))
    assert of(SelfFence, bench.hear(C, Decided(X, (view(5, ME, C, D),))))


def test_a_side_of_a_fork_that_is_behind_follows_the_later_views_of_a_smaller_one() -> None:
    effects = member(B, C).hear(D, Decided(X, (view(5, D), view(6, D))))
    [fence] = of(SelfFence, effects)
    assert "removed this node" in fence.why


def test_a_fork_that_has_ended_in_the_same_view_is_only_reported() -> None:
    bench = member(B, C)
    common = view(6, ME, B, C)
    bench.hear(B, Decided(X, (common,)))
    effects = bench.hear(C, Decided(X, (view(5, ME, B, C, D), common)))
    assert of(Warn, effects)
    assert not of(SelfFence, effects)


def test_each_generation_of_a_node_with_reserved_numbers_counts_on() -> None:
    bench = Bench(founding=Founding(has_discovery=False, highest=7))
    bench.run(LOCAL.discovery_window)
    assert bench.generation_state.view.number == 7 + MARGIN
    bench.core.dissolve("an operator says so", bench.now)
    bench.run(LOCAL.discovery_window)
    assert bench.generation_state.view.number == 7 + 2 * MARGIN


def test_a_quorum_whose_voters_have_moved_is_given_up_without_a_wait() -> None:
    bench = member(B, C)
    for voter in (B, C):
        moved = replace(voter, address=f"{voter.id}:2", incarnation=9, features={FORMER: voter.as_former})
        bench.hear(moved, Seeking(moved, "", is_candidate=False))
    assert [fence.why for fence in of(SelfFence, bench.core.tick(bench.now))] == ["no quorum of the voters is left"]


def test_a_voter_that_restarts_on_another_store_proposes_no_change_while_the_others_may_live() -> None:
    old = tuple(replace(one, store="old", has_record=True) for one in (ME, B, C))
    bench = Bench(replace(old[0], store="new", incarnation=9), Record(9, view(5, *old)))
    bench.run(LOCAL.retry)
    assert bench.generation_state._planner.desired([ME.identity], bench.now) == old


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_node_that_continues_without_a_majority_searches_only_if_it_reaches_others(is_alone: bool) -> None:
    me, b, c = (replace(one, features={CONTINUES: "3"}) for one in (ME, B, C))
    bench = member(b, c, me=me)
    bench.believe(claim(b, Status.DEAD if is_alone else Status.ALIVE), claim(c, Status.DEAD))
    assert any(of(SelfFence, bench.run(0.01)) for _ in range(400))
    bench.local(bench.core.tick(bench.now))
    assert bench.core.is_serving(bench.now) == is_alone
    bench.run(2 * LOCAL.discovery_window)
    assert bench.core.is_serving(bench.now)

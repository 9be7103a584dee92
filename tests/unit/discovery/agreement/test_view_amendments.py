"""A member sends and takes views as their differences, and falls back to whole views."""

from __future__ import annotations

from dataclasses import replace

from ringcast.discovery.agreement.amendments import amendment_of, amendments_after, apply_amendment
from ringcast.discovery.agreement.view_log import ViewLog
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Amended, Decided, Fetch, Renew
from ringcast.discovery.messages.effects import InstallView, SelfFence, Send
from tests.members import real
from tests.unit.discovery.agreement.test_agreement import ME, NOW, Bench, X, claim, member, of, view

B, C, D = (real(Member(name, f"{name}:1", {}, i, key=b"k")) for i, name in enumerate("bcd", 2))
FIVE, SIX, SEVEN = view(5, ME, B, C), view(6, ME, B, C, D), view(7, ME, replace(B, leaving=True), D)


def amended(*views: View) -> Amended:
    """Return the message that leads from the first view to the others."""
    return Amended(X, tuple(map(amendment_of, views, views[1:], strict=False)))


def forms(bench: Bench, decided: View) -> dict[str, type]:
    """Let the node decide a view, and return the type of message in which each address gets it."""
    sends = of(Send, bench.generation_state.decide(decided, NOW))
    news = [send for send in sends if isinstance(send.message, Amended | Decided)]
    assert len({send.address for send in news}) == len(news)
    return {send.address: type(send.message) for send in news}


def test_an_amendment_has_only_the_changed_records() -> None:
    amendment = amendment_of(SIX, SEVEN)
    assert amendment.dropped == (B.identity, C.identity)
    assert amendment.added == (replace(B, leaving=True),)
    assert apply_amendment(SIX, amendment) == SEVEN
    assert apply_amendment(view(6, B, C, D), amendment) is None


def test_amendments_end_at_a_gap_in_the_log() -> None:
    log = ViewLog([view(3, B), FIVE, SIX, SEVEN])
    assert [amendment.number for amendment in amendments_after(log, 5)] == [6, 7]
    assert amendments_after(log, 3) == amendments_after(log, 4) == ()


def test_a_member_installs_the_views_that_it_lacks() -> None:
    bench = member(B, C)
    assert of(InstallView, bench.hear(B, amended(FIVE, SIX))) == [InstallView(SIX)]
    assert of(InstallView, bench.hear(B, amended(FIVE, SIX, SEVEN))) == [InstallView(SEVEN)]
    assert bench.hear(B, amended(view(3, B), view(4, B, C))) == []


def test_a_member_fetches_whole_views_after_a_gap() -> None:
    assert member(B, C).said(B, amended(SIX, SEVEN)) == [("b:1", Fetch(X, 5))]


def test_a_member_fetches_the_other_view_of_a_fork() -> None:
    assert member(B, C).said(B, amended(view(4, B), view(5, ME, B))) == [("b:1", Fetch(X, 4))]
    assert member(B, C).said(B, amended(view(5, ME, B), view(6, ME, B, D))) == [("b:1", Fetch(X, 5))]


def test_a_member_stops_at_the_amendment_that_removes_it() -> None:
    effects = member(B, C).hear(B, amended(FIVE, view(6, B, C), view(7, ME, B, C)))
    assert len(of(SelfFence, effects)) == 1
    assert of(InstallView, effects) == []


def test_newcomers_get_a_decision_whole() -> None:
    assert forms(member(B, C), view(6, ME, B, C, D)) == {"b:1": Amended, "c:1": Amended, "d:1": Decided}


def test_a_removed_member_gets_an_amendment_unless_a_later_process_has_its_address() -> None:
    assert forms(member(B, C), view(6, ME, B))["c:1"] is Amended
    for later in (
        replace(C, incarnation=9),
        replace(C, id="other", incarnation=9),
        replace(C, address="new:1", incarnation=9),
    ):
        bench = member(B, C)
        bench.believe(claim(B), claim(later))
        assert forms(bench, view(6, ME, B))[later.address] is Decided


def test_a_member_that_is_behind_gets_amendments_but_a_fetch_gets_whole_views() -> None:
    bench = member(B, C)
    bench.hear(B, Decided(X, (SIX, SEVEN)))
    assert bench.said(C, Renew(X, 5, 1)) == [("c:1", amended(FIVE, SIX, SEVEN))]
    assert bench.said(C, Fetch(X, 5)) == [("c:1", Decided(X, (SIX, SEVEN), True))]
    # A restarted voter is no member of that view.
    assert bench.said(replace(C, incarnation=9), Renew(X, 5, 1)) == [("c:1", Decided(X, (SIX, SEVEN)))]


def test_a_log_with_a_gap_gives_whole_views() -> None:
    bench = member(B, C)
    bench.generation_state.log.append(SEVEN)
    assert bench.said(C, Renew(X, 5, 1)) == [("c:1", Decided(X, (SEVEN,)))]

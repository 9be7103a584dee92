"""A caller that has lost its voters stays out of the way of new hosts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.features import CALLER, HOST, ROLE
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Apply, Decided, Meet, Seeking
from ringcast.discovery.messages.effects import Send
from ringcast.discovery.profile import LOCAL
from tests.members import real
from tests.unit.discovery.agreement.test_agreement import CHARTER, Bench, X, claim, of

ME, GONE, NEW = (
    real(Member(name, f"{name}:1", incarnation=1, features={ROLE: role}))
    for name, role in (("me", CALLER), ("gone", HOST), ("new", HOST))
)


def caller(leases: float, expect: int = 1) -> Bench:
    """Return a caller whose only voter has been silent for so many lease durations."""
    bench = Bench(ME, founding=Founding(expect=expect))
    bench.hear(GONE, Meet(X, 1, 1, True, True, (GONE.address,)))
    bench.hear(GONE, Decided(X, (View(X, 2, (GONE, ME)),)))
    bench.run(leases * LOCAL.lease)
    return bench


@pytest.mark.parametrize(("leases", "is_told"), [(14, True), (16, False)])
def test_a_new_host_hears_of_the_generation_only_until_the_caller_is_stranded(leases: int, is_told: bool) -> None:
    bench = caller(leases)
    assert bool(bench.said(NEW, Seeking(NEW, NEW.id, True))) is is_told
    assert bool(bench.said(NEW, Apply(X, 0, NEW, CHARTER))) is is_told
    bench.core.believe([claim(NEW)], bench.now)
    assert any(send.address == NEW.address for send in of(Send, bench.run(0.9))) is is_told
    assert bench.core.generation == X


def test_new_callers_and_returning_voters_are_still_answered() -> None:
    bench, other, back = caller(16), replace(NEW, features={ROLE: CALLER}), replace(GONE, incarnation=2)
    assert [type(message) for _, message in bench.said(other, Seeking(other, other.id, True))] == [Meet]
    assert [type(message) for _, message in bench.said(back, Apply(X, 2, back, CHARTER))] == [Meet]


def test_it_votes_for_a_founder_if_the_hosts_alone_are_fewer_than_expected() -> None:
    assert caller(16, expect=3).said(NEW, Seeking(NEW, NEW.id, True)) == [(NEW.address, Seeking(ME, NEW.id, False))]

"""How a `Participant` recovers from a failed write, and from another process that has its id."""

from __future__ import annotations

from dataclasses import replace

from ringcast.discovery.agreement.death_proofs import is_same_process
from ringcast.discovery.features import CALLER, HOST, ROLE
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Apply, Ballot, Decided, Meet, Prepare
from ringcast.discovery.messages.effects import Excluded, InstallView, Persist, Record, SelfFence
from ringcast.discovery.messages.membership import Gossip
from ringcast.discovery.profile import LOCAL
from tests.unit.discovery.test_participant import ME, B, Bench, C, X, claim, of, view, words


def joining(me: Member) -> Bench:
    """Return a participant that has found B's cluster and waits to be admitted."""
    bench = Bench(me)
    bench.hear(B, Gossip(), claim(B))
    bench.hear(B, Meet(X, 5, 3, True, True, (B.address,)))
    return bench


def test_a_promise_that_could_not_be_written_is_rolled_back() -> None:
    me = replace(ME, has_record=True)
    bench = joining(me)
    bench.hear(B, Decided(X, (view(5, me, B),)))
    written = bench.core.record
    ballot = Ballot(1, B.id, B.incarnation)
    [persist] = of(Persist, bench.hear(B, Prepare(X, 6, ballot, ())))
    assert bench.core.record == persist.record == replace(written, promised=ballot)
    bench.core.unwritten(written, bench.now)
    assert bench.core.record == written


def test_a_node_without_a_view_records_only_its_incarnation() -> None:
    bench = Bench()
    bench.core.unwritten(None, bench.now)
    assert bench.core.record == Record(ME.incarnation)


def test_a_view_with_this_incarnation_at_another_address_is_not_entered() -> None:
    bench = joining(ME)
    effects = bench.hear(B, Decided(X, (view(5, replace(ME, address="a:1"), B),)))
    assert of(InstallView, effects) == []
    assert bench.core.me.incarnation > ME.incarnation


def test_a_duplicate_from_the_same_millisecond_takes_a_new_incarnation_and_stops_silently() -> None:
    bench = Bench()
    twin = replace(ME, address="a:1")
    serving = Meet(X, 5, 3, True, True, (twin.address,))
    bench.hear(twin, serving)
    assert bench.core.me.incarnation > twin.incarnation
    bench.now += 10 * LOCAL.lease  # past the grace period
    assert of(Excluded, bench.hear(twin, serving))
    assert bench.core.tick(bench.now + 60) == []
    assert bench.core.leave(bench.now + 60) == []


def test_a_restarted_voter_applies_before_it_promises() -> None:
    before = replace(ME, has_record=True)
    me = replace(before, incarnation=99, address="moved:1")
    bench = Bench(me, Record(99, view(5, before, B, C)))
    effects = bench.hear(B, Prepare(X, 6, Ballot(1, B.id, B.incarnation), ()))
    [application], [promise] = words(effects, Apply), of(Persist, effects)
    assert application.address == B.address
    assert effects.index(application) < effects.index(promise)


def test_a_caller_watches_the_voters() -> None:
    me, host = replace(ME, features={ROLE: CALLER}), replace(B, features={ROLE: HOST})
    bench = joining(me)
    bench.hear(B, Decided(X, (view(5, me, host, replace(C, features={ROLE: CALLER})),)))
    assert bench.core.watched == [host]


def test_a_single_node_changes_its_address_within_its_incarnation() -> None:
    bench = Bench(ME, is_alone=True)
    bench.run(0)
    effects = [*bench.core.move("new:1", bench.now), *bench.run(1.0)]
    assert of(SelfFence, effects) == []
    assert [(one.identity, one.address) for one in of(InstallView, effects)[-1].view.members] == [
        (ME.identity, "new:1")
    ]


def test_a_member_changes_its_address_as_a_new_incarnation_that_proves_the_end_of_the_old_one() -> None:
    bench = joining(ME)
    bench.hear(B, Decided(X, (view(5, ME, B),)))
    for address in ("new:1", "newer:1"):
        [fence] = of(SelfFence, bench.core.move(address, bench.now))
        assert fence.me.address == bench.core.sender.address == address
        assert is_same_process(fence.me, ME)
        assert not is_same_process(fence.me, replace(ME, address="twin:1"))


def test_a_former_address_proves_nothing_about_a_twin_that_has_got_it_since() -> None:
    bench = joining(ME)
    bench.hear(B, Decided(X, (view(5, ME, B),)))
    [fence] = of(SelfFence, bench.core.move("new:1", bench.now))
    twin = replace(ME, incarnation=fence.me.incarnation + 1)
    assert not is_same_process(replace(fence.me, incarnation=twin.incarnation + 1), twin)


def test_a_member_that_is_leaving_keeps_its_address() -> None:
    bench = joining(ME)
    bench.hear(B, Decided(X, (view(5, ME, B),)))
    bench.core.change(replace(ME, leaving=True), bench.now)
    assert bench.core.move("new:1", bench.now) == []
    assert bench.core.me.address == ME.address

"""A node shares a cluster with the release before, and with nothing older."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast import ConfigError, NodeStopped
from ringcast.discovery.features import HOLDS
from ringcast.discovery.member import Member
from ringcast.discovery.messages.agreement import Apply, Charter, Decided, Meet, Release, Unfit
from ringcast.discovery.messages.claims import Status
from ringcast.discovery.messages.effects import InstallView, LeaseUntil, Record, TooOld
from ringcast.discovery.messages.fields import ID_BYTES_MAX, TEXT_MAX
from ringcast.discovery.messages.membership import Gossip
from ringcast.discovery.window import THIS_RELEASE, is_about_releases, refusal_of_member, release_of
from ringcast.runtime.node import features
from ringcast.testing import cluster, simulated
from tests.unit.discovery.test_participant import ME, B, Bench, C, D, X, claim, member, of, view, words

CHARTER = Charter(drift_ppm=5000)


def listing(one: Member, listed: str) -> Member:
    return replace(one, features={**one.features, HOLDS: listed})


BEFORE = listing(B, f"release={THIS_RELEASE - 1}")
OLD = listing(C, "closed_pins,needs,spares")


def test_the_release_of_a_member() -> None:
    assert [release_of(one) for one in (ME, BEFORE, OLD, Member("a", "a:1"))] == [13, 12, 11, 11]


@pytest.mark.parametrize("other", [B, BEFORE, listing(B, f"release={THIS_RELEASE + 1}")])
def test_the_same_and_the_neighbouring_releases_are_welcome(other: Member) -> None:
    assert refusal_of_member(ME, other) == ""


@pytest.mark.parametrize(
    ("other", "said"),
    [
        (OLD, "runs ringcast 0.11 or older, too old for a cluster with 0.13. Upgrade one release at a time"),
        (listing(C, "release=9"), "runs ringcast 0.9, too old"),
    ],
)
def test_a_refusal_says_why_and_fits_into_a_message(other: Member, said: str) -> None:
    why = refusal_of_member(ME, replace(other, id="x" * ID_BYTES_MAX))
    assert said in why
    assert len(why) <= TEXT_MAX
    assert is_about_releases(why)


@pytest.mark.parametrize("charter", [CHARTER, Charter("other")])
def test_a_member_refuses_an_old_applicant_and_stays(charter: Charter) -> None:
    effects = member(B).hear(OLD, Apply(X, 0, OLD, charter))
    assert [send.message for send in words(effects, Unfit)] == [Unfit(refusal_of_member(ME, OLD))]
    assert not of(TooOld, effects)


def test_a_member_cannot_change_its_record_to_an_old_one() -> None:
    assert words(member(B, C).hear(C, Apply(X, 5, OLD, CHARTER)), Unfit)


@pytest.mark.parametrize("is_admitted", [False, True])
@pytest.mark.parametrize("sender", [OLD, BEFORE])
def test_an_applicant_stops_at_a_view_with_an_old_member_that_runs(sender: Member, is_admitted: bool) -> None:
    bench = Bench()
    bench.hear(sender, Meet(X, 5, 2, True, True, (sender.address,)), claim(OLD))
    effects = bench.hear(sender, Decided(X, (view(5, BEFORE, OLD, *[ME] * is_admitted),)))
    assert of(TooOld, effects) == [TooOld(refusal_of_member(ME, OLD))]
    assert not of(InstallView, effects)
    assert bench.hear(sender, Gossip()) == []


def test_an_applicant_stops_when_an_old_member_answers_its_check_of_paths() -> None:
    bench = Bench()
    bench.hear(BEFORE, Meet(X, 5, 2, True, True, (B.address,)))
    shown = view(5, BEFORE, replace(OLD, hosts=frozenset({"Actor"})))
    assert not of(TooOld, bench.hear(BEFORE, Decided(X, (shown,))))
    assert of(TooOld, bench.hear(OLD, Gossip()))


def test_a_member_leaves_when_voters_of_the_release_before_admit_an_old_node() -> None:
    bench = member(BEFORE)
    bench.hear(OLD, Gossip())
    effects = bench.hear(BEFORE, Decided(X, (view(6, ME, BEFORE, OLD),)))
    assert effects[0] == LeaseUntil(float("-inf"))
    assert words(effects, Release)
    assert of(TooOld, effects)
    assert not of(InstallView, effects)


def test_a_member_stays_if_that_node_has_gone_already_or_is_of_another_generation() -> None:
    bench = member(BEFORE)
    bench.hear(OLD, Gossip())
    assert not of(TooOld, bench.hear(OLD, Decided("other", (replace(view(1, OLD), lineage="other"),), is_all=True)))
    bench.hear(BEFORE, Gossip(), claim(OLD, Status.LEFT))
    assert of(InstallView, bench.hear(BEFORE, Decided(X, (view(6, ME, BEFORE, OLD),))))


@pytest.mark.parametrize("upgraded", [B, BEFORE])
def test_a_view_from_a_data_dir_may_list_old_members_unless_one_still_runs(upgraded: Member) -> None:
    stored = view(5, *(replace(one, features={}, has_record=True) for one in (ME, B, C)))
    me, peer = (replace(one, incarnation=one.incarnation + 10, has_record=True) for one in (ME, upgraded))
    bench = Bench(me, Record(me.incarnation, stored))
    effects = bench.hear(peer, Decided(X, (view(6, me, peer, stored.members[2]),)))
    assert of(InstallView, effects)
    assert not of(TooOld, effects + bench.hear(D, Gossip()))
    assert of(TooOld, bench.hear(C, Gossip()))


@simulated
async def test_an_older_node_that_joins_gets_the_way_out_and_no_other_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:
        monkeypatch.setattr(features, "THIS_RELEASE", THIS_RELEASE - 2)
        with pytest.raises(ConfigError, match=r"0\.11, too old for a cluster with 0\.13.* start them on 0\.13$"):
            await c.add()
        assert len(c.node(0).members) == 1


@simulated
async def test_a_node_does_not_join_an_older_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "THIS_RELEASE", THIS_RELEASE - 2)
    async with cluster(2) as c:
        monkeypatch.undo()
        with pytest.raises(ConfigError, match=r"0\.11, too old for a cluster with 0\.13.* start them on 0\.13$"):
            await c.add()
        assert len(c.node(0).members) == 2


@simulated
async def test_a_running_node_stops_when_the_others_admit_an_older_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "THIS_RELEASE", THIS_RELEASE - 1)
    async with cluster(3) as c:
        monkeypatch.setattr(features, "THIS_RELEASE", THIS_RELEASE)
        newest = await c.add()
        monkeypatch.setattr("ringcast.discovery.agreement.applications.refusal_of_member", refuse_nobody)
        monkeypatch.setattr(features, "THIS_RELEASE", THIS_RELEASE - 2)
        await c.add()
        with pytest.raises(NodeStopped, match=r"too old for a cluster with 0\.13"):
            await newest.run(lambda node: node.serve_forever())
        await c.until(lambda: newest.id not in {one.id for one in c.node(0).members}, 10, "a view without it")
        await c.kill(newest)


def refuse_nobody(me: Member, other: Member) -> str:
    """Stand for an application that reaches only members of the release before."""
    return ""

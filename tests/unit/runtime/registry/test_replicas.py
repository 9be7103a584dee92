"""`Replicas` with scripted messages that are repeated, reordered or missing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringcast.discovery.features import MACHINE
from ringcast.discovery.member import View
from ringcast.discovery.partitions.ring import HashRing
from ringcast.runtime.registry.messages import (
    Digests,
    Forget,
    InSync,
    Offer,
    OfferAck,
    Put,
    PutAck,
    Rows,
    from_wire,
    to_wire,
)
from ringcast.runtime.registry.replicas import REPEAT, Replicas
from ringcast.runtime.registry.replication.effects import Acquired, Committed, SendToMember
from ringcast.runtime.registry.replication.holders import LOSSES_KEPT
from ringcast.runtime.registry.watch_log import WatchChange, with_changes
from tests.unit.runtime.registry_model import World, a_row, view

ROW = replace(a_row("/a"), version=(1, 1))
PARTITION = ROW.partition
LEADER, FOLLOWER = HashRing(["a", "b"]).successors(PARTITION, 2)


def member(node: str) -> Replicas:
    replicas = Replicas(node)
    replicas.install(view(1, "a", "b"), 0.0)
    return replicas


def a_follower() -> Replicas:
    """Return a follower whose empty replica is in sync."""
    follower = member(FOLLOWER)
    assert follower.receive(Digests(1, {PARTITION: 0}), LEADER, 0.0) == [SendToMember(LEADER, InSync(1, (PARTITION,)))]
    return follower


def test_a_leader_does_not_fetch_a_newer_replica_with_the_same_digest() -> None:
    assert Acquired(PARTITION) in member(LEADER).receive(Offer(1, {PARTITION: (0, 0)}, ()), FOLLOWER, 0.0)


def test_a_write_is_sent_when_the_follower_first_reports_being_in_sync() -> None:
    leader = member(LEADER)
    leader.receive(Offer(1, {PARTITION: (0, 0)}, ()), FOLLOWER, 0.0)
    leader.receive(OfferAck(1), FOLLOWER, 0.0)
    leader.write(ROW)
    assert leader.tick(REPEAT) == [SendToMember(FOLLOWER, Digests(1, {PARTITION: ROW.digest}))]
    leader.receive(InSync(1, (PARTITION,)), FOLLOWER, REPEAT)
    assert leader.flush() == [SendToMember(FOLLOWER, Put(1, 1, (ROW,)))]
    leader.receive(InSync(1, (PARTITION,)), FOLLOWER, REPEAT)
    assert leader.flush() == []


def test_a_repeated_put_is_acknowledged_but_does_not_revive_a_forgotten_row() -> None:
    follower, put = a_follower(), Put(1, 1, (replace(ROW, ended="stopped"),))
    versions = ((ROW.id, ROW.version),)
    for _ in range(2):
        assert follower.receive(put, LEADER, 0.0) == [SendToMember(LEADER, PutAck(1, versions))]
    follower.receive(Forget(1, versions), LEADER, 0.0)
    assert follower.receive(put, LEADER, 0.0) == []
    assert follower.row(ROW.id) is None


def test_a_late_snapshot_or_deletion_does_not_remove_a_newer_row() -> None:
    follower = a_follower()
    follower.receive(Put(1, 2, (ROW,)), LEADER, 0.0)
    for late in Rows(1, 1, PARTITION, ()), Forget(1, ((ROW.id, (1, 0)),)):
        assert follower.receive(late, LEADER, 0.0) == []
        assert follower.row(ROW.id) == ROW


def test_a_leader_stops_waiting_for_an_excluded_member() -> None:
    world = World((LEADER,))
    leader = world.members[LEADER]
    leader.install(view(9, "a", "b"), 0.0)
    leader.replicas.lead(PARTITION)
    assert leader.replicas.awaited(ROW.id) == (FOLLOWER,)
    leader.exclude(FOLLOWER, 0.0)
    assert leader.replicas.is_acquired(PARTITION)


def test_digests_from_a_member_that_does_not_lead_the_partition_are_ignored() -> None:
    leader = member(LEADER)
    assert leader.receive(Digests(1, {PARTITION: 0}), FOLLOWER, 0.0) == []
    assert PARTITION not in leader.partitions


def placed(*machines: str) -> View:
    """Return a view with a member for each letter, on the machine of that name."""
    plain = view(1, *(f"{machine}{number}" for number, machine in enumerate(machines)))
    members = [replace(one, address="10.0.0.1:1", features={MACHINE: one.id[0]}) for one in plain.members]
    return replace(plain, members=tuple(members))


@pytest.mark.parametrize("machines", ["aaaabbbb", "aaaab", "aaaabbbbcccc", "abcde"])
def test_the_holders_of_a_partition_are_on_as_many_machines_as_there_can_be(machines: str) -> None:
    replicas, whole = Replicas("a0"), placed(*machines)
    replicas.install(whole, 0.0)
    ring = HashRing([one.id for one in whole.members])
    for partition in range(0, 1024, 7):
        holders = replicas.holders(partition)
        assert (holders[0], len(set(holders))) == (ring.owners[partition], 3)
        assert len({holder[0] for holder in holders}) == min(len(set(machines)), 3)
    without_b = replace(whole, members=tuple(one for one in whole.members if one.id[0] != "b"))
    assert not replicas.note_losses(without_b, 0.0)


@pytest.mark.parametrize("pause", [1.0, LOSSES_KEPT])
def test_holders_that_are_removed_one_soon_after_the_other_count_as_lost_together(pause: float) -> None:
    replicas, whole = Replicas("a0"), placed(*"abcdefg")
    whole = replace(whole, members=(*whole.members[:6], replace(whole.members[6], leaving=True)))
    replicas.install(whole, 0.0)
    on_def = {partition for partition in range(1024) if set(replicas.holders(partition)) == {"d3", "e4", "f5"}}
    reported = list[frozenset[int]]()
    for step, size in enumerate((6, 5, 4, 3, 3)):
        smaller = replace(whole, number=2 + step, members=whole.members[:size])
        reported.append(replicas.note_losses(smaller, step * pause))
        replicas.install(smaller, step * pause)
    assert on_def
    assert reported == [set(), set(), set(), on_def if pause < LOSSES_KEPT else set(), set()]


def test_a_leader_takes_a_fetched_replica_once_it_is_whole_and_only_once() -> None:
    leader = member(LEADER)
    leader.receive(Offer(1, {PARTITION: (0, 1)}, ()), FOLLOWER, 0.0)
    first, last = Rows(1, 1, PARTITION, (ROW, a_row("/a/b"))).parts(1)
    assert leader.receive(first, FOLLOWER, 0.0) == []
    assert Acquired(PARTITION) in leader.receive(last, FOLLOWER, 0.0)
    assert leader.receive(Rows(1, 2, PARTITION, ()), FOLLOWER, 0.0) == []
    assert leader.row(ROW.id) == ROW


def test_a_copy_that_a_later_message_has_overtaken_is_ignored() -> None:
    follower = member(FOLLOWER)
    follower.receive(Digests(1, {PARTITION: ROW.digest}), LEADER, 0.0)
    follower.receive(Put(1, 2, ()), LEADER, 0.0)
    assert follower.receive(Rows(1, 1, PARTITION, (ROW,)), LEADER, 0.0) == []
    assert follower.row(ROW.id) is None


def test_only_the_acknowledgement_of_the_latest_version_commits_a_row() -> None:
    leader = member(LEADER)
    leader.receive(Offer(1, {PARTITION: (0, 0)}, ()), FOLLOWER, 0.0)
    leader.write(ROW)
    leader.write(replace(ROW, version=(1, 2)))
    assert leader.receive(PutAck(1, ((ROW.id, (1, 1)),)), FOLLOWER, 0.0) == []
    assert leader.receive(PutAck(1, ((ROW.id, (1, 2)),)), FOLLOWER, 0.0) == [Committed(ROW.id, (1, 2))]


def test_a_member_without_actors_or_replicas_sends_no_offers() -> None:
    host, other = view(1, "a", "b").members
    assert Replicas("b").install(View("l", 1, (host, replace(other, hosts=frozenset()))), 0.0) == []


def test_a_lost_partition_is_not_reported_again_at_the_next_loss() -> None:
    replicas = Replicas("a")
    assert not replicas.note_losses(view(1, *"abcde"), 0.0)
    replicas.install(view(1, *"abcde"), 0.0)
    first = replicas.note_losses(view(2, "a", "b"), 0.0)
    replicas.install(view(2, "a", "b"), 0.0)
    second = replicas.note_losses(view(3, "a"), 1.0)
    assert first
    assert second
    assert first.isdisjoint(second)


@pytest.mark.parametrize("has_base", [True, False])
def test_a_follower_gets_only_the_changes_to_the_watches_that_it_has(has_base: bool) -> None:
    def put(effects: list[SendToMember]) -> Put:
        [sent] = effects
        message = from_wire(to_wire(sent.message))
        assert isinstance(message, Put)
        return message

    leader, follower = member(LEADER), a_follower()
    leader.receive(Offer(1, {PARTITION: (0, 0)}, ()), FOLLOWER, 0.0)
    leader.receive(OfferAck(1), FOLLOWER, 0.0)
    leader.receive(InSync(1, (PARTITION,)), FOLLOWER, 0.0)
    first = ROW.with_watches((("t:B", 1, None), ("t:B", 2, None)))
    leader.write(first)
    whole = put(leader.flush())
    if has_base:
        follower.receive(whole, LEADER, 0.0)
    leader.receive(PutAck(1, ((ROW.id, ROW.version),)), FOLLOWER, 0.0)

    changes = WatchChange("t:B", 1, None, has_begun=False), WatchChange("t:B", 3, None, has_begun=True)
    leader.write(replace(first, version=(1, 2)).with_watches(with_changes(first.notes.watching, changes)))
    brief = put(leader.flush())
    assert brief.rows[0].notes.watching == ()
    assert bool(follower.receive(brief, LEADER, 0.0)) == has_base
    if not has_base:
        follower.receive(put(leader.tick(REPEAT)), LEADER, REPEAT)
    row = follower.row(ROW.id)
    assert row is not None
    assert [*row.notes.watching] == [("t:B", 2, None), ("t:B", 3, None)]

"""`Replicas` with scripted messages that are repeated, reordered or missing."""

from __future__ import annotations

from dataclasses import replace

from ringcast.discovery.partitions.ring import Ring
from ringcast.runtime.registry.messages import Digests, Forget, InSync, Offer, OfferAck, Put, PutAck, Rows
from ringcast.runtime.registry.replicas import REPEAT, Replicas, Send, Settled
from tests.unit.runtime.registry_model import World, a_row, view

ROW = replace(a_row("/a"), version=(1, 1))
PARTITION = ROW.partition
LEADER, FOLLOWER = Ring(["a", "b"]).successors(PARTITION, 2)


def member(node: str) -> Replicas:
    replicas = Replicas(node)
    replicas.install(view(1, "a", "b"), 0.0)
    return replicas


def a_follower() -> Replicas:
    """Return a follower whose empty replica is in sync."""
    follower = member(FOLLOWER)
    assert follower.receive(Digests(1, {PARTITION: 0}), LEADER, 0.0) == [Send(LEADER, InSync(1, (PARTITION,)))]
    return follower


def test_a_leader_does_not_fetch_a_newer_replica_with_the_same_digest() -> None:
    assert Settled(PARTITION) in member(LEADER).receive(Offer(1, {PARTITION: (0, 0)}), FOLLOWER, 0.0)


def test_a_write_is_sent_when_the_follower_first_reports_being_in_sync() -> None:
    leader = member(LEADER)
    leader.receive(Offer(1, {PARTITION: (0, 0)}), FOLLOWER, 0.0)
    leader.receive(OfferAck(1), FOLLOWER, 0.0)
    leader.write(ROW)
    assert leader.tick(REPEAT) == [Send(FOLLOWER, Digests(1, {PARTITION: ROW.digest}))]
    leader.receive(InSync(1, (PARTITION,)), FOLLOWER, REPEAT)
    assert leader.flush() == [Send(FOLLOWER, Put(1, 1, (ROW,)))]
    leader.receive(InSync(1, (PARTITION,)), FOLLOWER, REPEAT)
    assert leader.flush() == []


def test_a_repeated_put_is_acknowledged_but_does_not_revive_a_forgotten_row() -> None:
    follower, put = a_follower(), Put(1, 1, (replace(ROW, ended="stopped"),))
    versions = ((ROW.id, ROW.version),)
    for _ in range(2):
        assert follower.receive(put, LEADER, 0.0) == [Send(LEADER, PutAck(1, versions))]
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
    assert leader.replicas.is_settled(PARTITION)


def test_digests_from_a_member_that_does_not_lead_the_partition_are_ignored() -> None:
    leader = member(LEADER)
    assert leader.receive(Digests(1, {PARTITION: 0}), FOLLOWER, 0.0) == []
    assert PARTITION not in leader.partitions

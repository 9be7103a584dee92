"""The registry handles the rows of a large tree in bounded steps."""

from __future__ import annotations

import hashlib
from dataclasses import replace

from ringcast import TEMPORARY
from ringcast.runtime.registry.decisions import Located, ReplyEffect
from ringcast.runtime.registry.leading.sweeps import UNITS_PER_FLUSH
from ringcast.runtime.registry.messages import BATCH, Digests, InSync, Offer, Put, Rows, Safe, from_wire, to_wire
from ringcast.runtime.registry.replicas import Replicas
from ringcast.runtime.registry.replication.effects import SendToMember
from ringcast.runtime.registry.rows import Notes, RegistryRow
from tests.unit.runtime.registry_model import World, a_row, view

ROOT = a_row("/tree")


def children(count: int) -> tuple[RegistryRow, ...]:
    return tuple(a_row(f"/tree/{number}") for number in range(count))


def a_tree(rows: tuple[RegistryRow, ...]) -> World:
    world = World(("a", "b", "c"))
    world.claim(ROOT)
    for row in rows:
        world.ask(row.id, "claim", row)
    world.run_until_quiet(20)
    return world


def test_a_table_keeps_every_field_of_its_rows() -> None:
    row = a_row("/tree/x")
    rows = (
        *children(3),
        ROOT,
        replace(row, id=("t:B", "/tree/y"), spec=b"other", claim="d", version=(3, 4)),
        replace(row, restart=TEMPORARY),
        replace(row, is_named=False),
        replace(row, is_local=True),
        replace(row, host=("a", 1)),
        replace(row, ended="lost"),
        replace(row, notes=Notes(("removed",))),
    )
    for message in (Put(1, 2, rows), Rows(1, 2, 3, rows, 4, 5), Rows(1, 2, 3, ())):
        assert from_wire(to_wire(message, as_table=True)) == message


def test_digests_equal_those_of_release_0_1() -> None:
    row = replace(a_row('/it\'s "é"\n'), version=(2, 30))
    released = hashlib.blake2b(repr((row.id, row.version)).encode(), digest_size=8)
    assert row.digest == int.from_bytes(released.digest(), "big")


def test_a_replica_is_replaced_only_when_all_parts_have_arrived() -> None:
    leader, follower = World(("a", "b")).members["a"].replicas.holders(ROOT.partition)
    replicas, rows = Replicas(follower), children(2 * BATCH + 1)
    replicas.install(view(1, "a", "b"), 0.0)
    replicas.receive(Digests(1, {ROOT.partition: 1}), leader, 0.0)
    first, second, last = Rows(1, 1, ROOT.partition, rows).parts(BATCH)
    for part in (second, first, last, replace(second, seq=2), last, second, second):
        assert replicas.receive(part, leader, 0.0) == []
        assert replicas.row(rows[0].id) is None
    assert replicas.receive(last, leader, 0.0) == [SendToMember(leader, InSync(1, (ROOT.partition,)))]
    assert replicas.receive(first, leader, 0.0) == [], "a late duplicate changes nothing"
    replicas.receive(Safe(1, (ROOT.partition,)), leader, 0.0)  # a holder keeps its replica
    old = replicas.partitions[ROOT.partition]
    assert tuple(old.rows.values()) == rows

    replicas.install(view(2, "a", "b"), 0.0)
    replicas.receive(Rows(2, 1, ROOT.partition, ()), leader, 0.0)
    replicas.flush()
    assert len(old.rows) == BATCH + 1, "it is freed one batch at a time"
    while replicas.has_work:
        replicas.flush()
    assert not old.rows


def test_a_write_is_withheld_until_the_follower_is_in_sync() -> None:
    leader, follower = World(("a", "b")).members["a"].replicas.holders(ROOT.partition)
    replicas = Replicas(leader)
    replicas.install(view(1, "a", "b"), 0.0)
    replicas.receive(Offer(1, {}, ()), follower, 0.0)
    replicas.lead(ROOT.partition)
    replicas.write(ROOT)
    assert not any(
        isinstance(effect, SendToMember) and isinstance(effect.message, Put) for effect in replicas.tick(9.0)
    )
    for _ in range(2):
        replicas.receive(InSync(1, (ROOT.partition,)), follower, 9.0)
    assert replicas.flush() == [SendToMember(follower, Put(1, 1, (ROOT,)))]


def test_lost_rows_are_placed_in_slices_while_requests_wait() -> None:
    rows = children(6 * UNITS_PER_FLUSH)
    world = a_tree(rows)
    leader = world.leader(ROOT.id)
    lost = next(node for node in world.ids if node not in (leader, world.host_of(ROOT.id)))
    core, row_ids = world.members[leader], list(world.running[lost])
    world.install(view(2, *(node for node in world.ids if node != lost)))
    assert 0 < core.restarts <= UNITS_PER_FLUSH < len(row_ids)
    assert not any(isinstance(effect, ReplyEffect) for effect in core.where(-1, row_ids[-1], world.now))
    world.run_until_quiet(20)
    assert world.answers[-1] == Located((world.host_of(row_ids[-1]) or "", 1))
    assert all(world.host_of(row.id) for row in rows)


def test_a_view_that_interrupts_a_new_leader_loses_no_row() -> None:
    rows = children(4 * UNITS_PER_FLUSH)
    world = a_tree(rows)
    rest = [node for node in world.ids if node != world.leader(ROOT.id)]
    world.install(view(2, *rest))
    world.deliver()
    assert world.members[world.leader(ROOT.id)].has_work
    world.install(view(3, *rest))
    world.run_until_quiet(30)
    assert all(world.host_of(row.id) and world.holders_of(row.id) == rest for row in rows)

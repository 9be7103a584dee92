"""A partition without replicas is rebuilt from its running actors, and no unnamed child outlives its lost parent."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

import pytest

from ringcast.actors.supervision import PERMANENT, TEMPORARY, Restart
from ringcast.runtime.registry.claim_ids import ParentActivation, new_claim_id, parent_activation_of
from ringcast.runtime.registry.decisions import Gone, SpawnReply
from ringcast.runtime.registry.messages import Message, Offer, RunningRows, from_wire, to_wire
from ringcast.runtime.registry.rows import RegistryRow
from ringcast.runtime.registry.running import RunningActors
from tests.unit.runtime.registry_model import World, a_row, view

NODES = tuple("abcdef")


@dataclass
class Running:
    row: RegistryRow | None


def start(world: World, row: RegistryRow, node: str) -> RegistryRow:
    """Start an actor on a node, and add it to that node's index."""
    reply = world.claim(replace(row, host=(node, 1)))
    assert isinstance(reply, SpawnReply)
    world.members[node].replicas.running.add(Running(reply.row))
    return reply.row


def split_nodes(world: World, row: RegistryRow) -> tuple[list[str], list[str]]:
    """Return the holders of a row, and the other nodes, the next leader first."""
    holders = list(world.members["a"].replicas.holders(row.partition))
    others = [node for node in NODES if node not in holders]
    next_leader = World(tuple(others)).leader(row.id)
    return holders, sorted(others, key=lambda node: node != next_leader)


def lose_without_waiting(world: World, nodes: list[str]) -> None:
    world.install(view(world.view.number + 1, *(node for node in world.members if node not in nodes)))


@pytest.mark.parametrize("host_index", [0, 1])
@pytest.mark.parametrize("seed", range(4))
def test_a_spawn_that_comes_first_finds_the_survivor(seed: int, host_index: int) -> None:
    world, row = World(NODES, random.Random(seed)), a_row("/feed")
    holders, others = split_nodes(world, row)
    survivor = start(world, row, others[host_index])
    world.loss = 0.3
    lose_without_waiting(world, holders)
    assert world.claim(replace(row, claim="again")) == SpawnReply(survivor, is_new=False)
    assert world.begun == [(others[host_index], row.id)]


def rebuilding_leader() -> tuple[World, RegistryRow, str, str]:
    """Return a world, a lost row, its new leader, and its host, for whose rows the leader waits."""
    world, row = World(NODES), a_row("/feed")
    holders, (leader, host, third) = split_nodes(world, row)
    row = start(world, row, host)
    lose_without_waiting(world, holders)
    world.deliver()
    assert world.members[leader].replicas.awaited(row.id) == (host,)
    assert third != host
    return world, row, leader, host


def test_a_rebuild_takes_rows_in_parts_and_waits_if_one_is_missing() -> None:
    world, row, leader, host = rebuilding_leader()
    replicas = world.members[leader].replicas
    rows = (row, a_row("/feed/one"), a_row("/feed/two"))
    first, second, third = RunningRows(world.view.number, 1, row.partition, rows).parts(1)
    for part in (first, third):
        replicas.receive(part, host, 0.0)
    assert not replicas.is_acquired(row.partition)
    for part in (second, third, third):
        replicas.receive(part, host, 0.0)
    assert replicas.is_acquired(row.partition)
    assert [replicas.row(one.id) for one in rows] == list(rows)


def test_a_rebuild_does_not_wait_for_a_member_that_is_excluded() -> None:
    world, row, leader, host = rebuilding_leader()
    world.members[leader].exclude(host, 0.0)
    assert world.members[leader].replicas.is_acquired(row.partition)


def test_an_offer_lists_the_partitions_with_running_actors() -> None:
    offer: Message = Offer(3, {7: (2, 9)}, (8,))
    assert from_wire(to_wire(offer)) == offer


def test_the_index_keeps_a_newer_actor_of_the_same_name() -> None:
    index, row = RunningActors(), a_row("/feed")
    old, new, sibling, rowless = Running(row), Running(row), Running(a_row("/feed/one")), Running(None)
    for actor in (old, new, sibling, rowless):
        index.add(actor)
    for actor in (old, sibling, rowless):
        index.remove(actor)
    assert (index.partitions(), index.rows(row.partition)) == ([row.partition], (row,))
    index.remove(new)
    assert index.partitions() == []


@pytest.mark.parametrize("ends", [True, False])
def test_a_claim_id_tells_where_the_parent_of_an_unnamed_child_ran(ends: bool) -> None:
    claim = new_claim_id(("a node", 0xABC), 31, ends_with_parent=ends)
    child = a_row("/shop/1", is_named=False, claim=claim)
    assert parent_activation_of(child) == ParentActivation(("a node", 0xABC), ends)
    assert parent_activation_of(replace(child, is_named=True)) is None
    assert parent_activation_of(replace(child, claim="unknown")) is None
    assert parent_activation_of(replace(child, claim=new_claim_id(("a node", 0xABC), 31))) is None


def shop_with_child(restart: Restart, ends: bool) -> tuple[World, RegistryRow, str, str]:
    """Return a world, the row of an unnamed child, its parent's node and its own. Neither node holds their rows."""
    world, shop = World(NODES), a_row("/shop", restart)
    _, (parent_node, child_node, _) = split_nodes(world, shop)
    start(world, shop, parent_node)
    claim = new_claim_id((parent_node, 1), 0, ends_with_parent=ends)
    return world, start(world, a_row("/shop/1", is_named=False, claim=claim), child_node), parent_node, child_node


@pytest.mark.parametrize(("restart", "ends"), [(PERMANENT, True), (TEMPORARY, False)])
def test_a_child_that_is_lost_just_after_its_parent_returns_only_if_that_was_temporary(
    restart: Restart, ends: bool
) -> None:
    world, child, parent_node, child_node = shop_with_child(restart, ends)
    world.lose(parent_node)  # the child's node is dead already, and does not carry out an order to stop
    world.lose(child_node)
    assert (world.where(child.id) == Gone(None)) == (restart is PERMANENT)


def test_a_child_that_starts_elsewhere_while_its_parent_is_lost_is_stopped_after_its_start() -> None:
    world, child, parent_node, child_node = shop_with_child(PERMANENT, True)
    world.rng.choice = lambda nodes: world.leader(child.id)  # type: ignore[method-assign, assignment, return-value]
    lose_without_waiting(world, [child_node])
    lose_without_waiting(world, [parent_node])
    world.stopped.clear()
    world.run_until_quiet()
    assert world.host_of(child.id) is not None
    assert world.stopped == [child.id]

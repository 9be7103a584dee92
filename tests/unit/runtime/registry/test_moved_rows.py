"""A leader moves rows between nodes that stay in the cluster."""

from __future__ import annotations

from dataclasses import replace

from ringcast.runtime.registry.decisions import Located, Moved, ReplyEffect
from ringcast.runtime.registry.move_marks import MoveMark
from tests.unit.runtime.registry_model import World, a_row

A, B = ("a", 1), ("b", 1)
ROW = replace(a_row("/camera"), host=A)
OUTWARD = MoveMark(1, B, A)


def stopped_on_a() -> World:
    world = World(("a", "b", "c"))
    world.claim(ROW)
    del world.running["a"][ROW.id]
    return world


def move(world: World, host: tuple[str, int], mark: MoveMark) -> object:
    token = world.ask(ROW.id, "moved", ROW.id, host, mark)
    world.run_until_quiet()
    return world.answers[token]


def test_a_repeated_request_does_not_move_an_actor_that_has_returned() -> None:
    world = stopped_on_a()
    assert move(world, A, OUTWARD) == Located(B)
    del world.running["b"][ROW.id]
    assert move(world, B, MoveMark(2, A, None)) == Located(A)
    assert move(world, A, OUTWARD) == Located(A)
    assert [node for node, _ in world.begun] == ["a", "b", "a"]


def test_an_actor_whose_target_is_gone_starts_where_it_was() -> None:
    assert move(stopped_on_a(), A, MoveMark(1, ("gone", 1), A)) == Located(A)


def test_an_actor_that_its_target_refuses_returns() -> None:
    world = stopped_on_a()
    leader = world.members[world.leader(ROW.id)]
    world.refused.add(ROW.id)
    token = world.ask(ROW.id, "moved", ROW.id, A, OUTWARD)
    while (row := leader.replicas.row(ROW.id)) is not None and row.host == B and not leader.waiting():
        world.deliver()
    assert not leader.waiting(), "it does not wait for a new placement"
    world.refused.clear()
    world.run_until_quiet()
    assert world.answers[token] == Located(A)


def test_only_the_leader_moves_a_row() -> None:
    world = stopped_on_a()
    follower = next(core for node, core in world.members.items() if node != world.leader(ROW.id))
    assert follower.moved(7, ROW.id, A, OUTWARD, 0.0) == [ReplyEffect(7, Moved())]

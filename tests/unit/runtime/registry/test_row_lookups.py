"""What a leader answers when it is asked for an actor by name, or for a parent's child. In the model cluster."""

from __future__ import annotations

from ringcast.actors.spawned import ParentPath
from ringcast.runtime.registry.decisions import Ancestor, BetweenHosts, Gone, Located, NoSuchChild, Reply
from ringcast.runtime.registry.rows import RegistryRow
from tests.unit.runtime.registry_model import World, a_row

TOP = a_row("/top")
TEAM = a_row("/top/team")
WORKER = a_row("/top/team/worker")
ON_A = Located(("a", 1))


def world_with(*rows: RegistryRow, without_host: RegistryRow | None = None) -> World:
    """Return a cluster of the one node "a", which runs these actors."""
    world = World(("a",))
    for row in rows:
        world.claim(row)
    if without_host is not None:
        world.homeless.add(without_host.id)
        world.claim(without_host)
    return world


def look_up(world: World, row: RegistryRow, parent: ParentPath | None = None) -> Reply:
    """Return the immediate reply to a lookup of a child of `parent`, or else of the root."""
    leader = world.members["a"]
    world.token += 1
    if parent is None:
        world.do("a", leader.look_up_named(world.token, row.id))
    else:
        world.do("a", leader.look_up_child(world.token, row.id, parent))
    return world.answers[world.token]


def test_a_name_finds_only_a_named_actor_of_the_root() -> None:
    unnamed = a_row("/random", is_named=False)
    world = world_with(TOP, TEAM, unnamed)
    assert look_up(world, TOP) == ON_A
    for row in (TEAM, unnamed, a_row("/missing")):
        assert look_up(world, row) == Gone(None)


def test_a_lookup_does_not_wait_for_a_host() -> None:
    assert look_up(world_with(without_host=TOP), TOP) == BetweenHosts()
    assert look_up(world_with(TOP, without_host=TEAM), TEAM, ParentPath("/top")) == BetweenHosts()


def test_a_child_is_found_only_by_its_name_under_its_own_parent() -> None:
    unnamed = a_row("/top/random", is_named=False)
    world = world_with(TOP, TEAM, unnamed)
    assert look_up(world, TEAM, ParentPath("/top")) == ON_A
    assert look_up(world, TEAM, ParentPath("/top", TOP.type_name)) == ON_A
    assert isinstance(look_up(world, TEAM, ParentPath("/top", "t:Other")), NoSuchChild)
    assert isinstance(look_up(world, unnamed, ParentPath("/top")), NoSuchChild)


def test_the_reply_for_a_missing_child_names_the_nearest_ancestor() -> None:
    reply = look_up(world_with(TOP), WORKER, ParentPath("/top/team"))
    assert reply == NoSuchChild((Ancestor(TOP.type_name, "/top", "a"),))


def test_an_ancestor_that_no_node_fits_is_not_named() -> None:
    reply = look_up(world_with(TOP, without_host=TEAM), WORKER, ParentPath("/top/team"))
    assert reply == NoSuchChild(())

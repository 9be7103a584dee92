"""The stop of an inner supervisor without a host is answered when its whole tree has ended. In the model cluster."""

from __future__ import annotations

from ringcast.runtime.registry.decisions import Gone, Moved
from tests.unit.runtime.registry_model import World, a_row, view

TEAM = a_row("/top/team")
WORKER = a_row("/top/team/worker")
STOPPED = Gone("stopped")


def team_without_host() -> World:
    """Return a cluster in which the team waits for a host, and its worker runs on "w" and is slow to stop."""
    world = World(("w",))
    world.claim(a_row("/top"))
    world.claim(WORKER)
    world.install(view(2, "w", "a", "b", "c", "d"))
    world.homeless.add(TEAM.id)
    world.claim(TEAM)
    world.slow_to_stop.add(WORKER.id)
    return world


def stop_team(world: World) -> int:
    """Ask for the team's stop, check that it waits, and return its token."""
    token = world.ask(TEAM.id, "where", TEAM.id, or_end=True)
    world.run_until_quiet()
    assert token not in world.answers
    return token


def test_every_stop_waits_for_the_children_and_a_lookup_does_not() -> None:
    world = team_without_host()
    earlier_lookup = world.ask(TEAM.id, "where", TEAM.id)
    stops = [stop_team(world), stop_team(world)]
    assert world.stopped == [WORKER.id]
    assert world.answers[earlier_lookup] == STOPPED
    assert world.where(TEAM.id) == STOPPED
    assert world.claim(TEAM) == Moved(), "the name is not free yet"

    world.end(WORKER.id)
    assert [world.answers[token] for token in stops] == [STOPPED, STOPPED]
    assert world.holders_of(TEAM.id) == []


def test_the_next_leader_waits_for_the_children_too() -> None:
    world = team_without_host()
    stop_team(world)
    leader = world.leader(TEAM.id)
    assert leader != "w"
    world.stopped.clear()
    world.lose(leader)
    token = stop_team(world)
    assert WORKER.id in world.stopped, "the order is repeated"

    world.end(WORKER.id)
    assert world.answers[token] == STOPPED


def test_a_child_that_is_lost_during_its_stop_does_not_start_again() -> None:
    world = team_without_host()
    stop_team(world)
    world.lose("w")
    assert world.host_of(WORKER.id) is None
    assert world.holders_of(WORKER.id) == []
    assert world.holders_of(TEAM.id) == []


def test_a_child_that_is_handed_over_during_its_stop_does_not_start_again() -> None:
    world = team_without_host()
    token = stop_team(world)
    del world.running["w"][WORKER.id]
    world.ask(WORKER.id, "released", WORKER.id, ("w", 1))
    world.run_until_quiet()
    assert world.host_of(WORKER.id) is None
    assert world.answers[token] == STOPPED


def test_a_child_that_was_handed_over_before_the_stop_ends_at_once() -> None:
    world = team_without_host()
    del world.running["w"][WORKER.id]
    world.ask(WORKER.id, "released", WORKER.id, ("w", 1))
    assert world.where(TEAM.id, or_end=True) == STOPPED
    assert world.holders_of(WORKER.id) == []


def test_a_child_that_starts_during_the_stop_is_stopped_too() -> None:
    world = team_without_host()
    token = stop_team(world)
    late = a_row("/top/team/late")
    world.claim(late)
    assert world.host_of(late.id) is None

    world.end(WORKER.id)
    assert world.answers[token] == STOPPED


def test_a_late_child_that_no_node_fits_does_not_hold_up_the_stop() -> None:
    world = team_without_host()
    token = stop_team(world)
    late = a_row("/top/team/late")
    world.homeless.add(late.id)
    world.claim(late)

    world.end(WORKER.id)
    assert world.answers.get(token) == STOPPED
    assert world.holders_of(late.id) == []


def test_a_child_whose_start_is_refused_during_the_stop_does_not_hold_it_up() -> None:
    world = team_without_host()
    refused = a_row("/top/team/refused")
    world.refused.add(refused.id)
    spawn = world.ask(refused.id, "claim", refused)
    world.members[world.leader(refused.id)].give_up(spawn, refused.id)  # a spawn that waits would fail, and end it
    token = stop_team(world)

    world.end(WORKER.id)
    assert world.answers.get(token) == STOPPED
    assert world.holders_of(refused.id) == []

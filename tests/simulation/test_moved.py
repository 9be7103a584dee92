"""Clusters that come back with other addresses: ``make simulate STORY=moved SEEDS=1000``."""

from __future__ import annotations

import pytest

from tests.simulation.moved_stories import run_story
from tests.simulation.schedules import recover, settled


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(24), 479307019])
def test_members_that_restart_with_other_addresses_are_found(seed: int) -> None:
    try:
        run_story(seed)
    except AssertionError as error:
        error.add_note(f"replay it with: make simulate SEED={seed} SEEDS=1 STORY=moved")
        raise


@pytest.mark.parametrize("size", [1, 2, 3, 5, 7])
@pytest.mark.parametrize("is_swapped", [False, True])
def test_all_come_back_at_once_with_other_addresses_and_are_the_same_cluster(size: int, is_swapped: bool) -> None:
    world = settled(size, 1, has_disk=True)
    process = world.machines["0"].process
    assert process is not None
    generation = process.core.generation
    names = sorted(world.machines)
    for name in names:
        world.kill(name)
    hosts = [world.machines[name].host for name in names]
    moved = [*hosts[1:], hosts[0]] if is_swapped else [f"new-{name}" for name in names]
    world.readdress(dict(zip(names, moved, strict=True)))
    for name in names:
        world.start(name)
    recover(world)
    assert {machine.process.core.generation for machine in world.up() if machine.process is not None} == {generation}


def test_a_moved_majority_continues_without_the_missing_members() -> None:
    world = settled(5, 1, has_disk=True)
    for name in "01234":
        world.kill(name)
    world.readdress({name: f"new-{name}" for name in "01234"})
    for name in "034":
        world.start(name)
    recover(world)
    assert world.dissolved == 0


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_members_whose_disks_are_full_continue_and_a_newcomer_joins_when_there_is_room(size: int) -> None:
    world = settled(size, 1, has_disk=True)
    names = sorted(world.machines)
    for name in names:
        world.machines[name].is_full = True
    world.add("new", has_disk=True)
    world.start("new")
    for _ in range(50):
        world.run(0.1)
        for name in names:
            process = world.machines[name].process
            assert process is not None
            assert process.core.is_serving(world.local(world.machines[name]))
            assert process.core.fences == 0
    process = world.machines["new"].process
    assert process is not None
    assert process.view is None
    recover(world)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("size", "back"), [(3, "01"), (3, "12"), (5, "024")])
def test_a_moved_majority_is_not_traded_for_members_whose_machines_are_silent(size: int, back: str, seed: int) -> None:
    world = settled(size, seed, has_disk=True)
    for name in sorted(world.machines):
        world.silence(name)
    world.readdress({name: f"new-{name}" for name in back})
    for name in back:
        world.reboot(name)
        world.start(name)
    recover(world)
    assert world.dissolved == 0

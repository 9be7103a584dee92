"""Voters that are spread over machines and zones, under faults: ``SEEDS=1000``."""

from __future__ import annotations

import os
import random
from collections.abc import Iterable
from dataclasses import replace

import pytest

from ringcast import Actor, Seeds
from ringcast.discovery.agreement.quorum import voters_of
from ringcast.discovery.features import CALLER, HOST, MACHINE, ROLE
from ringcast.discovery.messages.effects import Record
from ringcast.testing import cluster, run
from tests.simulation.checkers import Checker
from tests.simulation.core_stories import RECOVERY_SECONDS, Story, recover
from tests.simulation.world import World

SEEDS = range(int(os.environ.get("SEEDS", "12")))


class Rack(World):
    """A world whose nodes are workers. The first letter of a worker's name is its machine."""

    def __init__(self, seed: int, callers: float = 0.0) -> None:
        super().__init__(seed)
        self.callers = callers

    def features_of(self, name: str) -> dict[str, str]:
        return {ROLE: CALLER if self.rng.random() < self.callers else HOST, MACHINE: name[0]}

    def fill(self, workers: Iterable[int], disks: float = 0.0) -> None:
        """Start the machines one after the other, so that the first one has the most senior members."""
        for letter, count in zip("abcdefg", workers, strict=False):
            for number in range(count):
                drift = self.rng.uniform(-0.005, 0.005)
                self.start(self.add(f"{letter}{number}", has_disk=self.rng.random() < disks, drift=drift).name)
            self.run_until_quiet()

    def run_until_quiet(self) -> None:
        self.run(RECOVERY_SECONDS, lambda: not self.trouble())
        assert not self.trouble()

    def generations(self) -> set[str | None]:
        return {machine.process.core.generation for machine in self.up() if machine.process is not None}


@pytest.mark.parametrize(
    ("workers", "lost"),
    [((4, 1, 1), "a"), ((4, 1, 1), "c"), ((4, 4, 4), "a"), ((3, 2, 1, 1), "a"), ((3, 3, 1, 1, 1), "ab"), ((4, 4), "b")],
)
def test_the_generation_goes_on_when_a_minority_of_the_machines_falls_silent(
    workers: tuple[int, ...], lost: str
) -> None:
    world = Rack(0)
    world.fill(workers)
    before = world.generations()
    for name in world.machines:
        if name[0] in lost:
            world.silence(name)
    world.run_until_quiet()
    assert world.generations() == before


@pytest.mark.parametrize("dropped", [{MACHINE}, {MACHINE, ROLE}])
def test_a_view_from_an_old_data_dir_needs_its_own_majority_and_then_the_voters_spread(dropped: set[str]) -> None:
    world = Rack(0)
    world.fill((4, 1, 1), disks=1.0)
    before = world.generations()
    for name in world.machines:
        world.kill(name)
    world.run(1.0)
    for machine in world.machines.values():
        assert machine.disk is not None
        assert machine.disk.view is not None
        members = tuple(
            replace(member, features={name: member.features[name] for name in {MACHINE, ROLE} - dropped})
            for member in machine.disk.view.members
        )
        machine.disk = Record(machine.disk.incarnation, replace(machine.disk.view, members=members))
    world.checker = Checker()

    # These would be all the voters if they were spread, but are only half of the six that voted then.
    first = [world.start(name) for name in ("a0", "b0", "c0")]
    world.run(RECOVERY_SECONDS)
    assert [process.view for process in first] == [None] * 3
    for name in ("a1", "a2", "a3"):
        world.start(name)
    world.run_until_quiet()
    assert world.generations() == before
    assert first[0].view is not None
    assert len(voters_of(first[0].view)) == 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_any_layout_is_safe_under_faults_and_recovers(seed: int) -> None:
    rng = random.Random(seed)
    world = Rack(seed, callers=rng.choice((0.0, 0.3)))
    world.fill([rng.choice((1, 1, 2, 4)) for _ in range(rng.randint(2, 4))], disks=rng.choice((0.0, 0.5, 1.0)))
    faults: list[str] = []
    story = Story(world, rng, faults)
    for _ in range(rng.randrange(10)):
        letter = rng.choice("abc")
        workers = [name for name in world.machines if name[0] == letter]
        match rng.randrange(8):
            case 0:
                world.cut(workers)
            case 1:
                for name in workers:
                    world.silence(name)
            case 2:
                for name in workers:
                    story.restart(name)
            case _:
                story.inject()
        world.run(rng.choice((rng.uniform(0, 0.2), rng.uniform(0, 1.5), rng.uniform(0, 5.0))))
    story.end()
    recover(world, faults)


class Tally(Actor):
    def __init__(self) -> None:
        self.count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


def test_nodes_serve_after_the_loss_of_the_zone_that_has_most_of_them() -> None:
    async def main() -> None:
        async with cluster(0) as c:
            for name in ("a0", "a1", "a2", "b0", "c0"):
                await c.sim.start(name, labels={"zone": name[0]})
            await c.sim.until(lambda: c.sim.agree(5) and not c.sim.serves(), 30, "one cluster")
            for name in ("a0", "a1", "a2"):
                c.sim.power_off(name)
            await c.sim.until(lambda: c.sim.agree(2) and not c.sim.serves(), 30, "a view of the other zones")
            assert await c.sim.ask("b0", lambda node: node.ref(Tally, "one").add()) == 1

    run(main, 0)


def test_older_and_more_nodes_that_host_nothing_yield_to_one_host() -> None:
    async def main() -> None:
        async with cluster(0) as c:
            sim = c.sim
            seeds = [Seeds([f"{sim.machine(name).ip}:7400" for name in ("web-0", "host")])]
            for number in range(2):
                await sim.start(f"web-{number}", hosts=[], discovery=seeds)
            await sim.start("host", discovery=[])
            assert await sim.ask("host", lambda node: node.ref(Tally, "one").add()) == 1
            await sim.until(lambda: sim.agree(3) and not sim.serves(), 90, "one cluster")
            assert await sim.ask("web-1", lambda node: node.ref(Tally, "one").add()) == 2

    run(main, 0)

"""Voters that are spread over machines and zones, under faults and beside older releases: ``SEEDS=1000``."""

from __future__ import annotations

import os
import random
from collections.abc import Iterable

import pytest

from ringcast import Actor, Seeds
from ringcast.discovery.agreement.quorum import voters_of
from ringcast.discovery.features import CALLER, HOST, MACHINE, ROLE
from ringcast.discovery.messages.effects import Effect, Record
from ringcast.testing import cluster, run
from tests.simulation.checkers import Violation
from tests.simulation.core_stories import RECOVERY_SECONDS, Story, recover
from tests.simulation.world import Machine, Process, World

SEEDS = range(int(os.environ.get("SEEDS", "12")))


class Rack(World):
    """A world whose nodes are workers. The first letter of a worker's name is its machine.

    A worker may start as an older release, which finds on its disk what `Archive` leaves for it.
    """

    def __init__(self, seed: int, older: float = 0.0, callers: float = 0.0) -> None:
        super().__init__(seed)
        self.older, self.callers = older, callers
        self.hides_votes = True
        self._is_older: dict[str, bool] = {}

    def features_of(self, name: str) -> dict[str, str]:
        role = {ROLE: CALLER if self.rng.random() < self.callers else HOST}
        return self.rng.choice(({}, role)) if self._is_older[name] else {**role, MACHINE: name[0]}

    def start(self, name: str, founding: None = None) -> Process:  # type: ignore[override]
        machine, was_older = self.machines[name], self._is_older.get(name, True)
        self._is_older[name] = self.rng.random() < self.older
        if self._is_older[name] and not was_older and machine.disk is not None and self.hides_votes:
            machine.disk = Record(machine.disk.incarnation)
        return super().start(name)

    def perform(self, machine: Machine, process: Process, effects: Iterable[Effect]) -> None:
        state = process.core.generation_state
        if self._is_older[machine.name] and state is not None:
            view = state.view
            if all(MACHINE in member.features for member in view.members):
                raise Violation(f"{machine.name} runs an older release, and would derive other voters from {view}")
        super().perform(machine, process, effects)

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


def test_voters_spread_once_the_last_older_member_is_replaced() -> None:
    world = Rack(0, older=1.0)
    world.fill((4, 1, 1))
    world.older, counts = 0.0, list[int]()
    for name, machine in world.machines.items():
        world.kill(name)
        process = world.start(machine.name)
        world.run_until_quiet()
        assert process.view is not None
        counts.append(len(voters_of(process.view)))
    assert counts == [6, 6, 6, 6, 6, 3]


def test_a_rollback_that_could_read_the_votes_is_caught() -> None:
    world = Rack(0)
    world.fill((4, 1, 1), disks=1.0)
    world.older, world.hides_votes = 1.0, False
    world.kill("a1")
    with pytest.raises(Violation, match="older release"):
        world.start("a1")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_any_layout_is_safe_under_faults_and_rollbacks_and_recovers(seed: int) -> None:
    rng = random.Random(seed)
    world = Rack(seed, callers=rng.choice((0.0, 0.3)))
    world.fill([rng.choice((1, 1, 2, 4)) for _ in range(rng.randint(2, 4))], disks=rng.choice((0.0, 0.5, 1.0)))
    world.older = rng.choice((0.0, 0.5))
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

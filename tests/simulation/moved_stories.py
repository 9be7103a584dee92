"""Scenarios in which members restart with other addresses, as after a redeployment.

All members stop, together or in turn, and return at a new address, their own, or another member's. The usual faults
continue, and each further restart changes the node's address.
"""

from __future__ import annotations

import itertools
import random

from tests.simulation.core_stories import RECOVERY_SECONDS, Outcome, Story, Stuck, recover
from tests.simulation.world import World


class Moving(Story):
    """The faults of any story, among machines whose addresses change."""

    def __init__(self, world: World, rng: random.Random, faults: list[str]) -> None:
        """See `Story`."""
        super().__init__(world, rng, faults)
        self._fresh = itertools.count(1)

    def inject(self) -> None:
        """Fill a disk until the next heal, or inject any other fault."""
        if self._rng.random() < 0.15:
            name = self._rng.choice(sorted(self._world.machines))
            self._faults.append(f"{self._world.now - 100:.3f} full {name}")
            self._world.machines[name].is_full = True
        else:
            super().inject()

    def restart(self, name: str) -> None:
        """Restart a node, half of the time with a new address."""
        self._world.kill(name)
        self._world.machines[name].is_full = False  # or it would refuse to start
        if self._rng.random() < 0.5:
            self.move([name])
        super().restart(name)

    def move(self, names: list[str]) -> None:
        """Give these machines, on which nothing runs, other addresses."""
        rng, world = self._rng, self._world
        share = rng.choice((0.5, 0.9, 1.0))  # these get unused addresses; the others swap the old ones
        hosts = [world.machines[name].host for name in names]
        rng.shuffle(hosts)
        moved = [f"new-{next(self._fresh)}" if rng.random() < share else host for host in hosts]
        world.readdress(dict(zip(names, moved, strict=True)))

    def stop(self, names: list[str]) -> None:
        """Stop these nodes, each in a random way."""
        for name in names:
            self._rng.choice((self._world.kill, self._world.silence))(name)
            self._world.reboot(name)


def lineage_of(world: World) -> str | None:
    """Return the generation of a world that has one."""
    process = world.up()[0].process
    return process.core.generation if process is not None else None


def run_story(seed: int) -> Outcome:
    """Run one seed's scenario, and raise if an invariant is violated."""
    rng = random.Random(seed)
    size = rng.choice((1, 2, 2, 3, 3, 3, 4, 5, 5, 6, 7))
    world = World(rng.getrandbits(64))
    has_records = rng.random() < 0.75
    faults = [f"{size} machines, {'all' if has_records else 'some'} with records"]
    for i in range(size):
        world.add(str(i), has_disk=has_records or rng.random() < 0.6, drift=rng.uniform(-0.005, 0.005))
    names = sorted(world.machines)
    story = Moving(world, rng, faults)
    for name in names:
        world.start(name)
    if world.run(RECOVERY_SECONDS, lambda: not world.trouble()) >= RECOVERY_SECONDS:
        raise Stuck("the cluster did not form: " + "; ".join(world.trouble()))
    born = lineage_of(world)
    for _ in range(rng.choice((1, 1, 2))):
        is_rolling = rng.random() < 0.3
        # A node that is killed right after its first view may not have saved that view.
        are_on_disk = all(machine.disk is not None and machine.disk.view is not None for machine in world.up())
        faults.append(f"{world.now - 100:.3f} {'one after the other' if is_rolling else 'all at once'}")
        if not is_rolling:
            story.stop(names)
            story.move(names)
            world.run(rng.uniform(0, 3.0))
        if rng.random() < 0.5:
            story.weather()
        for name in rng.sample(names, len(names)):
            if is_rolling:
                story.stop([name])
                story.move([name])
            if world.machines[name].process is None:
                world.start(name)
            world.run(rng.choice((0.0, rng.uniform(0, 1.0), rng.uniform(0, 4.0))))
        is_calm = rng.random() < 0.4
        for _ in range(0 if is_calm else rng.randrange(1, 6)):
            story.inject()
            world.run(rng.choice((rng.uniform(0, 0.2), rng.uniform(0, 1.5), rng.uniform(0, 5.0))))
        story.end()
        recover(world, faults)
        before, born = born, lineage_of(world)
        if is_calm and has_records and are_on_disk:
            assert born == before, "a new lineage was founded although all nodes had their records"
            assert not world.dissolved, "an operator was needed though all had their records"
        names = sorted(machine.name for machine in world.up())
    return Outcome(world, faults)

"""Random fault scenarios for the agreement state machines, one for each seed."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from ringcast.discovery.agreement.joining import Founding
from tests.simulation.world import World

RECOVERY_SECONDS = 10.0
"""Seconds after the last heal within which exactly one generation must serve."""

CALM = 0.15


@dataclass(slots=True)
class Outcome:
    """The outcome of a scenario."""

    world: World
    faults: list[str]


class Stuck(AssertionError):
    """The nodes did not recover to one serving generation after the last fault."""


def run_story(seed: int, prepare: Callable[[World], None] | None = None, kind: type[World] = World) -> Outcome:
    """Run one seed's scenario, and raise if an invariant is violated."""
    rng = random.Random(seed)
    size = rng.choice((1, 2, 2, 3, 3, 4, 4, 5, 5, 6, 7))
    trusts = rng.random() < 0.85
    world = kind(rng.getrandbits(64), trusts_refusal=trusts)
    faults: list[str] = [f"{size} machines, refusal {'trusted' if trusts else 'not trusted'}"]
    if prepare is not None:
        prepare(world)
    # Without proofs of death, only nodes with a voter record can restore a lost quorum.
    disks = rng.choice((0.0, 0.5, 1.0)) if trusts else 1.0
    if rng.random() < 0.2:
        world.founding = Founding(expect=size)
    for i in range(size):
        world.add(str(i), has_disk=rng.random() < disks, drift=rng.uniform(-0.005, 0.005))
    story = Story(world, rng, faults)
    if rng.random() < 0.5:
        story.weather()
    for name in list(world.machines):
        world.start(name)
        world.run(rng.choice((0.0, 0.0, rng.uniform(0, 2.0))))
    world.run(rng.uniform(0.5, 4.0))
    for _ in range(rng.randrange(12)):
        story.inject()
        world.run(rng.choice((rng.uniform(0, 0.2), rng.uniform(0, 1.5), rng.uniform(0, 5.0))))
    story.end()
    recover(world, faults)
    return Outcome(world, faults)


def recover(world: World, faults: list[str]) -> None:
    """Check that one stable generation serves in time. Act as the operator where the protocol needs one."""
    _wait_for_recovery(world, faults)
    world.run(1.0)
    if world.hopeless():
        # The nodes only seemed to have recovered: they were about to admit one that a fault had already killed.
        _wait_for_recovery(world, faults)
        world.run(1.0)
    # A node may still be leaving.
    if world.run(2.0, lambda: not world.trouble()) >= 2.0:
        raise Stuck("the recovery did not last: " + "; ".join(world.trouble()))


def _wait_for_recovery(world: World, faults: list[str]) -> None:
    if world.run(RECOVERY_SECONDS, lambda: not world.trouble()) >= RECOVERY_SECONDS:
        # If all nodes with a proof of death have died, the protocol needs an operator.
        for machine in world.hopeless():
            faults.append(f"{world.now - 100:.3f} dissolve {machine.name}")
            world.dissolve(machine)
    if world.run(RECOVERY_SECONDS, lambda: not world.trouble()) >= RECOVERY_SECONDS:
        raise Stuck("; ".join(world.trouble()))


class Story:
    """Injects random faults from which the cluster can recover."""

    def __init__(self, world: World, rng: random.Random, faults: list[str]) -> None:
        self._world = world
        self._rng = rng
        self._faults = faults
        self._joined = 0

    def inject(self) -> None:
        """Inject the next fault."""
        rng, world = self._rng, self._world
        kind = rng.choice(
            (
                *("kill", "kill", "kill two", "silence", "pause", "pause", "restart", "restart", "restart"),
                *("cut", "cut", "one way", "pairs", "pairs", "unblock", "unblock"),
                *("weather", "storm", "calm", "join", "join", "leave"),
            )
        )
        names = sorted(world.machines)
        name = rng.choice(names)
        machine = world.machines[name]
        self._faults.append(f"{world.now - 100:.3f} {kind} {name}")
        match kind:
            case "kill":
                world.kill(name)
            case "kill two":
                world.kill(name)
                world.kill(rng.choice(names))
            case "silence":
                world.silence(name)
            case "pause":
                world.pause(name, rng.choice((rng.uniform(0, 1.0), rng.uniform(0.5, 9.0))))
            case "restart":
                self.restart(name)
            case "cut" | "one way":
                side = [other for other in names if rng.random() < 0.5]
                world.cut(side, is_one_way=kind == "one way")
            case "pairs":
                for one in names:
                    world.blocked |= {(one, other) for other in names if one != other and rng.random() < 0.2}
            case "storm":
                world.loss, world.late = rng.choice((0.5, 0.8)), 0.2
            case "unblock":
                world.blocked.clear()
            case "weather":
                self.weather()
            case "calm":
                world.loss = world.duplicates = world.late = world.mistakes = 0.0
                world.delay = 0.001
            case "join":
                if len(world.up()) < 7 and self._joined < 3:
                    self._joined += 1
                    new = f"j{self._joined}"
                    world.add(new, has_disk=machine.has_disk, drift=rng.uniform(-0.005, 0.005))
                    world.start(new)
            case _:
                if len(world.up()) > 1:
                    world.leave(name)

    def weather(self) -> None:
        """Degrade the network, the disks and SWIM at random."""
        rng, world = self._rng, self._world
        world.loss = rng.choice((0.0, 0.05, 0.2))
        world.duplicates = rng.choice((0.0, 0.1))
        world.late = rng.choice((0.0, 0.02, 0.2))
        world.delay = rng.choice((0.001, 0.001, 0.02, 0.1))
        world.fsync = rng.choice((0.002, 0.05))
        world.mistakes = rng.choice((0.0, 0.0, 0.05))

    def end(self) -> None:
        """Heal all faults, and restart the nodes whose records may be needed."""
        world = self._world
        self._faults.append(f"{world.now - 100:.3f} heal")
        world.heal()
        for name, machine in world.machines.items():
            if machine.process is None and machine.has_disk and not machine.has_left:
                self.restart(name)
        staying = [machine for machine in world.up() if machine.process is not None and not machine.process.is_leaving]
        wanted = max(1, world.founding.expect // 2 + 1)
        for i in range(wanted - len(staying)):
            new = f"last{i}"
            world.add(new)
            world.start(new)

    def restart(self, name: str) -> None:
        """Start a node again, whatever has become of its last process."""
        world, machine = self._world, self._world.machines[name]
        if machine.process is not None:
            world.kill(name)
        world.reboot(name)
        machine.has_left = False
        world.start(name)

"""The machine, process and network faults that a scenario draws from its seed."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any

from ringcast.runtime.simulation import Quality, Simulation
from ringcast.runtime.simulation.checks.store import SimulatedStore, Weather

from .harness import KEYS, Harness

UP_MAX = 7
"""The maximum number of running nodes."""


@dataclass
class FaultInjector:
    """Injects the faults of one scenario.

    Attributes:
        sim: The simulation.
        harness: The nodes and their clients.
        names: The machines' names.
        faults: The faults to draw from; `FAULTS` by default.
        history: A readable log of the injected faults.
        stalled_until: When the last blocked loop resumes; `end` waits until then.
    """

    sim: Simulation
    harness: Harness
    names: list[str]
    faults: Sequence[Callable[[FaultInjector], None]] = field(default_factory=lambda: FAULTS)
    history: list[str] = field(default_factory=list[str])
    stalled_until: float = 0.0
    _besides: list[asyncio.Task[None]] = field(default_factory=list[asyncio.Task[None]])

    async def inject(self) -> None:
        """Inject the next fault."""
        fault = self.sim.rng.choice(self.faults)
        self.history.append(f"{self.sim.now:.3f} {fault.__name__.strip('_')}")
        fault(self)

    def in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background."""
        self._besides.append(asyncio.create_task(work))

    async def end(self) -> None:
        """Heal all faults, and restart stopped nodes."""
        sim, harness = self.sim, self.harness
        self.history.append(f"{sim.now:.3f} heal")
        sim.network.quality = Quality()
        sim.heal()
        for machine in sim.machines.values():
            if machine.process is not None and machine.process.is_paused:
                machine.process.resume()
        await asyncio.gather(*self._besides)
        # A lost TCP segment delays later data, including lease renewals, until it is retransmitted.
        calm = max(self.stalled_until, sim.network.resends_until)
        if sim.now < calm:
            await asyncio.sleep(calm - sim.now)
        await asyncio.gather(*harness.going)
        for name in self.names:
            if not sim.machine(name).is_running:
                harness.start_soon(name)

    def one(self) -> str | None:
        """Draw a machine whose process runs."""
        running = [name for name in self.names if name in self.sim.nodes and not self.sim.process(name).is_paused]
        return self.sim.rng.choice(running) if running else None

    def down(self) -> list[str]:
        """Return the machines on which nothing runs."""
        return [name for name in self.names if not self.sim.machine(name).is_running]


def _kill(injector: FaultInjector) -> None:
    if name := injector.one():
        injector.sim.kill(name)


def _kill_two(injector: FaultInjector) -> None:
    _kill(injector)
    _kill(injector)


def _power_off(injector: FaultInjector) -> None:
    if name := injector.one():
        injector.sim.power_off(name)


def _power_cut(injector: FaultInjector) -> None:
    """Reboot a machine before it is suspected, which leaves half-open connections."""
    if name := injector.one():
        injector.sim.power_off(name)
        injector.harness.start_soon(name)


def _leave(injector: FaultInjector) -> None:
    if name := injector.one():
        injector.harness.leave_soon(name)


def _restart(injector: FaultInjector) -> None:
    if down := injector.down():
        injector.harness.start_soon(injector.sim.rng.choice(down))


def _restart_without_disk(injector: FaultInjector) -> None:
    """Restart a node with an empty disk, so without its id and votes."""
    if down := injector.down():
        name = injector.sim.rng.choice(down)
        injector.sim.machine(name).disk.erase()
        injector.harness.start_soon(name)


def _join(injector: FaultInjector) -> None:
    if len(injector.names) < UP_MAX:
        name = f"n{len(injector.names)}"
        injector.names.append(name)
        injector.harness.options[name] = injector.harness.options[injector.names[0]]
        injector.harness.start_soon(name)


def _pause(injector: FaultInjector) -> None:
    if name := injector.one():
        process, rng = injector.sim.process(name), injector.sim.rng
        process.pause()
        seconds = rng.choice((rng.uniform(0.05, 1), rng.uniform(0.5, 9)))
        asyncio.get_running_loop().call_later(seconds, process.resume)


def _stall(injector: FaultInjector) -> None:
    if name := injector.one():
        rng = injector.sim.rng
        seconds = rng.uniform(0.1, 6)
        injector.sim.stall(name, seconds, thread=rng.choice(["app", "membership"]))
        injector.stalled_until = max(injector.stalled_until, injector.sim.now + seconds)


def _block(injector: FaultInjector) -> None:
    if name := injector.one():
        rng = injector.sim.rng
        key, seconds = f"key-{rng.randrange(KEYS)}", rng.uniform(0.1, 8)
        injector.in_background(injector.harness.block(name, key, seconds))


def _block_and_partition(injector: FaultInjector) -> None:
    """Block and isolate a node, so that finished turns try to send after the lease has ended."""
    _block(injector)
    _isolate(injector)


def _fail_actor(injector: FaultInjector) -> None:
    if name := injector.one():
        injector.in_background(injector.harness.fail(name, f"key-{injector.sim.rng.randrange(KEYS)}"))


def _fail_membership(injector: FaultInjector) -> None:
    """Crash a node's membership thread, which stops the node."""
    if injector.harness.staying:
        name = injector.sim.rng.choice(injector.harness.staying)
        injector.sim.nodes[name]._membership.give_up("injected membership failure")
        injector.harness.leave_soon(name)


def _crowd(injector: FaultInjector) -> None:
    """Overfill an actor's mailbox from one or two nodes."""
    rng = injector.sim.rng
    key = f"desk-{rng.randrange(3)}"
    for name in {injector.one(): None, injector.one(): None}:
        if name is not None:
            injector.in_background(injector.harness.crowd(name, key, random.Random(rng.random())))


def _isolate(injector: FaultInjector) -> None:
    if name := injector.one():
        injector.sim.partition([name], [other for other in injector.names if other != name])


def _partition(injector: FaultInjector) -> None:
    if len(injector.names) > 1:
        side = injector.sim.rng.sample(injector.names, injector.sim.rng.randint(1, len(injector.names) - 1))
        injector.sim.partition(side, [name for name in injector.names if name not in side])


def _one_way(injector: FaultInjector) -> None:
    if len(injector.names) > 1:
        injector.sim.cut(*injector.sim.rng.sample(injector.names, 2))


def _pairs(injector: FaultInjector) -> None:
    """Cut random pairs of nodes, so that each node reaches different peers."""
    for one in injector.names:
        for other in injector.names:
            if one != other and injector.sim.rng.random() < 0.2:
                injector.sim.cut(one, other)


def _reset(injector: FaultInjector) -> None:
    if len(injector.names) > 1:
        injector.sim.reset(*injector.sim.rng.sample(injector.names, 2))


def _heal(injector: FaultInjector) -> None:
    injector.sim.heal()


def _weather(injector: FaultInjector) -> None:
    rng = injector.sim.rng
    injector.sim.network.quality = Quality(
        delay=rng.choice([0.0001, 0.0001, 0.02, 0.2, 1.5]),
        jitter=rng.choice([0.0, 0.001, 0.05]),
        loss=rng.choice([0.0, 0.05, 0.2]),
        duplicates=rng.choice([0.0, 0.1]),
    )


def _calm(injector: FaultInjector) -> None:
    injector.sim.network.quality = Quality()


FAULTS: list[Callable[[FaultInjector], None]] = [
    *(_kill, _kill, _kill_two, _power_off, _power_cut),
    *(_restart, _restart, _restart, _restart_without_disk, _join, _leave),
    *(_pause, _pause, _stall, _block, _block_and_partition, _fail_actor, _fail_membership),
    *(_isolate, _partition, _one_way, _pairs, _reset, _heal, _heal, _heal),
    *(_weather, _calm, _calm),
]

CROWDS: list[Callable[[FaultInjector], None]] = [_crowd] * (len(FAULTS) // 2) + FAULTS
"""The faults of overload scenarios. A separate list, because extending `FAULTS` would change every seed's run."""


def _store(weather: Weather) -> Callable[[FaultInjector], None]:
    """Return a fault that applies the given settings to the store."""

    def fault(injector: FaultInjector) -> None:
        assert isinstance(injector.sim.store, SimulatedStore), "the story has a store"
        injector.sim.store.weather = weather

    fault.__name__ = f"store {weather}"
    return fault


GOOD, SLOW = Weather(), Weather(delay=3.0)
AWAY, FAILING = Weather(refuses=1.0), Weather(delay=0.05, refuses=0.2, unanswered=0.3)

DURABLE_FAULTS = [*FAULTS, *map(_store, (SLOW, AWAY, FAILING, FAILING, GOOD, GOOD))]
"""The faults of durable scenarios, in which the store may also be slow, down, or leave a write's outcome unknown."""

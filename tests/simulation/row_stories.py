"""Fault scenarios for the cluster's row: the agreement state machines of `world.py`, with a store.

The store is slow, loses requests and answers, applies swaps after their sender has given up, and is out of reach for
some machines. Nodes ask that the store decide, with or without a store of their own; or go by the majority, with the
row or without it. Some use a copy of the store.
"""

from __future__ import annotations

import enum
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.features import CALLER, DECIDER, HOST, ROLE, ROW, WITHOUT_STORE
from ringcast.discovery.member import Identity, View
from ringcast.discovery.messages.effects import AskStore, Dial, Effect, Excluded, StandBy
from ringcast.discovery.storage.cluster_row import ClusterRowContents, is_decided_by_store
from tests.simulation.checkers import Checker, Violation
from tests.simulation.core_stories import Outcome, Story, Stuck, recover
from tests.simulation.world import Machine, Process, World

T = 2.5
"""The nodes' T: as many leases as the default has on a LAN."""

ROW_TIMEOUT = 0.4 * T
"""Seconds after which a node gives up a request."""

RECOVERY_SECONDS = 15.0


class Mode(enum.Enum):
    """How a node is configured."""

    STORE = enum.auto()
    WITHOUT_STORE = enum.auto()
    MAJORITY = enum.auto()
    WITHOUT_ROW = enum.auto()
    """Goes by the majority, and has no store with a row."""


class OneGeneration(Checker):
    """Checks, besides the invariants within a generation, those between generations.

    * Members whose views all ask that the store decide never act in two generations at once.
    * After a generation was taken over, none of its members acts, whatever their settings.
    * If all nodes ask, a generation that acts has higher view numbers than all that have acted before.
    * No view has members of both the store and its copy. The other invariants are about the store alone.
    """

    def __init__(self) -> None:
        super().__init__()
        self.is_uniform = True
        self.has_changed_voters = False
        """Whether a node has returned with its votes and another setting. A quorum of those asks nobody."""
        self.on_copy: set[str] = set()
        """The machines whose store is a copy."""
        self._taken_over: set[str] = set()
        self._highest = "", 0

    def on_view(self, name: str, who: Identity, view: View) -> None:
        super().on_view(name, who, view)
        if len({member.id.partition(".")[0] in self.on_copy for member in view.members}) > 1:
            raise Violation(f"two stores: view {view.number} has members on the store and on its copy")

    def on_takeover(self, generation: str, now: float) -> None:
        self._taken_over.add(generation)
        for name, held in self._leases.items():
            self._check_taken(name, held.view, now, held.until)

    def on_lease(self, name: str, who: Identity, view: View | None, now: float, until: float) -> None:
        super().on_lease(name, who, view, now, until)
        if view is None or until <= now or name in self.on_copy:
            return
        self._check_taken(name, view, now, until)
        for other, held in self._leases.items():
            is_other = held.view.lineage != view.lineage and held.until > now and other not in self.on_copy
            if is_other and is_decided_by_store(view) and is_decided_by_store(held.view):
                raise Violation(f"two lineages: {name} acts, and {other} for {held.until - now:.4f} s more")
        generation, number = self._highest
        if self.is_uniform and generation != view.lineage and view.number <= number:
            raise Violation(f"epochs fall: {name} acts under view {view.number}, after another lineage's {number}")
        if view.number > number:
            self._highest = view.lineage, view.number

    def _check_taken(self, name: str, view: View, now: float, until: float) -> None:
        if view.lineage in self._taken_over and until > now and not self.has_changed_voters:
            raise Violation(f"two lineages: {name} acts for {until - now:.4f} s in one that was taken over")


@dataclass(slots=True)
class _Request:
    expected: ClusterRowContents | None
    new: ClusterRowContents | None
    is_open: bool = True


class RowWorld(World):
    """A world with a store that holds the cluster's row."""

    def __init__(self, seed: int, *, trusts_refusal: bool = True) -> None:
        super().__init__(seed, trusts_refusal=trusts_refusal)
        self.checker = self.generations = OneGeneration()
        self.row: ClusterRowContents | None = None
        self.copy: ClusterRowContents | None = None
        """The row in the store's copy."""
        self.is_subscribed = False
        """Whether the copy receives each change of the row."""
        self.refused: dict[str, str] = {}
        self.modes: dict[str, Mode] = {}
        self.timeouts: dict[str, float] = {}
        self.without_store: set[str] = set()
        self.store_delay = 0.002
        self.store_loss = 0.0
        self.takeovers = 0
        self.requests = 0
        self.standing_by: list[str] = []
        self.on_served: Callable[[str], None] = lambda name: None
        """Called when the store has served a machine's request, before the answer is on its way."""
        self._seen: dict[int, ClusterRowContents | None] = {}
        self._late_swaps: list[tuple[float, Process, _Request]] = []

    def mode_of(self, name: str) -> Mode:
        return self.modes.get(name, Mode.STORE)

    def features_of(self, name: str) -> dict[str, str]:
        match self.mode_of(name):
            case Mode.STORE:
                return {DECIDER: str(self.timeouts.get(name, T)), ROLE: HOST, ROW: str(self.now)}
            case Mode.MAJORITY:
                return {ROLE: HOST, ROW: str(self.now)}
            case Mode.WITHOUT_STORE:
                return {DECIDER: WITHOUT_STORE, ROLE: CALLER}
            case _:
                return {ROLE: HOST}

    def use_copy(self, name: str) -> None:
        """Give a machine that has not started yet a copy of the store, which all such machines share."""
        if not self.generations.on_copy:
            self.copy = self.row
        self.generations.on_copy.add(name)

    def start(self, name: str, founding: Founding | None = None) -> Process:
        mode = self.mode_of(name)
        self.generations.is_uniform &= mode in (Mode.STORE, Mode.WITHOUT_STORE)
        timeout = self.timeouts.get(name, T) if mode in (Mode.STORE, Mode.MAJORITY) else None
        return super().start(name, replace(founding or self.founding, row_timeout=timeout))

    def heal(self) -> None:
        super().heal()
        self.without_store.clear()
        self.store_delay, self.store_loss = 0.002, 0.0

    def carry_out(self, machine: Machine, process: Process, effect: Effect) -> None:
        match effect:
            case AskStore(new):
                self.requests += 1
                request = _Request(self._seen.get(process.serial), new)
                self._later(
                    partial(self._do, machine, process, partial(self._fail, machine, process, request)), ROW_TIMEOUT
                )
                if self._gets_through(machine):
                    latency = self._store_latency()
                    if new is not None and latency > 0.01:
                        self._late_swaps.append((self.now + latency, process, request))
                    self._later(partial(self._serve, machine, process, request), latency)
            case StandBy():
                self.standing_by.append(machine.name)
            case Excluded(why):
                self.refused[machine.name] = why
            case Dial():
                pass  # the nodes of this world find all that they can reach
            case _:
                super().carry_out(machine, process, effect)

    def _gets_through(self, machine: Machine) -> bool:
        is_lost = self.store_loss > 0 and self.rng.random() < self.store_loss
        return not (is_lost or machine.is_silent or machine.name in self.without_store)

    def _store_latency(self) -> float:
        is_late = self.store_loss > 0 and self.rng.random() < self.store_loss / 2
        return self.rng.uniform(0, 3 * T) if is_late else self.store_delay * self.rng.uniform(0.2, 1.0)

    def _serve(self, machine: Machine, process: Process, request: _Request) -> None:
        is_on_copy = machine.name in self.generations.on_copy
        before, new = self.copy if is_on_copy else self.row, request.new
        is_swapped = new is not None and before == request.expected
        if is_swapped and (is_on_copy or self.is_subscribed):
            self.copy = new
        if new is not None and is_swapped and not is_on_copy:
            self.row = new
            self.note("swap", machine.name, new.generation, new.number)
            if before is not None and before.decides and before.generation != new.generation:
                self.takeovers += bool(before.addresses)
                self.generations.on_takeover(before.generation, self.now)
            elif before is not None and before.decides and new.number > before.number:
                self.takeovers += not new.is_announced and _is_own_view(process, new)
        self.on_served(machine.name)
        if self._gets_through(machine):
            answer = partial(
                self._answer, machine, process, request, new if is_swapped else before, is_swapped=is_swapped
            )
            self._later(partial(self._do, machine, process, answer), self._store_latency())

    def _answer(
        self, machine: Machine, process: Process, request: _Request, row: ClusterRowContents | None, *, is_swapped: bool
    ) -> None:
        if request.is_open and machine.process is process:
            request.is_open, self._seen[process.serial] = False, row
            self.perform(machine, process, process.core.row_answered(row, self.local(machine), is_swapped=is_swapped))
            self._wake(machine)

    def _fail(self, machine: Machine, process: Process, request: _Request) -> None:
        if request.is_open and machine.process is process:
            request.is_open = False
            self.perform(machine, process, process.core.row_failed("no answer", self.local(machine)))
            self._wake(machine)

    def trouble(self) -> list[str]:
        """Add a fault that outlasts the healing: the late swap of an ended process, until every node has read it.

        It looks like the beat of a live generation, so a member of another one must yield to it.
        """
        running = [machine.process for machine in self.machines.values()]
        is_haunted = any(
            self.now < lands + T / 2
            and (self.row is request.new or self.row == request.expected)
            and all(process is not one for one in running)
            for lands, process, request in self._late_swaps
        )
        return super().trouble() + ["a swap of an ended process arrives late"] * is_haunted

    def serving(self) -> set[str]:
        """Return the machines that may act now."""
        return {m.name for m in self.up() if m.process is not None and m.process.core.is_serving(self.local(m))}


_MIXES = (
    *[[Mode.STORE]] * 3,
    [Mode.STORE, Mode.STORE, Mode.WITHOUT_STORE],
    [Mode.STORE, Mode.WITHOUT_STORE],
    [*Mode, *[Mode.STORE] * 3],
)


def _is_own_view(process: Process, row: ClusterRowContents) -> bool:
    """Return whether a swap decides the view that it names, rather than report one."""
    state = process.core.generation_state
    return state is not None and state.view.number + 1 == row.number


def run_row_story(seed: int) -> Outcome:
    """Run one seed's scenario, and raise if an invariant is violated, or the nodes do not end up in one generation."""
    rng = random.Random(seed)
    world = RowWorld(rng.getrandbits(64), trusts_refusal=rng.random() < 0.85)
    modes = rng.choice(_MIXES)
    size, disks = rng.choice((1, 2, 2, 2, 3, 3, 4, 4, 5)), rng.choice((0.0, 0.0, 0.0, 0.5))
    faults = [f"{size} machines"]
    story = RowStory(world, rng, faults, modes)
    for number in range(size):
        story.add(str(number), has_disk=rng.random() < disks)
        world.run(rng.choice((0.0, 0.0, rng.uniform(0, 1.0))))
    world.run(rng.uniform(0.5, 3.0))
    for _ in range(rng.randrange(2, 9)):
        story.inject()
        world.run(rng.choice((0.0, rng.uniform(0, 0.3), rng.uniform(0, 1.5), rng.uniform(1.0, 6.0))))
    story.end()
    if not world.generations.is_uniform:
        recover(world, faults)
    elif world.run(RECOVERY_SECONDS, lambda: not world.trouble()) >= RECOVERY_SECONDS:
        raise Stuck("; ".join(world.trouble()))
    return Outcome(world, faults)


_MORE = "half", "half", "copy", *[""] * 7


class RowStory:
    """Injects the faults of `Story`, those of the store, and changes of the nodes' settings."""

    def __init__(self, world: RowWorld, rng: random.Random, faults: list[str], modes: list[Mode]) -> None:
        self._world = world
        self._rng = rng
        self._faults = faults
        self._modes = modes
        self._story = Story(world, rng, faults)

    def add(self, name: str, *, has_disk: bool = False) -> None:
        """Start a node with random settings on a new machine."""
        rng, world = self._rng, self._world
        mode = world.modes[name] = rng.choice(self._modes)
        world.timeouts[name] = rng.choice((T, T, T, 1.5 * T))
        world.add(name, has_disk=has_disk and mode is not Mode.WITHOUT_STORE, drift=rng.uniform(-0.005, 0.005))
        world.start(name)

    def inject(self) -> None:
        """Inject the next fault."""
        rng, world = self._rng, self._world
        kind = rng.choice(("apart", "apart", "no store", "no store", "store back", "slow", "add", "replace", *_MORE))
        if not kind:
            self._story.inject()
            return
        names = sorted(world.machines)
        side = {name for name in names if rng.random() < 0.5}
        self._faults.append(f"{world.now - 100:.3f} {kind} {sorted(side)}")
        match kind:
            case "apart":  # the side that has lost the store may be the majority
                world.cut(side, is_one_way=rng.random() < 0.2)
                world.without_store = side
            case "no store":
                world.without_store = rng.choice((side, side, set(names)))
            case "store back":
                world.without_store = set()
            case "slow":
                world.store_delay, world.store_loss = rng.choice((0.002, 0.2, 0.7)), rng.choice((0.0, 0.1, 0.4))
            case "half":  # both sides may reach the store, for long enough that one goes on
                world.cut(side)
                world.without_store = rng.choice((side, set[str]()))
                world.run(rng.uniform(T, 2.5 * T))
            case "copy":
                if self._modes == [Mode.STORE]:
                    world.use_copy(f"c{len(names)}")
                    world.is_subscribed = rng.random() < 0.5
                    self.add(f"c{len(names)}")
            case "add":
                self.add(f"a{len(names)}")
            case _:
                name, mode = rng.choice(names), rng.choice(self._modes)
                if world.machines[name].has_disk and mode is not world.mode_of(name):
                    world.generations.has_changed_voters = True
                    mode = Mode.WITHOUT_ROW if mode is Mode.WITHOUT_STORE and Mode.WITHOUT_ROW in self._modes else mode
                if not (world.machines[name].has_disk and mode is Mode.WITHOUT_STORE):
                    world.modes[name] = mode
                self._story.restart(name)

    def end(self) -> None:
        """Heal all faults, and see to it that a node with a store stays."""
        world = self._world
        for name in sorted(world.generations.on_copy):
            world.kill(name)
            world.machines[name].has_left = True
        self._story.end()
        staying = [m.name for m in world.up() if m.process is not None and not m.process.is_leaving]
        if all(world.mode_of(name) is Mode.WITHOUT_STORE for name in staying):
            world.add("host")
            world.start("host")

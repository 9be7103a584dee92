"""`Epochs`: checks that an older activation of a key never acts after a newer one.

Each activation has an epoch, which grows from one activation of a key to the next within a generation. The checks are:

    on activation   no other node holds both an activation of the key and a lease
    on a turn       no turn of a newer epoch has begun
    on a write      no effect of a newer epoch has left its process

An effect carries a `mark` that names its activation. The checker searches all unencrypted writes for marks. A mark
counts only in the process of its activation, so forwarded messages are ignored.

Different generations are not compared, and code may run without a lease if it has no effect.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.simulation.checks.checkers import Checker
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.runtime.simulation.simulation import Simulation

Key = tuple[str, str]
"""The class name as written in marks, and the actor's key."""

ProcessId = tuple[str, int]
"""A process: its machine's name and its `Process.run`."""

_MARK = re.compile(rb"<effect (\S+) (\S+) (\d+)>")
_BEGINNING = b"<effect "


def mark(name: str, key: object, epoch: int) -> str:
    """Return the marker that attributes an effect to an activation."""
    return f"<effect {name} {key} {epoch}>"


@dataclass(slots=True)
class Activation:
    """The process, generation and world time in which an activation was created."""

    process: ProcessId
    generation: str
    since: float


@dataclass(slots=True)
class Latest:
    """The newest epoch that was seen, and where."""

    epoch: int
    process: ProcessId
    now: float


class Epochs(Checker):
    """Checks single activation under leases, and that effects occur in epoch order.

    Attributes:
        made: The number of activations checked.
        turns: The number of turns checked.
        effects: The number of effects seen in writes.
    """

    def __init__(self, sim: Simulation) -> None:
        """Start watching the writes of `sim`; the caller adds the checker to `sim.observers`."""
        super().__init__()
        self.made = self.turns = self.effects = 0
        self._sim = sim
        self._active: dict[tuple[str, Any], dict[ProcessId, Activation]] = {}
        self._generations: dict[tuple[ProcessId, Key, int], str] = {}
        self._turns: dict[tuple[str, Key], Latest] = {}
        self._effects: dict[tuple[str, Key], Latest] = {}
        sim.world.on_write = self._wrote

    # ---- activations -----------------------------------------------------------------------------

    def activated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Check that no other node may still act for the key."""
        if cell.spawn_state is not None:
            return  # a spawned actor's name includes its node
        self.made += 1
        name = cell.actor_class.name.rpartition(":")[2]
        view = self._sim.lineage_of(machine)
        self._generations[(machine, run), (name, str(cell.key)), cell.epoch] = view
        places = self._active.setdefault((cell.actor_class.name, cell.key), {})
        for other, made in places.items():
            left = self._sim.lease_left(other[0]) if other[0] != machine else 0.0
            if made.generation == view and left > 0:
                self.objections.append(
                    f"{now:.6f}: {cell.name} is made on {machine}, and {other[0]} has it since {made.since:.6f} and a "
                    f"lease for {left:.3f} s"
                )
        places[machine, run] = Activation((machine, run), view, now)

    def deactivated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Forget an activation."""
        self._active.get((cell.actor_class.name, cell.key), {}).pop((machine, run), None)

    def ended(self, now: float, machine: str, run: int) -> None:
        """Forget all activations of an ended process."""
        for places in self._active.values():
            places.pop((machine, run), None)

    # ---- turns and effects -----------------------------------------------------------------------------

    def began(self, name: str, key: object, epoch: int) -> None:
        """Check a turn that begins in the current process."""
        loop = self._sim.world.current
        assert loop is not None, "turns run inside the simulation"
        self.turns += 1
        self._compare(self._turns, loop, (name, str(key)), epoch, "begins a turn")

    def _wrote(self, loop: VirtualLoop, data: bytes) -> None:
        if _BEGINNING not in data:
            return
        for found in _MARK.finditer(data):
            name, key, epoch = found.group(1).decode(), found.group(2).decode(), int(found.group(3))
            self.effects += 1
            # A loop that has blocked is ahead of world time, so its write counts later.
            if loop.lead:
                self._sim.world.later(loop.lead, lambda: self._left(loop, (name, key), epoch))  # noqa: B023
            else:
                self._left(loop, (name, key), epoch)

    def _left(self, loop: VirtualLoop, key: Key, epoch: int) -> None:
        self._compare(self._effects, loop, key, epoch, "lets an effect out")

    def _compare(
        self, latest: dict[tuple[str, Key], Latest], loop: VirtualLoop, key: Key, epoch: int, what: str
    ) -> None:
        process = (loop.process.machine.name, loop.process.run)
        generation = self._generations.get((process, key, epoch))
        if generation is None:
            return
        now = self._sim.now
        known = latest.get((generation, key))
        if known is not None and (epoch < known.epoch or (epoch == known.epoch and process != known.process)):
            self.objections.append(
                f"{now:.6f}: {key[0]}({key[1]!r}) on {process[0]} {what} of epoch {_shown(epoch)}, after one of epoch "
                f"{_shown(known.epoch)} on {known.process[0]} at {known.now:.6f}"
            )
        else:
            latest[generation, key] = Latest(epoch, process, now)


def _shown(epoch: int) -> str:
    return f"{epoch >> 32}.{epoch & 0xFFFFFFFF}"

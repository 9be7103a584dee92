"""Supervision trees for scenarios, and `Forest`, which checks the registry."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ringcast import Actor, ChildSpec, Supervisor, props
from ringcast.actors.ref import SPAWNED, is_spawned
from ringcast.discovery.member import Identity, View
from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.registry.rows import RowId, Version, partition_of_path
from ringcast.runtime.simulation import Simulation
from ringcast.runtime.simulation.checks.checkers import Checker
from ringcast.runtime.supervision.spawn_state import require_spawn_state


class Leaf(Actor):
    """An actor without children."""

    async def fail(self) -> None:
        raise RuntimeError("injected actor failure")


class Bough(Supervisor):
    """A supervisor of two leaves."""

    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Leaf), name=f"leaf-{number}") for number in range(2)]


class Tree(Supervisor):
    """A supervisor of a leaf, a `Bough` and another leaf."""

    def children(self) -> Sequence[ChildSpec]:
        return [
            ChildSpec(props(Leaf), name="first"),
            ChildSpec(props(Bough), name="bough"),
            ChildSpec(props(Leaf), name="last"),
        ]


LEAF, BOUGH, TREE = (f"{__name__}:{cls.__name__}" for cls in (Leaf, Bough, Tree))
"""The classes' wire names."""


def ids_of_tree(name: str) -> dict[RowId, None]:
    """Return the ids of all declared actors of the named tree."""
    at = f"/{name}"
    below = [(LEAF, f"{at}/first"), (BOUGH, f"{at}/bough"), (LEAF, f"{at}/last")]
    return dict.fromkeys([(TREE, at), *below, *((LEAF, f"{at}/bough/leaf-{number}") for number in range(2))])


@dataclass(slots=True)
class Place:
    """An actor's current or last location.

    Attributes:
        host: The node's incarnation, according to its own view.
        machine: The node's machine.
        is_up: Whether the actor is still active there.
    """

    host: Identity
    machine: str
    is_up: bool = True


class Forest(Checker):
    """Checks spawned actors: none runs twice, supervisors start first, none is lost, and no removed actor returns.

    Attributes:
        promised: Permanent actors whose spawn has returned.
        removed: Actors whose removal has returned.
        started: The number of starts checked.
    """

    def __init__(self, sim: Simulation) -> None:
        """Watch a simulation, as one of its observers."""
        super().__init__()
        self.promised: dict[RowId, None] = {}
        self.removed: dict[RowId, None] = {}
        self.started = 0
        self._sim = sim
        self._views: dict[tuple[str, int], tuple[View, str]] = {}
        self._places: dict[RowId, dict[tuple[str, int], Place]] = {}
        self._kept: dict[RowId, Version] = {}

    # ---- events --------------------------------------------------------------------------------

    def viewed(self, now: float, machine: str, run: int, view: View, node_id: str) -> None:
        """Record a node's new view."""
        self._views[machine, run] = view, node_id

    def activated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Check that a new activation is the actor's only one, and that its supervisor exists."""
        if cell.spawn_state is None:
            return
        self.started += 1
        view, node_id = self._views[machine, run]
        me = view.member(node_id)
        assert me is not None, "a node is in its view"
        places = self._places.setdefault((cell.actor_class.name, cell.key[1]), {})
        for (other, _), place in places.items():
            left = self._sim.lease_left(other) if other != machine else 0.0
            has_lease = self._sim.lease_left(machine) > 0  # an activation without a lease has no effect
            if place.is_up and has_lease and left > 0 and self._sim.lineage_of(other) == view.lineage:
                self._object(now, f"{cell.name} is made on {machine}, and {other} has it and a lease for {left:.3f} s")
        places[machine, run] = Place(me.identity, machine)
        above = require_spawn_state(cell).parent
        if above is None or not is_spawned(above._key) or require_spawn_state(cell).is_orphan:
            return
        if len(places) == 1:
            return  # a declared child may start although its supervisor was just lost
        incarnations = {member.identity for member in view.members}
        parents = self._places.get((above._type_name, above._key[1]), {})
        is_being_made = self._machines((above._type_name, above._key[1]))  # it starts its children before it is up
        if not is_being_made and not any(place.host in incarnations for place in parents.values()):
            self._object(now, f"{cell.name} is made on {machine}, and its supervisor is nowhere yet")

    def _object(self, now: float, what: str) -> None:
        self.objections.append(f"{now:.6f}: {what}")

    def deactivated(self, now: float, machine: str, run: int, cell: Cell) -> None:
        """Record a deactivation."""
        place = self._places.get((cell.actor_class.name, cell.key[1]) if cell.spawn_state else ("", ""), {}).get(
            (machine, run)
        )
        if place is not None:
            place.is_up = False

    def ended(self, now: float, machine: str, run: int) -> None:
        """Record the end of a process and of all its actors."""
        for places in self._places.values():
            if (machine, run) in places:
                places[machine, run].is_up = False

    # ---- final checks --------------------------------------------------------------------------------

    def forget(self) -> None:
        """Reset the expectations for a new generation, whose registry is empty."""
        self.promised.clear()
        self.removed.clear()
        self._kept.clear()

    def missing(self) -> str:
        """Describe the unmet expectations; empty if there are none."""
        for row_id in self.promised:
            machines = self._machines(row_id)
            if len(machines) != 1:
                return f"{row_id} runs on {machines or 'no machine'}"
        for row_id in self.removed:
            if machines := self._machines(row_id):
                return f"{row_id} was removed, and runs on {machines}"
        return ""

    def _machines(self, row_id: RowId) -> list[str]:
        found: list[str] = []
        for machine, node in self._sim.nodes.items():
            actor_class = node._host.classes.by_name.get(row_id[0])
            cell = None if actor_class is None else actor_class.cells.get((SPAWNED, row_id[1]))
            if cell is not None and cell.actor is not None:
                found.append(machine)
        return found

    def look_at_rows(self) -> str:
        """Check that all replicas of each row have the same, current version. Describe those that differ."""
        nodes: dict[str, Any] = {node.id: node for node in self._sim.nodes.values()}
        for row_id in self.promised:
            holders = next(iter(nodes.values()))._parts.registry._leader.replicas.holders(partition_of_path(row_id[1]))
            rows = [nodes[holder]._parts.registry._leader.replicas.row(row_id) for holder in holders]
            versions = {row.version for row in rows if row is not None}
            if None in rows or len(versions) != 1 or rows[0].ended is not None:
                return f"{row_id} has copies {rows}"
            version = versions.pop()
            if version < self._kept.get(row_id, version):
                self._object(self._sim.now, f"{row_id} is back at version {version}, after {self._kept[row_id]}")
            self._kept[row_id] = version
        return ""

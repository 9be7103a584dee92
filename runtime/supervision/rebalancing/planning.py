"""Chooses the next step of rebalancing from the members' inventories. No I/O and no clock.

Invariant: each step makes its group more even, or leaves that as it is and makes the nodes' totals more even. So the
steps come to an end, and a settled cluster makes none.

Rejected: moving by hash, which splits four actors unevenly over two nodes in five cases out of eight.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ringcast._device_needs import DeviceNeed, DeviceRoom

STEP_DIVISOR = 20
"""A step moves one actor, or a twentieth of the giver's. A difference of that size is left alone."""


class ActorGroup(NamedTuple):
    """The actors of one class that may run on the same nodes."""

    type_name: str
    nodes: tuple[str, ...]
    is_by_value: bool = False
    """Whether the class is sent by value. It then has the same keywords on every node, even if one has not got it."""
    need: str = ""
    """The `DeviceNeed.text` of its actors, if they hold devices."""


@dataclass(slots=True)
class GroupCount:
    """The actors of one group on one node: all of them, those that could move now, and those that are not up."""

    actors: int = 0
    movable: int = 0
    down: int = 0


@dataclass(frozen=True, slots=True)
class NodeInventory:
    """One node's report of the actors that it has, and of the classes that it can take.

    Attributes:
        groups: Its actors.
        enabled: The imported classes that have ``rebalance=True`` there. Nodes differ while that is being deployed.
        refused: The classes that have failed to start there after a move.
        is_moving: Whether it is giving actors away. Those may be in no node's count.
        devices: What actors have left of its devices.
    """

    groups: Mapping[ActorGroup, GroupCount]
    enabled: Collection[str]
    refused: Collection[str] = ()
    is_moving: bool = False
    devices: Collection[DeviceRoom] = ()

    def takes(self, group: ActorGroup) -> bool:
        """Return whether actors of a group may be moved to this node."""
        if group.need and not DeviceNeed.parse(group.need).fits_into(self.devices):
            return False
        return (group.is_by_value or group.type_name in self.enabled) and group.type_name not in self.refused

    def to_wire(self) -> list[Any]:
        """Encode the inventory as plain values."""
        plain: list[Any] = []
        with_devices: list[Any] = []
        for group, count in self.groups.items():
            numbers = [count.actors, count.movable, count.down]
            if group.need:
                with_devices.append([[*group], numbers])
            else:
                plain.append([[group.type_name, group.nodes, group.is_by_value], numbers])
        parts = [plain, sorted(self.enabled), sorted(self.refused), self.is_moving]
        return [*parts, with_devices, [[*room] for room in self.devices]] if self.devices else parts

    @classmethod
    def from_wire(cls, parts: list[Any]) -> NodeInventory:
        """Decode the result of `to_wire`."""
        groups, enabled, refused, is_moving, *further = parts
        with_devices, devices, *_ = further or [[], []]
        counts = {ActorGroup(*group): GroupCount(*count) for group, count in [*groups, *with_devices]}
        return cls(counts, enabled, refused, is_moving, tuple(DeviceRoom(*room) for room in devices))


class RebalanceStep(NamedTuple):
    """A step that is due. Its `size` is 0 while it must wait for actors that are moving or starting."""

    size: int
    group: ActorGroup
    giver: str
    taker: str


def next_step(inventories: Mapping[str, NodeInventory]) -> RebalanceStep | None:
    """Return the most urgent step, or None if no move would help. `inventories` are by node id, in any order."""
    totals: Counter[str] = Counter()
    groups: set[ActorGroup] = set()
    for node, inventory in inventories.items():
        totals[node] = sum(count.actors for count in inventory.groups.values())
        groups.update(inventory.groups)

    def urgency(step: RebalanceStep) -> tuple[bool, int]:
        giver = _count_of(step.group, inventories[step.giver])
        taker = _count_of(step.group, inventories[step.taker])
        return step.size > 0, giver.actors - taker.actors

    steps = [step for group in sorted(groups) for step in _steps_of(group, inventories, totals)]
    if not steps:
        return None
    step = max(steps, key=urgency)
    if any(inventory.is_moving for inventory in inventories.values()):
        return step._replace(size=0)
    return step


def _steps_of(group: ActorGroup, inventories: Mapping[str, NodeInventory], totals: Counter[str]) -> list[RebalanceStep]:
    """Return the useful steps from a group's fullest node, beginning with the one to its emptiest."""
    counts = {node: _count_of(group, inventories[node]) for node in group.nodes if node in inventories}
    emptiest_first = sorted(counts, key=lambda node: (counts[node].actors, totals[node], node))
    givers = [node for node in emptiest_first if counts[node].movable]
    takers = [node for node in emptiest_first if inventories[node].takes(group)]
    if not givers or not takers:
        return []
    giver = givers[-1]
    step_limit = max(1, counts[giver].actors // STEP_DIVISOR)
    fewest = counts[takers[0]].actors
    sharing = {giver, *takers}
    even_share = sum(counts[node].actors for node in sharing) // len(sharing)

    steps: list[RebalanceStep] = []
    for taker in takers:
        count = counts[taker]
        if count.actors > fewest and count.actors >= even_share:
            break  # it would have to pass the actors on, once an emptier node has finished starting its own
        gap = counts[giver].actors - count.actors
        evens_the_group = gap > step_limit
        # Moving one actor only reverses a gap of 1, so it helps only if the nodes' totals get closer.
        evens_the_totals = gap == 1 and totals[giver] - totals[taker] > 1
        if evens_the_group:
            must_wait = count.down > 0
        elif evens_the_totals:
            must_wait = any(other.down for other in counts.values())  # this may be the group's only actor that is up
        else:
            continue
        # A node without any gets a single actor first, in case it cannot run the class.
        size = min(gap // 2, step_limit, even_share - count.actors) if count.actors else 1
        if group.need:
            size = 1  # The taker is known to have room only for one.
        steps.append(RebalanceStep(0 if must_wait else max(1, size), group, giver, taker))
    return steps


def _count_of(group: ActorGroup, inventory: NodeInventory) -> GroupCount:
    return inventory.groups.get(group) or GroupCount()

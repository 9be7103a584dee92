"""`Census`: one walk over a node's activations, which counts them by class and keeps the notable ones."""

import heapq
from typing import TYPE_CHECKING

from ..supervision.spawn_state import require_spawn_state
from ..supervision.trees.child_side import supervisor_of
from . import rows
from .shapes import QUEUES_MAX, SIBLINGS_MAX, ActorRow, ClassReport, SiblingGroup
from .waits import expected_wait, holding_turn
from .walk import Slices
from .wording import whole_name

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.placement.hosted_classes import HostedClass
    from ..registry.rows import RegistryRow
    from ..supervision.supervision import Supervision
    from .meter import Meter


TURNS_LISTED = 5


class Largest[T]:
    """Keeps the items with the highest scores. Of equal ones, the earlier stays."""

    def __init__(self, size: int) -> None:
        """Keep at most `size` items."""
        self._size = size
        self._heap: list[tuple[float, int, T]] = []
        self._added = 0

    def add(self, score: float, item: T) -> None:
        """Offer an item."""
        self._added += 1
        push = heapq.heappush if len(self._heap) < self._size else heapq.heappushpop
        push(self._heap, (score, -self._added, item))

    def items(self) -> list[T]:
        """Return the kept items, in no particular order."""
        return [item for _, _, item in self._heap]


class Census:
    """The result of one walk. Call `count` for each class."""

    def __init__(self, supervision: Supervision, tree_rows: int) -> None:
        """Start a walk that keeps up to `tree_rows` rows of the supervision tree."""
        self.slices = Slices()
        self.supervised: dict[object, SiblingGroup] = {}
        self._supervision = supervision
        self._tree_rows = tree_rows
        self._queues, self._failing, self._slow = (Largest["Cell"](QUEUES_MAX) for _ in range(3))
        unplaced = supervision.unplaced_actors()
        self.without_node = len(unplaced)
        self._unplaced = [self._describe_unplaced(*entry) for entry in unplaced[:QUEUES_MAX]]
        for row in self._unplaced:
            siblings = _siblings(row["supervisor"], row["class"])
            self.supervised[row["actor"]] = {**siblings, "count": 1, "inactive": 1, "listed": [row]}

    async def count(self, actor_class: HostedClass) -> ClassReport:
        """Walk over the activations of a class. The durations in the result are left empty."""
        found: ClassReport = {
            "name": actor_class.name,
            "by_value": "@" in actor_class.name,
            "actors": len(actor_class.cells),
            "spawned": 0,
            # Read first, so that an activation that ends meanwhile is not counted twice.
            "turns": actor_class.ended_turns,
            "failures": actor_class.failures,
            "failed_runs": actor_class.failed_runs,
            "errors": actor_class.handler_errors,
            "limit_deactivations": actor_class.limit_deactivations,
            "remote_messages": actor_class.remote_messages,
            "waiting": 0,
            "waiting_max": 0,
            "running_seconds_max": 0.0,
            "loop_seconds": 0.0,
            "handlers": {},
            "calls": None,
        }
        async for cells in self.slices.over(actor_class.pages.walk()):
            found["turns"] += sum([cell.number - 1 for cell in cells if cell.number])  # the first is the start
            for cell in cells:
                if cell.queue or cell.current or cell.side or cell.life.failures:
                    self._note_busy(cell, found)
                if cell.spawn_state is not None:
                    found["spawned"] += 1
                    self._note_spawned(cell)
        return found

    async def notable(self, meter: Meter) -> list[ActorRow]:
        """Describe the actors with the longest queues, and those that are in trouble."""
        found = list(self._unplaced)
        for cell in dict.fromkeys([*self._failing.items(), *self._queues.items(), *self._slow.items()]):
            row = _bounded(rows.describe_cell(cell, self._supervision))
            if row["mailbox"]:
                if (turn := holding_turn(cell)) is not None:
                    row["held_by"] = turn
                if row["state"] == "active" and (wait := expected_wait(cell, meter)) is not None:
                    row["wait_seconds"] = round(wait, 6)
            found.append(row)
            await self.slices.pause()
        return found

    def _describe_unplaced(self, registry_row: RegistryRow, why: str) -> ActorRow:
        row = _bounded(rows.describe_row(registry_row, why))
        need = self._supervision.devices.need_of_row(registry_row)
        if need is not None:
            row["need"] = str(need)
        return row

    def _note_busy(self, cell: Cell, found: ClassReport) -> None:
        if waiting := rows.waiting(cell):
            found["waiting"] += waiting
            found["waiting_max"] = max(found["waiting_max"], waiting)
            self._queues.add(waiting, cell)
        if running := rows.running(cell):
            longest = max(turn["seconds"] for turn in running)
            found["running_seconds_max"] = max(found["running_seconds_max"], longest)
            if any(map(rows.is_near_limit, running)):
                self._slow.add(longest, cell)
        if cell.life.failures and (rows.keeps_failing(cell) or rows.state(cell, self._supervision) == "failing"):
            self._failing.add(cell.life.failures, cell)

    def _note_spawned(self, cell: Cell) -> None:
        spawn_state = require_spawn_state(cell)
        family = None if spawn_state.is_orphan else spawn_state.parent, cell.actor_class
        siblings = self.supervised.get(family)
        if siblings is None:
            if self._tree_rows <= 0:
                return
            siblings = self.supervised[family] = _siblings(supervisor_of(cell), cell.actor_class.name)
        siblings["count"] += 1
        siblings["restarts"] += spawn_state.restarts
        siblings["inactive"] += cell.actor is None
        if siblings["count"] <= SIBLINGS_MAX and self._tree_rows > 0:
            self._tree_rows -= 1
            siblings["listed"].append(_bounded(rows.describe_cell(cell, self._supervision)))


def _siblings(supervisor: str | None, class_name: str) -> SiblingGroup:
    name = whole_name(supervisor or "root")
    return {"supervisor": name, "class_name": class_name, "count": 0, "restarts": 0, "inactive": 0, "listed": []}


def _bounded(row: ActorRow) -> ActorRow:
    """Limit the size of a row, whose key and number of read-only turns are up to the callers."""
    row["actor"] = whole_name(row["actor"])
    row["supervisor"] = row["supervisor"] and whole_name(row["supervisor"])
    row["running"] = sorted(row["running"], key=rows.is_near_limit, reverse=True)[:TURNS_LISTED]
    return row

"""A snapshot of a fenced node's actors, and the rules for which of them it restarts after rejoining."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ....discovery.member import View
from ....discovery.storage.cluster_row import is_decided_by_store
from ...flow.slices import TASKS_PER_SLICE
from ...registry.rows import RegistryRow, RowId
from ..actor_ids import ActorId
from ..watches.handover_format import AlwaysOnHandover

RowsByParent = dict[RowId, list[RegistryRow]]
"""The rows of children, by the row id of their spawned parent."""


@dataclass(slots=True)
class FenceSnapshot:
    """The records that a node held when it was fenced, and has not processed yet.

    Attributes:
        last_view: The last view before the fence.
        lease_lost_ms: The Unix time at which the node lost its lease. It may have missed stops from then on.
        was_serving: Whether it had its lease until the fence, as when its cluster yields to another in a merge.
        has_rejoined: Whether the node has rejoined, and has reduced `rows` to those that come back.
        former_peers: The ids of the members with which it was last in a view.
        rows: The registry rows of the actors that it ran or replicated.
        ran_here: The ids of those that it ran.
        always_on: The keyed actors that it had to keep running, or was a backup for.
    """

    last_view: View
    lease_lost_ms: int
    was_serving: bool
    has_rejoined: bool = False
    former_peers: set[str] = field(default_factory=set[str])
    rows: dict[RowId, RegistryRow] = field(default_factory=dict[RowId, RegistryRow])
    ran_here: set[RowId] = field(default_factory=set[RowId])
    always_on: dict[ActorId, AlwaysOnHandover] = field(default_factory=dict[ActorId, AlwaysOnHandover])

    def is_new_generation(self, view: View) -> bool:
        """Return whether the node has rejoined, with `view`, another generation of the cluster than it has left."""
        return view.lineage != self.last_view.lineage

    def may_bring_back(self, view: View, *, knows_all_stops: bool, is_supervisor: bool = False) -> bool:
        """Return whether an actor that is not known to have been stopped comes back in `view`.

        If its stop could be missing from the log, it comes back only in a new generation.
        """
        if knows_all_stops:
            return True
        if not self.is_new_generation(view):
            return False  # the others have most likely kept it, or else stopped it
        # A node that joins long after a takeover by the store would bring back what the survivors have stopped since.
        return is_supervisor or not is_decided_by_store(self.last_view)


def group_by_parent(rows: Iterable[RegistryRow]) -> RowsByParent:
    """Group rows by their spawned parents. Those of actors under the root or under keyed actors are left out."""
    children: RowsByParent = {}
    for row in rows:
        if row.parent_id is not None:
            children.setdefault(row.parent_id, []).append(row)
    return children


def rows_of_tree(root: RegistryRow, children: RowsByParent) -> Iterator[RegistryRow]:
    """Yield the rows of an actor and of its descendants."""
    yield root
    for child in children.get(root.id, ()):
        yield from rows_of_tree(child, children)


async def for_each_row(rows: list[RegistryRow], work: Callable[[RegistryRow], Coroutine[Any, Any, None]]) -> None:
    """Work on all rows concurrently, beginning only a few in each iteration of the event loop."""
    tasks: list[asyncio.Task[None]] = []
    try:
        for count, row in enumerate(rows, 1):
            tasks.append(asyncio.create_task(work(row)))
            if count % TASKS_PER_SLICE == 0:
                await asyncio.sleep(0)
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()

"""Gives a supervisor that was brought back the children that were added or removed at run time.

A supervisor's code declares only its first children. What `add_child` and `remove_child` have changed since is in the
rows of its tree, which a node has noted at its fence (`revival`). That node goes through the tree from the top, and
sends each supervisor its changes, and which children have finished. All of that is idempotent, so any number of nodes
may do it.

A child that was removed or has finished should not even start. A supervisor that is claimed again has those names in
its row. It carries the names for the inner supervisors too (`with_inner_marks`), because it declares these anew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.delays import delays

from ....actors.ref import SPAWNED
from ....actors.supervision import TEMPORARY
from ....discovery.member import Identity
from ...registry.rows import Row, RowId, row_from_wire
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..declaration import ChildOptions
from ..spawn_state import carried_for, children_of, removed_children, settled_marks, settled_name, spawn_state_of
from .stop_log import origin_in

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..lifecycle import ActorLifecycle

MERGED = " merged"
"""Ends the claim of an actor that was brought back. Watchers take it for the same actor."""

FIRST_RETRY, LAST_RETRY = 0.1, 5.0
"""The shortest and the longest pause, in seconds, while a supervisor is still starting."""

BATCH = 50
"""The most added children in one request."""


def revived(row: Row, by: Identity) -> Row:
    """Return the row with which a node claims an actor again. The actor keeps its origin."""
    origin = origin_in(row.claim)
    claimer = f"{by[0]} {by[1]:x}{MERGED}"
    claim = claimer if origin is None else f"{origin} by {claimer}"
    return replace(row, claim=claim, host=None, version=(0, 0))


def children_by_parent(rows: Iterable[Row]) -> dict[RowId, list[Row]]:
    """Group rows by their spawned parents."""
    children: dict[RowId, list[Row]] = {}
    for row in rows:
        if (parent := row.parent_id) is not None:
            children.setdefault(parent, []).append(row)
    return children


def with_inner_marks(row: Row, children: dict[RowId, list[Row]]) -> Row:
    """Return a row whose notes also say which children the declared supervisors below it must leave out."""
    declared = [child for child in children.get(row.id, ()) if ChildOptions.among(child.notes.removed).is_declared]
    carried = [mark for child in declared for mark in carried_for(with_inner_marks(child, children))]
    if not carried:
        return row
    return replace(row, notes=replace(row.notes, removed=tuple(sorted({*row.notes.removed, *carried}))))


class TreeChanges:
    """Sends the changes of the trees that one node knew, and applies those for its own supervisors."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handler."""
        self._host = host
        self._system = system
        self._lifecycle = lifecycle
        system.serve(rpc.RESTORE_CHILDREN, self._on_restore_children)

    # ---- on the node that has rejoined -----------------------------------------------------------

    async def restore(self, parent: Row, children: dict[RowId, list[Row]], *, with_added: bool) -> None:
        """Repeat the changes of a supervisor and of those below it.

        Args:
            parent: The supervisor's row as it was before the fence.
            children: The rows of then, by parent.
            with_added: Whether added children return too. They must not if their stops may be unknown.
        """
        below = [row for row in children.get(parent.id, ()) if row.is_named and not self._is_stopped(row)]
        added = [with_inner_marks(row, children) for row in below if with_added and _was_added(row)]
        settled = settled_marks(parent.notes)
        # A declared child in whose place another was added must make way for it again.
        added_names = {row.path.removeprefix(f"{parent.path}/") for row in added}
        replaced = [name for name in map(settled_name, settled) if name in added_names]
        removed = [*removed_children(parent.notes), *replaced]
        if removed or settled:
            await self._send(parent.id, removed, settled, [])
        for start in range(0, len(added), BATCH):
            await self._send(parent.id, [], [], added[start : start + BATCH])
        inner = [row for row in below if row.id in children or carried_for(row)]
        await asyncio.gather(*(self.restore(row, children, with_added=with_added) for row in inner))

    async def _send(self, parent: RowId, removed: list[str], settled: list[str], added: list[Row]) -> None:
        name, path = parent
        request = rpc.RESTORE_CHILDREN(name, path, removed, settled, [row.to_wire() for row in added])

        async def attempt() -> TryAgain | None:
            host, _ = await self._lifecycle.registry.find(name, (SPAWNED, path))
            if host is None or not self._lifecycle.offers(host[0], rpc.RESTORE_CHILDREN):
                return None
            return None if await self._system.call(host[0], request) else TryAgain()

        await self._system.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY))

    def _is_stopped(self, row: Row) -> bool:
        return self._lifecycle.stop_exchange.is_stopped(row.actor, origin_in(row.claim))

    # ---- on the supervisor's node ----------------------------------------------------------------

    async def _on_restore_children(
        self, name: str, path: str, removed: list[str], settled: list[str], added: list[list[Any]]
    ) -> bool:
        """Apply changes to a supervisor. Return False if it is not here, or has not declared its children yet."""
        cell = self._host.kinds.named(name).cells.get((SPAWNED, path))
        state = spawn_state_of(cell)
        if cell is None or state is None or cell.life.is_ending_permanently:
            return False
        if not cell.kind.supervises:
            return True  # any other parent spawns its children itself
        if state.declared is None or state.is_declaring:
            return False
        for child_name in removed:
            if (child := _declared_child(cell, child_name)) is not None:
                await self._lifecycle.stop(child, by=cell)
        if not state.restarts:  # a restart gives finished children another run
            for child_name in state.finished_among(set(settled)):
                if (child := _declared_child(cell, child_name)) is not None:
                    await self._lifecycle.spawner.stop(child, supervisors_reason="ended")
        await asyncio.gather(*(self._add(cell, row_from_wire(parts)) for parts in added))
        return True

    async def _add(self, parent: Cell, row: Row) -> None:
        spawner, me = self._lifecycle.spawner, self._lifecycle.registry.me
        ref = spawner.ref(self._host.kinds.named(row.type_name), (SPAWNED, row.path))
        children = children_of(parent)
        if me is None or self._is_stopped(row) or (children is not None and ref in children):
            return
        await spawner.add_again(parent, ref, revived(row, me))


def _declared_child(parent: Cell, name: str) -> Any:
    """Return the ref of the child of this name; None if there is none, or it was added in place of the declared one."""
    children = children_of(parent)
    child = None if children is None else children.by_name.get(name)
    return child if children is not None and child is not None and children.is_declared(child) else None


def _was_added(row: Row) -> bool:
    """Return whether a child was added at run time, and outlives its node."""
    is_added = ChildOptions.among(row.notes.removed).is_declared is False and origin_in(row.claim) is not None
    return is_added and not row.is_local and row.restart is not TEMPORARY

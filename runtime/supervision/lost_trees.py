"""Starts spawned actors again after their lineage has merged into another, or was taken over.

The nodes of that lineage are fenced, and its registry is gone. So each of them notes the actors under the root that it
ran or had a row of, and claims their paths in the other lineage. A path is unique, so an actor starts once, however
many nodes claim it, and not at all if it runs there already. An actor that was stopped has no row.

After a merge, only named supervisors return. A takeover is the loss of some nodes, so all actors return. But a node
that joins long after the takeover would bring back what has been stopped since, and so treats it as a merge.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING

from ringcast.delays import delays
from ringcast.errors import CallError

from ...actors.ref import SPAWNED, display
from ...actors.supervision import TEMPORARY
from ...discovery.cluster_row import is_decided_by_store
from ...discovery.member import View, founded_at
from ..routing.node_calls import Again, NodeCalls
from .spawn_state import spawn_state_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ..activation.host import Host
    from ..registry.registry import Registry
    from ..registry.rows import Row

FIRST_RETRY, LAST_RETRY = 0.5, 30.0
"""The shortest and the longest pause, in seconds, while a tree cannot be started. A new view ends it early."""

MERGED = " merged"
"""Ends the claim of an actor that goes on in another lineage."""

HEIR_SECONDS = 10.0
"""How long after a takeover a joining node still counts as one of its survivors."""


class LostTrees:
    """Brings back the trees that one node knew when it was fenced."""

    def __init__(self, host: Host, system: NodeCalls, registry: Registry) -> None:
        """Have the registry report each fence."""
        self._host = host
        self._system = system
        self._registry = registry
        registry.on_fenced = self._note

    def _note(self, left: View, replicated: Iterable[Row]) -> None:
        kinds = self._host.kinds
        all_return = is_decided_by_store(left)
        of_kinds = (kind.cells for kind in kinds.by_name.values() if kind.supervises or all_return)
        cells = (cell for cells in of_kinds for cell in cells.values() if cell.spawn_state is not None)
        running = [
            state.row for cell in cells if (state := spawn_state_of(cell)) and state.row and not cell.life.is_over
        ]
        roots = {row.id: row for row in chain(running, replicated) if row.parent is None}
        rows = [
            row for row in roots.values() if row.ended is None and not row.is_local and row.restart is not TEMPORARY
        ]
        trees = [row for row in rows if row.is_named and kinds.named(row.type_name).supervises]
        if trees or (rows and all_return):
            self._host.background(self._bring_back(left.lineage, trees, rows if all_return else trees))

    async def _bring_back(self, lineage: str, after_merge: list[Row], after_takeover: list[Row]) -> None:
        while (view := self._view) is None:
            await self._host.wait_for_view(LAST_RETRY)
        if view.lineage != lineage:  # otherwise only this node was lost, and the others have kept the actors
            is_heir = self._host.dates.since(founded_at(view.lineage)) < HEIR_SECONDS
            for row in after_takeover if is_heir else after_merge:
                self._host.background(self._claim(row, lineage))

    @property
    def _view(self) -> View | None:
        """The view of this run, once it has one."""
        return self._host.kinds.view if self._registry.has_view and self._registry.me is not None else None

    async def _claim(self, row: Row, lineage: str) -> None:
        host, registry, actor = self._host, self._registry, display(row.type_name, (SPAWNED, row.path))

        async def attempt() -> Again | None:
            if (view := self._view) is None or (me := registry.me) is None:
                return Again()
            if view.lineage == lineage:
                return None
            claim = replace(row, claim=f"{me[0]} {me[1]:x}{MERGED}", host=None, version=(0, 0))
            try:
                _, is_new = await registry.claim(claim, is_held=False)
            except CallError as error:
                host.log.warning("a spawned actor waits to start in the new lineage", actor=actor, why=str(error))
                return Again()
            if is_new:
                host.log.info("a spawned actor starts again in the new lineage", actor=actor)
            return None

        await self._system.repeat(attempt, delays(FIRST_RETRY, LAST_RETRY))

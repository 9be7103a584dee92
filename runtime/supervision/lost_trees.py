"""Starts supervision trees again after their cluster has merged into another.

The nodes of the cluster that yields are fenced, and its registry is gone. So each of them notes the root supervisors
that it ran or had a row of, and claims their names in the other cluster. A name is unique, so a tree starts once,
however many nodes claim it, and not at all if it runs there already. A tree that was stopped has no row.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING

from ringcast.delays import delays
from ringcast.errors import CallError

from ...actors.ref import SPAWNED, display
from ...actors.supervision import TEMPORARY
from .spawn_state import spawn_state_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ..activation.background import Background
    from ..registry.registry import Registry
    from ..registry.rows import Row

FIRST_RETRY, LAST_RETRY = 0.5, 30.0
"""The shortest and the longest pause, in seconds, while a tree cannot be started. A new view ends it early."""


class LostTrees:
    """Brings back the trees that one node knew when it was fenced."""

    def __init__(self, host: Background, registry: Registry) -> None:
        """Have the registry report each fence."""
        self._host = host
        self._registry = registry
        registry.on_fenced = self._note

    def _note(self, lineage: str, replicated: Iterable[Row]) -> None:
        kinds = self._host.kinds
        cells = (cell for kind in kinds.by_name.values() if kind.supervises for cell in kind.cells.values())
        running = [state.row for cell in cells if (state := spawn_state_of(cell)) and state.row and not state.is_over]
        roots = {row.id: row for row in chain(running, replicated) if row.parent is None and row.is_named}
        for row in roots.values():
            goes_on = row.ended is None and not row.is_local and row.restart is not TEMPORARY
            if goes_on and kinds.named(row.type_name).supervises:
                self._host.background(self._bring_back(row, lineage))

    async def _bring_back(self, row: Row, lineage: str) -> None:
        host, registry, actor = self._host, self._registry, display(row.type_name, (SPAWNED, row.path))
        for pause in delays(FIRST_RETRY, LAST_RETRY):
            view, me = host.kinds.view, registry.me
            if registry.has_view and view is not None and me is not None:
                if view.lineage == lineage:
                    return  # only this node was lost: the others have kept the tree
                claim = replace(row, claim=f"{me[0]} {me[1]:x} merged", host=None, version=(0, 0))
                try:
                    _, is_new = await registry.claim(claim, is_held=False)
                except CallError as error:
                    host.log.warning("a supervisor waits to start in the merged cluster", actor=actor, why=str(error))
                else:
                    if is_new:
                        host.log.info("a supervisor starts again in the merged cluster", actor=actor)
                    return
            await host.wait_for_view(pause)

"""Keeps the registry rows of this node's spawned actors up to date, so that a restart on another node loses nothing.

Three things in a row can change while its actor runs: the notes, the spec (arguments and placement) and the restart
policy. A write is complete when all replicas have it. Each actor has at most one write in flight, and the changes that
are made meanwhile are combined into the next one.
"""

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from ...actors.supervision import TEMPORARY
from ..registry.rows import RegistryRow, RowId
from ..registry.watch_log import changes_between
from .notes_format import options_in
from .spawn_state import SpawnState

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..registry.registry import Registry


class RowWriter:
    """Writes the changes of one node's spawned actors to the registry."""

    def __init__(self, host: HostServices, registry: Registry) -> None:
        self._host = host
        self._registry = registry
        self._writes: dict[RowId, asyncio.Task[None]] = {}

    def write_soon(self, state: SpawnState) -> asyncio.Task[None] | None:
        """Update an actor's row in the background, and return that task; None if the row is up to date."""
        if _outdated_row(state) is None:
            return None
        return self._host.background(self.write(state))

    async def write(self, state: SpawnState) -> None:
        """Update an actor's row, and wait until all replicas have the changes that were made before this call."""
        # A write in flight may lack those, but the next one has them. To wait for later changes too would collect
        # ever more waiting tasks, for as long as changes keep coming.
        for _ in range(2):
            row = _outdated_row(state)
            if row is None:
                return
            task = self._writes.get(row.id)
            if task is None:
                task = self._host.background(self._write_once(state, row))
                self._writes[row.id] = task
            await asyncio.wait([task])

    async def _write_once(self, state: SpawnState, row: RegistryRow) -> None:
        """Send the actor's present notes, spec and restart policy to the leader of its row."""
        notes = state.notes
        spec = state.spec
        restart = state.restart
        me = self._registry.me
        changes = changes_between(row.notes.watching, notes.watching)
        try:
            if me is not None:
                new_row = replace(row, notes=notes, spec=spec, restart=restart)
                is_redeclared = (spec, restart) != (row.spec, row.restart)
                if changes is None or is_redeclared or not await self._registry.amend(new_row, me, changes):
                    await self._registry.noted(new_row, me, is_redeclared=is_redeclared)
        finally:
            # Count it as written in any case, so that it is never retried. A write is refused only if this node's
            # incarnation no longer has the actor.
            if state.row is not None:
                if changes is not None and state.row.notes.watching is not row.notes.watching:
                    # The leader has sent its row meanwhile, which may lack earlier changes. The next write is whole.
                    notes = replace(notes, watching=state.row.notes.watching)
                state.row = replace(state.row, notes=notes, spec=spec, restart=restart)
            del self._writes[row.id]


def _outdated_row(state: SpawnState) -> RegistryRow | None:
    """Return the actor's row if a change still has to be written there, and otherwise None."""
    row = state.row
    if row is None:
        return None
    if (row.spec, row.restart, row.notes) == (state.spec, state.restart, state.notes):
        return None
    never_moves = row.is_local or (row.restart is TEMPORARY and state.restart is TEMPORARY)
    if never_moves and options_in(row.notes) == state.options:
        return None  # only its options matter, which its supervisor reads after a move of its own
    return row

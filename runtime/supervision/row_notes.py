"""Notes: what a spawned actor takes along when it is started elsewhere, kept with its row in the register.

Whoever notes something waits until all copies of the row have it. What several note at a time is
written together: there is one write under way for each actor, and it carries all that is noted by then.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from ..registry.rows import Row, RowId
from .spawn_state import SpawnState

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..registry.registry import Registry


class RowNotes:
    """Writes what the actors of one node note."""

    def __init__(self, host: Host, register: Registry) -> None:
        """Belong to one node."""
        self._host = host
        self._registry = register
        self._writing: dict[RowId, asyncio.Task[None]] = {}

    def note(self, spawn_state: SpawnState) -> None:
        """Have written what has changed, without waiting for it."""
        if _is_behind(spawn_state):
            self._host.background(self.write(spawn_state))

    async def write(self, spawn_state: SpawnState) -> None:
        """Return when the keepers of an actor know what it has noted by now."""
        while (row := _is_behind(spawn_state)) is not None:
            task = self._writing.get(row.id)
            if task is None:
                task = self._writing[row.id] = self._host.background(self._write(spawn_state, row))
            await asyncio.wait([task])

    async def settled(self, row_id: RowId) -> None:
        """Wait for the write that is under way, if there is one: the actor goes on elsewhere."""
        task = self._writing.get(row_id)
        if task is not None:
            await asyncio.wait([task])

    async def _write(self, spawn_state: SpawnState, row: Row) -> None:
        notes, me = spawn_state.notes, self._registry.me
        try:
            if me is not None:
                await self._registry.noted(row.id, me, notes)
        finally:  # if it is no more of this run of the node, others know what it has noted
            if spawn_state.row is not None:
                spawn_state.row = replace(spawn_state.row, notes=notes)
            del self._writing[row.id]


def _is_behind(spawn_state: SpawnState) -> Row | None:
    """Return the row of an actor whose keepers do not know yet what it has noted."""
    return (
        spawn_state.row
        if spawn_state.outlives_its_node and spawn_state.row is not None and spawn_state.row.notes != spawn_state.notes
        else None
    )

"""Saves a spawned actor's `Notes` in its registry row, so they survive a restart on another node.

A write completes when all replicas have it. Each actor has at most one write in flight, and the changes made
meanwhile are combined into the next write.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from ..registry.rows import Row, RowId
from .spawn_state import SpawnState

if TYPE_CHECKING:
    from ..activation.background import Background
    from ..registry.registry import Registry


class RowNotes:
    """Writes the notes of one node's actors to the registry."""

    def __init__(self, host: Background, registry: Registry) -> None:
        """Start with no writes in flight."""
        self._host = host
        self._registry = registry
        self._writing: dict[RowId, asyncio.Task[None]] = {}

    def note(self, spawn_state: SpawnState) -> asyncio.Task[None] | None:
        """Write an actor's notes in the background if they have changed; return the task that does."""
        return self._host.background(self.write(spawn_state)) if _outdated_row(spawn_state) else None

    async def write(self, spawn_state: SpawnState) -> None:
        """Write an actor's current notes, and wait until all replicas have them."""
        while (row := _outdated_row(spawn_state)) is not None:
            task = self._writing.get(row.id)
            if task is None:
                task = self._writing[row.id] = self._host.background(self._write(spawn_state, row))
            await asyncio.wait([task])

    async def settled(self, row_id: RowId) -> None:
        """Wait for the write in flight, if any, before the actor moves to another node."""
        task = self._writing.get(row_id)
        if task is not None:
            await asyncio.wait([task])

    async def _write(self, spawn_state: SpawnState, row: Row) -> None:
        notes, me = spawn_state.notes, self._registry.me
        try:
            if me is not None:
                await self._registry.noted(row.id, me, notes)
        finally:  # never retry: a write is refused only if this incarnation no longer has the actor
            if spawn_state.row is not None:
                spawn_state.row = replace(spawn_state.row, notes=notes)
            del self._writing[row.id]


def _outdated_row(spawn_state: SpawnState) -> Row | None:
    """Return the actor's row if it has notes that still need to be written, otherwise None."""
    row = spawn_state.row
    return row if row is not None and spawn_state.outlives_its_node and row.notes != spawn_state.notes else None

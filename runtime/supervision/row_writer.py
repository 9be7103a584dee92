"""Saves a spawned actor's `Notes` and declaration in its registry row, so they survive a restart on another node.

A write completes when all replicas have it. Each actor has at most one write in flight, and the changes made
meanwhile are combined into the next write.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from ...actors.supervision import TEMPORARY
from ..registry.rows import Row, RowId
from .declaration import ChildOptions
from .spawn_state import SpawnState

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..registry.registry import Registry


class RowWriter:
    """Writes the notes of one node's actors to the registry."""

    def __init__(self, host: HostServices, registry: Registry) -> None:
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

    async def _write(self, spawn_state: SpawnState, row: Row) -> None:
        notes, spec, restart, me = spawn_state.notes, spawn_state.spec, spawn_state.restart, self._registry.me
        try:
            if me is not None:
                new = replace(row, notes=notes, spec=spec, restart=restart)
                await self._registry.noted(new, me, is_redeclared=(spec, restart) != (row.spec, row.restart))
        finally:  # never retry: a write is refused only if this incarnation no longer has the actor
            if spawn_state.row is not None:
                spawn_state.row = replace(spawn_state.row, notes=notes, spec=spec, restart=restart)
            del self._writing[row.id]


def _outdated_row(spawn_state: SpawnState) -> Row | None:
    """Return the actor's row if something still needs to be written there, otherwise None."""
    row = spawn_state.row
    if row is None or (row.spec, row.restart, row.notes) == (spawn_state.spec, spawn_state.restart, spawn_state.notes):
        return None
    if not (row.is_local or row.restart is spawn_state.restart is TEMPORARY):
        return row
    return row if ChildOptions.among(row.notes.removed) != spawn_state.terms else None  # only its supervisor may move

"""Registers the spawned actors again that have outlived every replica of their rows.

Without a row, such an actor would not be found by its name, a second one of that name could start, and it would not
return after the loss of its own node. The actors that were lost together with the rows are known only to their
supervisors' code. So each supervisor of such a tree restarts, which creates its missing children.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from ..routing.node_calls import Again, NodeCalls
from .spawn_state import require_spawn_state, spawn_state_of

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..registry.registry import Registry

RETRY_DELAY = 0.5
"""Seconds until a claim is repeated, or a supervisor is looked at again that was still starting."""


class RecordsLost(Exception):
    """The failure of a supervisor whose children may have been lost without a trace."""


class SurvivorRegistration:
    """Gives the registry the rows of one node's actors, after it has lost their partitions."""

    def __init__(self, host: Host, system: NodeCalls, registry: Registry) -> None:
        """Have the registry report each such loss."""
        self._host = host
        self._system = system
        self._registry = registry
        self._registering: set[asyncio.Task[None]] = set()
        registry.on_rows_lost = self._note

    def _note(self, partitions: frozenset[int]) -> None:
        for cell in self._host.walk():
            if (state := spawn_state_of(cell)) and state.row and state.row.partition in partitions:
                task = self._host.background(self._restore(cell))
                self._registering.add(task)
                task.add_done_callback(self._registering.discard)

    async def registered(self) -> None:
        """Wait until the actors whose rows were lost have new ones."""
        if self._registering:
            await asyncio.wait(list(self._registering))

    async def _restore(self, cell: Cell) -> None:
        state, me = require_spawn_state(cell), self._registry.me

        def is_here() -> bool:
            return cell.is_registered and not cell.life.is_ending_permanently and self._registry.me == me

        async def has_lost_row() -> bool:
            host, _ = await self._registry.find(cell.kind.name, cell.key)
            return host != me

        async def claim() -> None:
            assert state.row is not None, "only an actor with a row is restored"
            host, _ = await self._registry.claim(replace(state.row, host=me, version=(0, 0)), is_held=False)
            if host != me and is_here():  # its name was spawned again meanwhile, and this one yields as in a move
                cell.retire("leaving")

        async def restart() -> Again | None:
            if cell.actor is None or state.is_declaring:
                return Again()
            cell.fail(RecordsLost(f"{cell.name} restarts, because all nodes that knew its tree were lost at once"))
            return None

        if not await self._system.repeat(has_lost_row, RETRY_DELAY, while_=is_here):
            return
        await self._system.repeat(claim, RETRY_DELAY, while_=is_here)
        if cell.kind.supervises:
            self._host.background(self._system.repeat(restart, RETRY_DELAY, while_=is_here))

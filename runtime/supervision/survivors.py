"""Repairs the supervision trees whose registry rows were lost, because all three replicas failed at once.

A *survivor* is a spawned actor that still runs after such a loss. The partition's new leader collects the survivors'
rows before it answers any request, so their names stay taken (`registry.replicas`). But the rows of the actors that
were lost as well are gone for good, and the leader cannot act on what it does not know. So each survivor's node does:

* It stops an unnamed child whose parent was lost. A new parent spawns its own, and knows nothing of this one.
* It restarts a supervisor. Only the supervisor's code knows the children that are missing.

A leader collects no rows from a node that takes no part in replication, such as one that accepts no connections. A
survivor therefore also looks itself up whenever its row may have been lost, and claims its name again if it was. A
spawn of that name can get there first, and the survivor then yields.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from ...actors.ref import SPAWNED
from ..registry.claim_ids import parent_activation_of
from ..routing.node_calls import NodeCalls, TryAgain
from ..transport import rpc
from .spawn_state import require_spawn_state

if TYPE_CHECKING:
    from ...discovery.member import Identity
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..registry.registry import Registry
    from ..registry.rows import RegistryRow

RETRY_DELAY = 0.5
"""Seconds until a registry request is repeated, or a supervisor that was still starting is checked again."""


class RecordsLost(Exception):
    """The failure of a supervisor whose children may have been lost without a trace."""


class SurvivorRepair:
    """Looks after the spawned actors of one node when the registry has lost their rows."""

    def __init__(self, host: Host, node_calls: NodeCalls, registry: Registry) -> None:
        """Have the registry report each such loss."""
        self._host = host
        self._node_calls = node_calls
        self._registry = registry
        self._repairs: dict[Cell, asyncio.Task[None]] = {}
        self._certainly_lost: set[Cell] = set()
        """The actors under repair whose rows a leader has asked for. The others may turn out to have kept theirs."""
        registry.on_rows_lost = self._start_repairs

    def _start_repairs(self, partitions: Iterable[int], is_certain: bool) -> None:
        """Start a repair for each local actor in these partitions, unless one is in progress."""
        for partition in sorted(partitions):
            for row in self._registry.running.rows(partition):
                cell = self._host.classes.named(row.type_name).cells.get((SPAWNED, row.path))
                if cell is None:
                    continue  # a fence is removing it
                if is_certain:
                    self._certainly_lost.add(cell)
                if cell not in self._repairs:
                    self._repairs[cell] = self._host.background(self._repair(cell, row))

    async def wait_until_registered(self) -> None:
        """Wait until the registry has a row again for each survivor on this node."""
        if self._repairs:
            await asyncio.wait(list(self._repairs.values()))

    async def _repair(self, cell: Cell, row: RegistryRow) -> None:
        """Find out whether an actor's row was lost. If so, register the actor, and stop or restart it as needed."""
        me = self._registry.me
        is_here = partial(self._is_still_here, cell, me)

        async def lacks_row() -> bool:
            host, _ = await self._registry.find(cell.actor_class.name, cell.key)
            return host != me

        try:
            # The answer comes only once the leader has heard from all members. So by then, this node's view lacks
            # the nodes that were lost together with the rows.
            must_claim = await self._node_calls.repeat(lacks_row, RETRY_DELAY, while_=is_here)
            if not is_here() or not (must_claim or cell in self._certainly_lost):
                return
            if self._has_lost_its_parent(row):
                self._node_calls.post(self._host.node_id, rpc.STOP(cell.actor_class.name, cell.key))
                return
            if must_claim:
                await self._node_calls.repeat(partial(self._claim_again, cell, me), RETRY_DELAY, while_=is_here)
            if cell.actor_class.supervises:
                restart = partial(_restart_supervisor, cell)
                self._host.background(self._node_calls.repeat(restart, RETRY_DELAY, while_=is_here))
        finally:
            del self._repairs[cell]
            self._certainly_lost.discard(cell)

    def _is_still_here(self, cell: Cell, me: Identity | None) -> bool:
        """Return whether an actor is neither ending nor moving, and this node is still the incarnation `me`."""
        return cell.is_registered and not cell.life.is_ending_permanently and self._registry.me == me

    def _has_lost_its_parent(self, row: RegistryRow) -> bool:
        """Return whether a row is that of an unnamed child which must end, because its parent's node is gone."""
        # Only the row of an unnamed child of a spawned actor names its parent's node. `ends_child` is False if the
        # parent is temporary or node-local. Such a child runs on, because nothing would replace it.
        parent = parent_activation_of(row)
        if parent is None or not parent.ends_child:
            return False
        parent_node, _ = parent.host
        return self._registry.identity_of(parent_node) != parent.host

    async def _claim_again(self, cell: Cell, me: Identity | None) -> None:
        """Give the registry a survivor's row. If another actor has taken its name meanwhile, end the survivor."""
        row = require_spawn_state(cell).row
        assert row is not None, "only an actor with a row is repaired"
        host, _ = await self._registry.claim(replace(row, host=me, version=(0, 0)), is_held=False)
        if host != me and self._is_still_here(cell, me):
            cell.retire("leaving")  # as in a move, so that its messages and watchers follow the name


async def _restart_supervisor(cell: Cell) -> TryAgain | None:
    """Fail a supervisor, so that its restart creates the missing children. Ask for a retry while it is starting."""
    if cell.actor is None or require_spawn_state(cell).is_declaring:
        return TryAgain()
    cell.fail(
        RecordsLost(
            f"{cell.name} restarts, because all nodes that knew its tree were lost at once; "
            "the restart creates its declared children again"
        )
    )
    return None

"""Gives a living actor other arguments and another placement. Its ref, mailbox and watchers stay.

It restarts if its arguments differ, and moves if its node no longer fits. `wishes` decides that for the root's actors.
For a child, only its parent asks, so the parent's first spawn of the name on each node decides.
"""

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast._timing.delays import delays
from ringcast.errors import CallError

from ....actors.ref import ActorRef
from ....actors.supervision import Restart
from ...registry.specs import have_same_placement
from ...routing.node_calls import FIRST_RETRY, LAST_RETRY, NodeCalls, TryAgain
from ...transport import rpc
from ..spawn_state import require_spawn_state, spawn_state_of
from ..spawning.arguments import changed_argument

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...registry.rows import RegistryRow
    from ..supervision import Supervision


class SpecReplacer:
    """Both ends of the RPC method `REPLACE_SPEC`."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        node_calls.serve(rpc.REPLACE_SPEC, self._on_replace_spec)

    # ---- on the node that spawns -----------------------------------------------------------------

    async def replace_in_row(self, row: RegistryRow, spec: bytes, restart: Restart) -> bool:
        """Change an actor of the root. Return False if it is no longer as `row` says.

        Raises:
            CallError: If its node does not answer.
        """
        if row.host is not None and self._registry.identity_of(row.host[0]) == row.host:
            request = rpc.REPLACE_SPEC(*row.actor, row.spec, spec, restart.value)
            if await self._node_calls.call(row.host[0], request):
                return True
        await self._replace_while_waiting(row, spec)
        return False

    async def replace_child(self, row: RegistryRow, node: str | None) -> None:
        """Change the child that a spawn has found on `node`, or else follow it. `row` is what the spawn asks for."""
        with contextlib.suppress(CallError):
            if await self._try_child(row, node):
                return
        me = self._registry.me

        async def attempt() -> TryAgain | None:
            host, _ = await self._registry.find(*row.actor)
            is_done = host is None or await self._try_child(row, host[0])
            return None if is_done else TryAgain()

        async def follow() -> None:
            pauses = delays(FIRST_RETRY, LAST_RETRY)
            await self._node_calls.repeat(attempt, pauses, while_=lambda: self._registry.me == me)

        self._host.background(follow())

    async def _try_child(self, row: RegistryRow, node: str | None) -> bool:
        """Send the change to a child's node. Return False if the child is not there."""
        if node is None:
            await self._replace_while_waiting(row, row.spec)
            return True
        return await self._node_calls.call(node, rpc.REPLACE_SPEC(*row.actor, None, row.spec, row.restart.value))

    async def _replace_while_waiting(self, row: RegistryRow, spec: bytes) -> None:
        """Change an actor that waits for a node. Its leader takes the spec from a claim like a supervisor's."""
        _, is_new = await self._registry.claim(replace(row, spec=spec, host=None, claim=f"-{row.claim}"), is_held=True)
        if is_new:  # it has just been stopped, and nobody would start this one
            type_name, key = row.actor
            await self._supervision.stopper.stop(self._host.classes.ref_by_name(type_name, key, self._host.node_id))

    # ---- on the actor's node ---------------------------------------------------------------------

    async def _on_replace_spec(self, type_name: str, key: Any, old: bytes | None, spec: bytes, restart: str) -> bool:
        """Change an actor. Return False if it is not here, or has another spec than `old`."""
        supervision = self._supervision
        codec = self._host.codec
        cell = supervision.local_cell(type_name, key)
        state = spawn_state_of(cell)
        if cell is None or state is None or cell.life.is_ending_permanently or old not in (None, state.spec):
            return False
        if not state.outlives_its_node:
            return True

        changed = changed_argument(codec, state.spec, spec, spec)
        has_other_placement = not have_same_placement(codec, state.spec, spec)
        can_restart = changed is not None and supervision.redeclarer.store_spec(cell, spec)
        state.spec = spec
        self._set_policy(cell, Restart(restart))
        if has_other_placement and (supervision.devices.is_outdated(cell) or not supervision.transfers.fits_here(spec)):
            supervision.transfers.place_again(cell)
        elif can_restart and not (state.is_down and state.parent is not None):  # a child that is down awaits its turn
            self._host.log.info("an actor restarts with another spawn's arguments", actor=cell.name, differs=changed)
            self._host.background(self._restart(cell))
        await supervision.row_writer.write(state)
        return True

    def _set_policy(self, cell: Cell, restart: Restart) -> None:
        state = require_spawn_state(cell)
        if state.restart is restart:
            return
        state.restart = restart
        if state.parent is None:
            self._supervision.supervisors.root.set_restart(cell.me, restart)

    async def _restart(self, cell: Cell) -> None:
        await self._supervision.restart_spawned(cell)


def is_first_spawn_by(parent: Cell, child: ActorRef, *, was_child: bool) -> bool:
    """Return whether a parent asks for a child for the first time on this node, and record that it has."""
    state = parent.spawn_state
    if state is not None and state.inherited and child in state.inherited:
        state.inherited.remove(child)
        return True
    return not was_child

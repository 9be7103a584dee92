"""`Supervisor.add_child` with ``wait=True``: a child's first start, whose failure is the caller's.

The child is created without a start. Its node then starts it, and ends it if that fails, without reporting a failure.
So the supervisor's rules know nothing of this, and a caller that stops waiting changes nothing.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, ActorStopped, CodecError, Unreachable

from ....actors.ref import ActorRef, display
from ...transport import rpc
from ..rules.directives import StartChild
from ..spawn_state import require_spawn_state

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..lifecycle import ActorLifecycle


class FirstStarts:
    """Both ends of the RPC method `FIRST_START`."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handler."""
        self._host = host
        self._lifecycle = lifecycle
        self._outcomes: dict[Cell, asyncio.Future[list[Exception] | None]] = {}
        """For each start in progress: no error, its error, or None if the actor has left this node."""
        system.serve(rpc.FIRST_START, self._on_first_start)

    async def wait(self, parent: Cell, child: ActorRef, where: str | None) -> None:
        """Start a new child that is held on a node, or has found none. Raise why it did not start."""
        errors: list[Exception] = []

        async def start() -> None:
            errors.extend(await self._start(parent, child, where))

        with self._lifecycle.lookups.while_waiting(parent, child):
            await asyncio.shield(self._host.background(start()))
        if errors and isinstance(errors[0], parent.kind.actor.failures):  # it would fail the supervisor
            raise _not_started(display(child._type_name, child._key), where, errors[0]) from errors[0]
        if errors:
            raise errors[0]

    async def _start(self, parent: Cell, child: ActorRef, where: str | None) -> list[Exception]:
        supervisors, actor = self._lifecycle.supervisors, display(child._type_name, child._key)
        children = supervisors.ensure_children(parent)
        if where is None:
            await self._lifecycle.spawner.stop(child)
            what = f"{actor} was not started, because no node fits its placement: start one, or add it without wait"
            errors: list[Exception] | None = [Unreachable(what, certainty=NOT_SENT, actor=actor)]
        elif self._lifecycle.offers(where, rpc.FIRST_START):
            errors = await supervisors.call_host_of(child, rpc.FIRST_START(child._type_name, child._key))
        else:  # a node of an earlier release can only start it
            supervisors.execute(parent, children, [StartChild(child, 0.0, None, 0)])
            return []
        if errors is None:
            errors = [ActorStopped(f"{actor} has ended before it was up", certainty=NOT_SENT, actor=actor, node=where)]
        if errors:
            supervisors.execute(parent, children, children.gone(child))
        return errors

    async def _on_first_start(self, name: str, key: Any) -> list[Exception] | None:
        """Start an actor. Return no error once it is up, or its error once it has ended; None if it is not here."""
        cell = self._host.kinds.named(name).cells.get(key)
        if cell is None or cell.life.is_ending_permanently:
            return None
        if not require_spawn_state(cell).is_down:
            return []
        if (outcome := self._outcomes.get(cell)) is None:
            outcome = self._outcomes[cell] = self._host.loop.create_future()
            self._lifecycle.supervisors.child_side.revive(name, key, 0.0, None, 0, False)
        if errors := await asyncio.shield(outcome):
            while cell.is_registered:
                await self._host.wait_until_retired(cell)
            await self._lifecycle.spawner.reported(name, key)
        return errors

    def started(self, cell: Cell) -> None:
        """Note that an actor is up."""
        if (outcome := self._outcomes.pop(cell, None)) is not None:
            outcome.set_result([])

    def removed(self, cell: Cell) -> None:
        """Note that an actor has left this node."""
        if (outcome := self._outcomes.pop(cell, None)) is not None:
            outcome.set_result(None)

    def failed(self, cell: Cell, error: BaseException) -> bool:
        """End an actor whose failure is that of an awaited first start, and return whether it was."""
        if (outcome := self._outcomes.pop(cell, None)) is None:
            return False
        outcome.set_result([self._sendable(cell, error)])
        self._lifecycle.supervisors.child_side.end(cell.kind.name, cell.key)
        return True

    def _sendable(self, cell: Cell, error: BaseException) -> Exception:
        if isinstance(error, Exception):
            try:
                self._host.codec.copy(error)
            except CodecError:
                pass
            else:
                return error
        return _not_started(cell.name, self._host.node_id, error)


def _not_started(actor: str, node: str | None, error: BaseException) -> ActorStopped:
    what = f"{actor} could not be started: {type(error).__name__}: {error}; the log of its node has the traceback"
    return ActorStopped(what, certainty=NOT_SENT, actor=actor, node=node)

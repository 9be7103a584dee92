"""``stop``, on the node of the caller: finds the actor's node, and repeats the order while the actor moves.

`trees.child_side` carries the order out on that node.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, CallTimeout, Unreachable

from ....actors.ref import ActorRef, display, require_ref
from ...activation.lifecycle.life import EndReason
from ...registry.rows import may_lack_row
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain
from ...transport import rpc
from ..child_events import ChildEvent
from .departures import REPORT_TIMEOUT

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ..actor_ids import ActorId
    from ..supervision import Supervision

RETRY_DELAY = 0.02
"""Seconds between attempts while the registry catches up with an actor that has just ended or moved."""

LEAVE_DELAY = 1.0
"""Seconds for which a leaving node may remain a member after closing its connections."""


class ActorStopper:
    """Carries out the stops that are asked for on one node."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry

    async def stop(self, ref: Any, *, supervisors_reason: EndReason | None = None) -> None:
        """Stop an actor permanently, and wait until it has ended. A keyed actor is deactivated.

        Args:
            ref: The actor.
            supervisors_reason: Given if its supervisor stops it, and passed to its `on_stop`. Such an order is repeated
                until the actor has ended, whatever fails.

        Raises:
            CallError: If the actor's node stays a member, but does not answer.
            WrongArguments: If the ref is keyed, and its key is the name of a spawned actor, which goes on running.
        """
        target = require_ref(ref, "stop")
        is_keyed = target._node is None
        if is_keyed:
            await self.deactivate(target._type_name, target._key)
            await self._supervision.namesakes.refuse_ref(target)
            return
        if supervisors_reason is None:
            order = rpc.STOP(target._type_name, target._key)
        else:
            order = rpc.STOP_CHILD(target._type_name, target._key, supervisors_reason, True)
        await self._stop_spawned(target, order, is_by_supervisor=supervisors_reason is not None)

    async def stop_temporary_child(self, parent: Cell, child: ActorRef) -> None:
        """Stop an unnamed temporary child for its parent. The reply stands for the child's report of its end."""
        order = rpc.STOP_CHILD(child._type_name, child._key, "stopped", True)

        async def stop_and_forget(*, is_by_supervisor: bool) -> None:
            await self._stop_spawned(child, order, is_by_supervisor=is_by_supervisor)
            children = parent.children
            if children is not None:
                self._supervision.report_handler.handle_event(parent, children, child, ChildEvent.GONE, "stopped")

        try:
            await stop_and_forget(is_by_supervisor=False)
        except CallError, asyncio.CancelledError:
            if self._host.ended is None:  # The order may have arrived, and the child then reports nothing.
                self._host.background(stop_and_forget(is_by_supervisor=True))
            raise

    async def _stop_spawned(self, ref: ActorRef, order: rpc.RpcRequest[bool | None], *, is_by_supervisor: bool) -> None:
        """Send the order to the actor's last known node, and follow the actor until some node has stopped it."""
        node = self._registry.known_host(ref)
        last_tried: str | None = None
        has_answered = True

        async def attempt() -> TryAgain | None:
            nonlocal node, last_tried, has_answered
            if node is None or node == last_tried:
                # The leader of the row ends an actor that waits for a node, since no node could.
                host, _ = await self._registry.find(ref._type_name, ref._key, or_end=True)
                if host is not None:
                    node, _ = host
                elif node is None or has_answered or node not in self._host.members or not may_lack_row(ref._key):
                    if not is_by_supervisor:
                        await self._record_stop_of_name((ref._type_name, ref._key))
                    return None  # The actor has ended: it has no row, and no silent node can have it without one.
                if node == last_tried:  # the leader does not know yet that the actor has left that node
                    await self._host.wait_for_view(RETRY_DELAY)
            is_second_try = node == last_tried
            last_tried = node
            has_answered = False
            try:
                was_there = await self._node_calls.call(node, order) is not None
            except CallError as error:
                if is_by_supervisor or node not in self._host.members:
                    return TryAgain()
                if isinstance(error, CallTimeout) and await self._is_responsive(node):
                    return TryAgain()  # a tree takes its time to stop, but each of its steps has a limit
                if is_second_try or not isinstance(error, Unreachable):
                    raise
                return TryAgain(LEAVE_DELAY)  # the node may be leaving, and the actor is then found elsewhere
            has_answered = True
            return None if was_there else AT_ONCE

        await self._node_calls.repeat(attempt, RETRY_DELAY, despite=())

    async def deactivate(self, type_name: str, key: Any) -> None:
        """Have a keyed actor's owner deactivate it. During a network split, make sure that the stop is logged."""
        actor_class = self._host.classes.named(type_name)
        actor = type_name, key
        stop_log = self._supervision.stop_exchange.log
        # This is just after the actor's last logged stop, or 0. So it changes if the order below is logged.
        last_stop_before = stop_log.time_for(actor, 0)
        await self._stop_on_owner(type_name, key)
        was_logged = stop_log.time_for(actor, 0) != last_stop_before
        # Only three nodes know that an actor is always on, and all of them may be on the other side of a split.
        if self._supervision.revival.may_be_split and not was_logged and not actor_class.is_durable:
            await self._record_stop_of_name(actor)

    async def _stop_on_owner(self, type_name: str, key: Any) -> None:
        """Send the order to a keyed actor's owner, and again if the actor has moved before it arrives.

        Raises:
            Unreachable: If this node and the other one go on disagreeing about the owner.
        """
        classes = self._host.classes
        node_calls = self._node_calls
        deadline = monotonic() + node_calls.timeout

        async def attempt() -> TryAgain | None:
            owner = classes.owner(classes.named(type_name), key, None)
            if not node_calls.can_call(owner, rpc.STOP_IF_OWNED):  # Limited nodes lack the method.
                await node_calls.call(owner, rpc.STOP(type_name, key))
                return None
            if await node_calls.call(owner, rpc.STOP_IF_OWNED(type_name, key)):
                return None
            if monotonic() < deadline:
                return TryAgain()
            actor = display(type_name, key)
            what = f"{actor} was not stopped, because it is moving to or from node {owner}: stop it again"
            raise Unreachable(what, certainty=NOT_SENT, actor=actor, node=owner)

        await node_calls.repeat(attempt, RETRY_DELAY, despite=())

    async def _record_stop_of_name(self, actor: ActorId) -> None:
        """Log the stop of an actor that runs nowhere here, because a node that is away could bring it back."""
        stop_exchange = self._supervision.stop_exchange
        stop_exchange.record(actor, None, after_ms=self._supervision.revival.spawned_at_ms(actor))
        await stop_exchange.wait_until_announced()

    async def _is_responsive(self, node: str) -> bool:
        """Return whether a node answers a trivial request."""
        try:
            await self._node_calls.call(node, rpc.LOAD(), seconds=min(REPORT_TIMEOUT, self._node_calls.timeout))
        except CallError:
            return False
        return True

"""Finds the node of a child or of a supervisor, and sends requests that follow it when it moves."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CallError, NodeStopped

from ....actors.ref import SPAWNED, ActorRef, display
from ...routing.node_calls import AT_ONCE, NodeCalls, TryAgain

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...registry.rows import RowId
    from ...transport.rpc import RpcMethod, RpcRequest
    from ..supervision import Supervision


STALE_DELAY = 0.005
"""Seconds until the next attempt to reach an actor that has just left its node."""

RETRY_DELAY = 1.0
"""Seconds until an unanswered request is retried. A new view ends the wait early."""

LOOKUP_GRACE = 0.5
"""Seconds that the last member to leave waits for a location. An actor without a node cannot get one any more."""


class RelativeLocator:
    """Reaches the children and supervisors of one node's actors."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._supervision = supervision
        self._registry = supervision.registry
        self._lookup_timeouts: dict[asyncio.Timeout, None] = {}
        """The timeouts of the pending lookups. They have no deadline until `fail_waits_for_hosts` sets one."""

    # ---- without a lookup ------------------------------------------------------------------------

    def cell_of(self, ref: ActorRef) -> Cell | None:
        """Return the cell that an actor has on this node, if any."""
        return self._host.classes.named(ref._type_name).cells.get(ref._key)

    def is_here(self, ref: ActorRef) -> bool:
        """Return whether an actor runs on this node, or is a keyed actor that would be activated here."""
        if self.cell_of(ref) is not None:
            return True
        is_keyed = ref._node is None
        return is_keyed and self.probable_node(ref) == self._host.node_id

    def probable_node(self, ref: ActorRef) -> str | None:
        """Return the owner of a keyed actor, or the member on which a spawned one was last seen; None if unknown."""
        if ref._node is None:
            classes = self._host.classes
            return classes.owner_or_none(classes.named(ref._type_name), ref._key)
        return self._registry.known_host(ref)

    def node_for_batch(self, ref: ActorRef, method: RpcMethod[..., Any]) -> str | None:
        """Return an actor's node if that is a connected peer which supports `method`, a request about several actors.

        Otherwise return None, and the caller uses single requests, which can wait and follow a move.
        """
        node = self.probable_node(ref)
        if node is None or node == self._host.node_id or not self._node_calls.peers.is_up(node):
            return None
        return node if self._node_calls.can_call(node, method) else None

    # ---- with a lookup ---------------------------------------------------------------------------

    async def locate(self, ref: ActorRef, *, afresh: bool = False) -> str:
        """Return the id of an actor's node, waiting until it has one. `afresh` ignores its last known location.

        Raises:
            NodeStopped: If the actor has no node, and cannot get one because the last member is leaving.
            CallError: If it has ended, or the registry cannot be asked.
        """
        if not afresh and ref._node:
            known = self._registry.known_host(ref)
            if known:
                return known
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._lookup_timeouts[timeout] = None
                if self.is_last_member_leaving():
                    timeout.reschedule(self._host.loop.time() + LOOKUP_GRACE)
                return await self._registry.locate(ref, afresh=afresh)
        except TimeoutError:
            if not timeout.expired():
                raise
            raise self.no_host_error(ref._type_name, ref._key) from None
        finally:
            self._lookup_timeouts.pop(timeout, None)

    async def call_host_of[R](
        self, ref: ActorRef, request: RpcRequest[R], *, is_obsolete: Callable[[], bool] = lambda: False
    ) -> R | None:
        """Send a request to an actor's current node, and repeat it until that node answers.

        An answer of None means that the actor is not there, and it is looked up again.

        Returns:
            The answer; None if the actor has ended, or once `is_obsolete()` is true.
        """
        node = ""

        async def attempt() -> R | TryAgain | None:
            nonlocal node
            last_tried = node
            try:
                node = await self.locate(ref, afresh=bool(last_tried))
            except CallError:
                return None
            if is_obsolete():
                return None
            if node == last_tried:  # the leader does not know yet that the actor has left that node
                await self._host.wait_for_view(STALE_DELAY)
            answer = await self._node_calls.call(node, request)
            return AT_ONCE if answer is None else answer

        return await self._node_calls.repeat(attempt, RETRY_DELAY)

    # ---- when the whole cluster stops ------------------------------------------------------------

    def is_last_member_leaving(self) -> bool:
        """Return whether this node is leaving and no member can take over its actors."""
        return self._host.is_leaving and not self._supervision.departures.has_successors()

    def fail_waits_for_hosts(self) -> None:
        """Fail the pending spawns, and soon the pending lookups, if this is the last member and it is leaving.

        They would wait for a node for ever, and so keep this one from stopping.
        """
        if not self.is_last_member_leaving():
            return

        def error_for(row_id: RowId) -> NodeStopped:
            type_name, path = row_id
            return self.no_host_error(type_name, (SPAWNED, path))

        self._registry.requests.fail_claims(error_for)
        for timeout in self._lookup_timeouts:
            if timeout.when() is None:
                timeout.reschedule(self._host.loop.time() + LOOKUP_GRACE)

    def no_host_error(self, type_name: str, key: Any) -> NodeStopped:
        """Return the error for an actor that cannot start, because the last member is leaving."""
        actor = display(type_name, key)
        node = self._host.node_id
        why = f"{actor} was not started: node {node} leaves the cluster, and no other node can run it"
        return NodeStopped(why, certainty=NOT_SENT, actor=actor, node=node)

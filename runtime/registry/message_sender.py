"""Sends the registry's replication messages, with one batch for each member in each iteration of the event loop.

When a node joins, it has messages to exchange with every member. To spread out the handshakes, the newer member of each
pair connects, to one peer after another, and the older member waits for that connection.

A write takes one request for each follower. The acknowledgement comes in its reply, and the deletion of an ended row
waits briefly for another message to travel with.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING

from ringcast.errors import CallError

from ...discovery.member import View
from ..transport import rpc
from .messages import BATCH, Digests, Forget, InSync, Message, Offer, OfferAck, Put, PutAck, Rows, cost_in_rows, to_wire

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..routing.node_calls import NodeCalls

DIALS_AFTER = 0.05
"""Seconds before a new member starts to connect to the others, which are still busy with the new view."""
DIALS_EVERY = 0.02
"""Seconds between two of these connections, because each handshake costs both sides CPU time."""
JOIN_WAIT = 0.25
"""Seconds that a member waits for a newer member to connect, before it connects itself."""
DELETION_WAIT = 0.05
"""The most seconds that a `Forget` waits for another message. Nobody waits for it, and even its loss is safe."""

_ROUTINE_MESSAGES = (Offer, OfferAck, Digests, InSync)
"""The messages that all members exchange after every view. They carry no rows."""


class ReplicationSender:
    """The unsent replication messages of one node."""

    def __init__(
        self,
        host: HostServices,
        node_calls: NodeCalls,
        schedule_flush: Callable[[], None],
        receive: Callable[[str, list[rpc.Parts]], Awaitable[None]],
    ) -> None:
        """Create the sender.

        Args:
            host: The node's services.
            node_calls: Makes the RPCs.
            schedule_flush: Must have `flush` called in the next iteration of the event loop.
            receive: Takes the messages that a member has sent in a reply.
        """
        self._receive = receive
        self._host = host
        self._node_calls = node_calls
        self._schedule_flush = schedule_flush
        self._queues: dict[str, deque[Iterator[Message]]] = {}
        """The unsent messages by member, each as an iterator over its parts."""
        self._acknowledgements: dict[str, list[PutAck]] = {}
        """By member, those that a reply may still take. The next `flush` queues the rest."""
        self._deletions_due: dict[str, float] = {}
        """For each member whose queue has only deletions, the time at which they are sent alone."""
        self._connect_at: dict[str, float] = {}
        """The earliest time at which a message may open a connection, by member."""
        self._timer: asyncio.TimerHandle | None = None

    def on_view(self, view: View, now: float) -> None:
        """Stagger the connections to members that are new to this node, and drop the messages for those that left."""
        me = view.member(self._host.node_id)
        assert me is not None, "the view must include this node"
        others = [member for member in view.members if member.id != me.id]
        connect_at = {member.id: now + JOIN_WAIT for member in others}
        older = [member.id for member in others if member.seniority < me.seniority]
        for position, node in enumerate(older):
            connect_at[node] = now + DIALS_AFTER + position * DIALS_EVERY
        # Members of the previous view keep their times, or each view would delay them again.
        self._connect_at = {node: self._connect_at.get(node, at) for node, at in connect_at.items()}
        self._queues = {node: queue for node, queue in self._queues.items() if node in connect_at}
        for node in self._acknowledgements.keys() - connect_at.keys():
            del self._acknowledgements[node]
        self._deletions_due.clear()

    def on_connected(self, node: str) -> None:
        """Have the messages sent that have waited for a connection to a member."""
        if node in self._queues:
            self._schedule_flush()

    def add(self, node: str, message: Message, now: float) -> None:
        """Queue a message for the next `flush`, so that it shares a call with the member's other messages."""
        if isinstance(message, PutAck):
            self._acknowledgements.setdefault(node, []).append(message)
        else:
            self._queue(node, message, now)

    def take_acknowledgements(self, node: str) -> list[rpc.Parts]:
        """Remove and encode the unsent acknowledgements for a member, which the caller sends in a reply."""
        return [to_wire(message) for message in self._acknowledgements.pop(node, ())]

    def _queue(self, node: str, message: Message, now: float) -> None:
        if not isinstance(message, Forget) or len(message.rows) >= BATCH:
            self._deletions_due.pop(node, None)
        elif node not in self._queues:
            self._deletions_due[node] = now + DELETION_WAIT
        self._queues.setdefault(node, deque()).append(self._parts(message, node))

    def _parts(self, message: Message, node: str) -> Iterator[Message]:
        """Yield a message, in parts if it has a whole partition, whose encoding could block the event loop."""
        if not isinstance(message, Rows) or not self._reads_batches(node):
            yield message
            return
        for part in message.parts(BATCH):
            if part.view != self._host.view_number:
                return  # the receiver would ignore the rest
            yield part

    def _reads_batches(self, node: str) -> bool:
        """Return whether a member takes rows in parts and as tables. A limited node does not."""
        return rpc.reads_batches(self._host.members.get(node))

    def discard(self, node: str) -> None:
        """Drop the messages for a member that is excluded from replication, and must not see any rows."""
        self._queues.pop(node, None)
        self._acknowledgements.pop(node, None)

    def flush(self, now: float) -> None:
        """Send a batch to each member that is connected or may be dialled by now. Set a timer for the others."""
        for node, acknowledgements in self._acknowledgements.items():
            for message in acknowledgements:
                self._queue(node, message, now)
        self._acknowledgements.clear()

        postponed_until: list[float] = []
        for node in list(self._queues):
            connect_at = self._connect_at.get(node, 0.0)
            if now < connect_at and not self._node_calls.peers.is_up(node):
                postponed_until.append(connect_at)
            elif now < self._deletions_due.get(node, now):
                postponed_until.append(self._deletions_due[node])
            else:
                self._send_batch(node)
        self.cancel_timer()
        if postponed_until:
            self._timer = self._host.loop.call_later(min(postponed_until) - now, self._schedule_flush)

    def _send_batch(self, node: str) -> None:
        """Send a member its next messages, with about `BATCH` rows in all. The rest waits for the next iteration."""
        queue = self._queues[node]
        messages: list[Message] = []
        cost = 0
        while queue and cost <= BATCH:
            part = next(queue[0], None)
            if part is None:
                queue.popleft()
            else:
                messages.append(part)
                cost += cost_in_rows(part)
        if messages:
            self._send(node, messages)
        if queue:
            self._schedule_flush()
        else:
            del self._queues[node]

    def _send(self, node: str, messages: list[Message]) -> None:
        """Send messages in one RPC. A failure is ignored, because the protocol repeats what is not answered."""
        as_table = self._reads_batches(node)
        encoded = [to_wire(message, as_table) for message in messages]
        request = rpc.REGISTER(self._host.node_id, encoded)
        if all(isinstance(message, _ROUTINE_MESSAGES) for message in messages):
            self._node_calls.notify(node, request)  # cheaper, since it asks for no reply
        elif any(isinstance(message, Put) for message in messages):
            self._node_calls.run_posted(self._send_writes(node, encoded))
        else:
            self._node_calls.post(node, request)  # a node that leaves waits until these have arrived

    async def _send_writes(self, node: str, encoded: list[rpc.Parts]) -> None:
        with contextlib.suppress(CallError):
            request = rpc.REGISTER_AND_ACKNOWLEDGE(self._host.node_id, encoded)
            await self._receive(node, await self._node_calls.call(node, request))

    def cancel_timer(self) -> None:
        """Cancel the timer for the postponed messages, before it is set again or the node stops."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

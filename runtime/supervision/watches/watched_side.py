"""On the target's node: tracks the watches on its actors, and notifies the watchers' nodes when an actor ends.

If a watcher's node is lost, its watches are dropped here. The node that takes them over registers them again.

Members accept replies from a limited node, but no notices of an actor's end. The watcher's node therefore long-polls a
limited node with the RPC method `END_OF`.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, Unreachable

from ....actors.ref import is_spawned
from ....discovery.member import Identity, View
from ...activation.lifecycle.life import STOPPED_REASONS, EndReason
from ...flow.slices import CHECK, TASK, SlicedWork, consume
from ...transport import rpc
from ..rejoining.stop_log import is_revived_claim
from ..spawn_state import spawn_state_of

if TYPE_CHECKING:
    from ...activation.host_services import HostServices
    from ...routing.node_calls import NodeCalls
    from ..actor_ids import ActorId
    from ..supervision import Supervision

POLL_TIMEOUT = 2.0
"""Seconds until a limited node answers a poll with "not ended yet". Each new poll costs a message."""

_WatchId = tuple[str, int]
"""The id of the watcher's node, and the number that the watch has there."""

_Watches = dict[_WatchId, "Identity | None"]
"""The watches on one actor, each with the node incarnation that it ends with.

A watch of application code has none, because it lasts across the incarnations of its node.
"""


class WatchedSide:
    """The watches that others hold on the actors of one node."""

    def __init__(self, host: HostServices, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._supervision = supervision
        self._node_calls = node_calls
        self._watchers: dict[ActorId, _Watches] = {}
        self._notifying = 0
        """The number of ended actors whose watchers are still being notified."""
        self._polled_ends: dict[_WatchId, asyncio.Future[str]] = {}
        """On a limited node: the end reason for each watch, until the watcher's node polls for it."""
        node_calls.serve(rpc.WATCH, self._on_watch)
        node_calls.serve(rpc.WATCH_SPAWNED, self._on_watch_spawned)
        node_calls.serve(rpc.UNWATCH, self._on_unwatch)
        node_calls.serve(rpc.END_OF, self._on_poll)

    # ---- the requests of watchers' nodes ---------------------------------------------------------

    async def _on_watch(
        self, type_name: str, key: Any, node: str, number: int, incarnation: list[Any] | None
    ) -> str | None:
        """Register the watch `number` of `node`. Return None, or "ended" if the target is spawned and not here."""
        supervision = self._supervision
        identity = None if incarnation is None else (incarnation[0], incarnation[1])
        await self._wait_for_member(node, identity)
        if is_spawned(key) and supervision.local_cell(type_name, key) is None:
            # The actor may be moving. Wait until its leader knows the new host, because the watcher asks there next.
            await supervision.departures.wait_until_reported(type_name, key)
            if supervision.local_cell(type_name, key) is None:
                return "ended"
        watches = self._watchers.setdefault((type_name, key), {})
        watches[node, number] = identity
        return None

    async def _on_watch_spawned(
        self, type_name: str, key: Any, node: str, number: int, incarnation: list[Any] | None
    ) -> list[Any]:
        """Do as `_on_watch`, and also return the id of the target's spawn, which tells it from later namesakes.

        That id is empty if the actor has no row, or was brought back after a fence and so counts as its former self.
        """
        end_reason = await self._on_watch(type_name, key, node, number, incarnation)
        state = spawn_state_of(self._supervision.local_cell(type_name, key))
        if state is None or state.row is None or is_revived_claim(state.row.claim):
            return [end_reason, ""]
        return [end_reason, state.row.claim]

    async def _wait_for_member(self, node: str, incarnation: Identity | None) -> None:
        """Wait for the view in which a watcher's node has joined, because an earlier view would drop its watch.

        Raises:
            Unreachable: If that view does not come in time.
        """
        deadline = monotonic() + self._node_calls.timeout
        while True:
            member = self._host.members.get(node)
            if member is not None and (incarnation is None or member.identity >= incarnation):
                return
            left = deadline - monotonic()
            if left <= 0:
                what = f"node {self._host.node_id} does not know node {node} as a member yet: watch again"
                raise Unreachable(what, certainty=NOT_SENT, node=self._host.node_id)
            await self._host.wait_for_view(left)

    async def _on_unwatch(self, type_name: str, key: Any, node: str, number: int) -> None:
        self._remove_watch((type_name, key), (node, number))
        self._polled_ends.pop((node, number), None)

    async def _on_poll(self, node: str, number: int) -> str | None:
        """Return why the target of a watch has ended; None if it is still alive after `POLL_TIMEOUT` seconds."""
        end = self._polled_end((node, number))
        await asyncio.wait([end], timeout=POLL_TIMEOUT)
        if not end.done():
            return None
        self._polled_ends.pop((node, number), None)
        return end.result()

    def _polled_end(self, watch_id: _WatchId) -> asyncio.Future[str]:
        """Return the future through which a watch's end reason reaches its poll, whichever comes first."""
        return self._polled_ends.setdefault(watch_id, self._host.loop.create_future())

    def _remove_watch(self, target: ActorId, watch_id: _WatchId) -> None:
        watches = self._watchers.get(target)
        if watches is not None:
            watches.pop(watch_id, None)
            if not watches:
                del self._watchers[target]

    # ---- what happens to the targets -------------------------------------------------------------

    def actor_ended(self, type_name: str, key: Any, reason: str) -> None:
        """Notify the watchers of a local actor that has ended permanently. A keyed one ceases to be always on."""
        actor = type_name, key
        if not is_spawned(key):
            self._supervision.recent_stops.add(actor, reason)
            self._supervision.always_on.end(actor)
        watches = self._watchers.pop(actor, None)
        if watches:
            self._notifying += 1
            self._host.run_in_slices(self._send_notices(actor, watches, reason))

    def _send_notices(self, actor: ActorId, watches: _Watches, reason: str) -> SlicedWork:
        """Tell each watcher's node of an actor's end. A limited node keeps the reason for that node's poll instead."""
        here = self._host.node_id
        for watch_id in consume(list(watches)):
            del watches[watch_id]  # one by one, so that they are not all freed at the end
            node, number = watch_id
            if node == here or not self._node_calls.peers.is_limited(here):
                notice = self._node_calls.post(node, rpc.ENDED(number, reason), repeat_while=lambda: True)
                self._supervision.recent_stops.track_notice(actor, node, notice)
            else:
                end = self._polled_end(watch_id)
                if not end.done():
                    end.set_result(reason)
            yield TASK
        self._notifying -= 1

    @property
    def has_sent_all_notices(self) -> bool:
        """Whether the notices for all actors that have ended are on their way."""
        return not self._notifying

    def actor_moved(self, type_name: str, key: Any) -> None:
        """Drop the watches on a spawned actor that moves. The watchers register again once this node has left."""
        self._watchers.pop((type_name, key), None)

    def actor_rebalanced(self, type_name: str, key: Any, handover: asyncio.Task[None]) -> None:
        """Drop the watches on an actor that moves while this node stays. They register again after its `handover`."""
        watches = self._watchers.pop((type_name, key), {})

        def send_notices() -> SlicedWork:
            for node, number in watches:
                self._node_calls.post(node, rpc.TARGET_MOVED(number), repeat_while=lambda: True)
                yield TASK

        def on_handed_over(_: object) -> None:
            if self._host.ended is None:
                self._host.run_in_slices(send_notices())

        handover.add_done_callback(on_handed_over)

    def keyed_cell_removed(self, type_name: str, key: Any, reason: EndReason) -> None:
        """Handle the removal of a keyed activation. Going idle or moving does not count as an end.

        The watches stay until their nodes withdraw them, because the next activation may be on this node again.
        """
        if reason in STOPPED_REASONS:
            self.actor_ended(type_name, key, reason)

    # ---- views -----------------------------------------------------------------------------------

    def fenced(self) -> None:
        """Drop all watches because this node's incarnation has ended. The watchers register elsewhere."""
        self._watchers.clear()
        self._polled_ends.clear()

    def view_changed(self, view: View) -> None:
        """Drop the watches held by nodes that are no longer in the view."""
        self._host.run_in_slices(self._drop_watches_of_lost_nodes(view))

    def _drop_watches_of_lost_nodes(self, view: View) -> SlicedWork:
        incarnations = {member.identity for member in view.members}
        node_ids = {member.id for member in view.members}
        for target in consume(list(self._watchers)):
            watches = self._watchers.get(target, {})
            for watch_id in consume(list(watches)):
                if self._host.view is not view:
                    return  # the next view has its own job, and this one would drop the watches of its newcomers
                node, _ = watch_id
                incarnation = watches.get(watch_id)
                if node not in node_ids or (incarnation is not None and incarnation not in incarnations):
                    self._remove_watch(target, watch_id)
                yield CHECK
            yield CHECK
        for watch_id in consume(list(self._polled_ends)):
            node, _ = watch_id
            if node not in self._host.members:
                self._polled_ends.pop(watch_id, None)
            yield CHECK

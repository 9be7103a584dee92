"""Tracks the watches on this node's actors, and notifies the watchers' nodes when an actor ends.

A watch is identified by the watcher's node and a number. If that node is lost, the node that takes over the watch
registers it again; see `WatcherSide` and `WatchBackups`.

Members accept replies from a limited node, but no notifications. The watcher's node therefore long-polls a limited
node with the RPC method `END_OF`.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, Unreachable

from ....actors.ref import is_spawned
from ....discovery.member import Identity, View
from ...flow.slices import CHECK, TASK, Job, consume
from ...transport import rpc
from ..rejoining.stop_log import Target
from ..rejoining.tree_changes import MERGED
from ..spawn_state import spawn_state_of

if TYPE_CHECKING:
    from ...activation.host_services import HostServices
    from ...routing.node_calls import NodeCalls
    from ..lifecycle import ActorLifecycle


POLL_TIMEOUT = 2.0
"""Seconds until a limited node answers a poll with "not ended yet". Each new poll costs a message."""


class WatchedSide:
    """The watches that others hold on the actors of one node."""

    def __init__(self, host: HostServices, system: NodeCalls, lifecycle: ActorLifecycle) -> None:
        """Install the request handlers."""
        self._host = host
        self._lifecycle = lifecycle
        self._system = system
        self._watchers: dict[Target, dict[tuple[str, int], Identity | None]] = {}
        self._notices = 0
        """The number of ended actors whose watchers are still being notified."""
        self._polled_ends: dict[tuple[str, int], asyncio.Future[str]] = {}
        """On a limited node: the end reason for each watch, until the watcher's node polls for it."""
        system.serve(rpc.WATCH, self._on_watch)
        system.serve(rpc.WATCH_SPAWNED, self._on_watch_spawned)
        system.serve(rpc.UNWATCH, self._on_unwatch)
        system.serve(rpc.END_OF, self._on_end_of)

    async def _on_watch(self, name: str, key: Any, node: str, number: int, run: list[Any] | None) -> str | None:
        # A watch held by application code has no `run`: it keeps its number across incarnations of its node.
        identity = None if run is None else (run[0], run[1])
        await self._wait_for_member(node, identity)
        if is_spawned(key) and key not in self._host.kinds.named(name).cells:
            # The actor may be moving: wait until its leader knows the new host.
            await self._lifecycle.spawner.reported(name, key)
            if key not in self._host.kinds.named(name).cells:
                return "ended"
        self._watchers.setdefault((name, key), {})[node, number] = identity
        return None

    async def _on_watch_spawned(self, name: str, key: Any, node: str, number: int, run: list[Any] | None) -> list[Any]:
        """Do as `_on_watch`, and also return the claim that tells the actor from others of its name, if it has one."""
        reason = await self._on_watch(name, key, node, number, run)
        state = spawn_state_of(self._host.kinds.named(name).cells.get(key))
        claim = "" if state is None or state.row is None else state.row.claim
        return [reason, "" if claim.endswith(MERGED) else claim]

    async def _wait_for_member(self, node: str, run: Identity | None) -> None:
        """Wait for the view in which a watcher's node has joined, because an earlier view would drop its watch.

        Raises:
            Unreachable: If that view does not come in time.
        """
        end = monotonic() + self._system.timeout
        while (member := self._host.kinds.members.get(node)) is None or (run is not None and member.identity < run):
            if (left := end - monotonic()) <= 0:
                what = f"node {self._host.node_id} does not know node {node} as a member yet: watch again"
                raise Unreachable(what, certainty=NOT_SENT, node=self._host.node_id)
            await self._host.wait_for_view(left)

    async def _on_unwatch(self, name: str, key: Any, node: str, number: int) -> None:
        self._forget((name, key), (node, number))
        self._polled_ends.pop((node, number), None)

    async def _on_end_of(self, node: str, number: int) -> str | None:
        """Return why a watched actor ended; None if it is still alive after `POLL_TIMEOUT` seconds."""
        end = self._polled_ends.setdefault((node, number), self._host.loop.create_future())
        await asyncio.wait([end], timeout=POLL_TIMEOUT)
        if not end.done():
            return None
        self._polled_ends.pop((node, number), None)
        return end.result()

    def _forget(self, target: Target, watch: tuple[str, int]) -> None:
        watchers = self._watchers.get(target)
        if watchers is not None:
            watchers.pop(watch, None)
            if not watchers:
                del self._watchers[target]

    def ended(self, name: str, key: Any, reason: str) -> None:
        """Notify the watchers of a local actor that has ended permanently."""
        if not is_spawned(key):
            self._lifecycle.stops.add(actor := (name, key), reason)
            self._lifecycle.always_on.end(actor)
        if watches := self._watchers.pop((name, key), None):
            self._notices += 1
            self._host.run_in_slices(self._notify((name, key), watches, reason))

    @property
    def is_clear(self) -> bool:
        """Whether all notices have been sent."""
        return not self._notices

    def _notify(self, target: Target, watches: dict[tuple[str, int], Identity | None], reason: str) -> Job:
        for node, number in consume(list(watches)):
            del watches[node, number]
            if node == self._host.node_id or not self._system.peers.is_limited(self._host.node_id):
                notice = self._system.post(node, rpc.ENDED(number, reason), repeat_while=lambda: True)
                self._lifecycle.stops.follow_notice(target, node, notice)
            elif not (end := self._polled_ends.setdefault((node, number), self._host.loop.create_future())).done():
                end.set_result(reason)
            yield TASK
        self._notices -= 1

    def moved(self, name: str, key: Any) -> None:
        """Drop the watches on a moving actor. The watchers register again once this node has left."""
        self._watchers.pop((name, key), None)

    def released(self, name: str, key: Any, reason: str) -> None:
        """Handle the removal of a keyed activation. Going idle or moving does not count as an end.

        The watches stay until their nodes withdraw them, because the next activation may be on this node again.
        """
        if reason in ("stopped", "ended"):
            self.ended(name, key, reason)

    def fenced(self) -> None:
        """Drop all watches because this node's incarnation has ended. The watchers register elsewhere."""
        self._watchers.clear()
        self._polled_ends.clear()

    def view_changed(self, view: View) -> None:
        """Drop the watches held by nodes that are no longer in the view."""
        self._host.run_in_slices(self._review(view))

    def _review(self, view: View) -> Job:
        runs, ids = {member.identity for member in view.members}, {member.id for member in view.members}
        for target in consume(list(self._watchers)):
            watchers = self._watchers.get(target, {})
            for watch in consume(list(watchers)):
                if self._host.kinds.view is not view:
                    return  # the next view has its own review
                node, run = watch[0], watchers.get(watch)
                if node not in ids or (run is not None and run not in runs):
                    self._forget(target, watch)
                yield CHECK
            yield CHECK
        for watch in consume(list(self._polled_ends)):
            if watch[0] not in self._host.kinds.members:
                self._polled_ends.pop(watch, None)
            yield CHECK

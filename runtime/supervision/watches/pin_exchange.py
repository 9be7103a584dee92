"""Carries the updates of `Pins` between nodes, and makes routes and watches follow the keys that they move."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ....actors.keys import plain_key
from ....discovery.member import Identity
from ....discovery.partitions.pins import Update
from ...routing.node_calls import AT_ONCE, TryAgain
from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ...routing.routes import RouteTable
    from .watcher_side import WatcherSide

RETRY_DELAY = 0.02
"""Seconds until an update is sent again to a member whose view is behind."""

REVIEW_DELAY = 0.1
"""Seconds for which moves are collected, because a review looks at all watches of the node."""


class PinExchange:
    """Sends one node's pins to the other members, and receives theirs."""

    def __init__(self, host: Host, routes: RouteTable, system: NodeCalls, watchers: WatcherSide) -> None:
        """Install the request handler."""
        self._host, self._routes, self._system, self._watchers = host, routes, system, watchers
        self._pins = host.kinds.pins
        self._sending: set[Identity] = set()
        self._is_review_due = False
        host.lingering.on_changed = self._changed
        host.lingering.is_limited = lambda: system.peers.is_limited(host.node_id)
        system.serve(rpc.PINS, self._on_update)

    def _changed(self, has_moved: bool) -> None:
        for member in self._pins.behind():
            if member not in self._sending:
                self._sending.add(member)
                self._host.background(self._send(member))
        if has_moved and self._pins.me is not None:
            self._routes.view_changed(self._routes.view_number)
            if not self._is_review_due:
                self._is_review_due = True
                self._host.loop.call_later(REVIEW_DELAY, self._review)

    def _review(self) -> None:
        self._is_review_due = False
        if self._host.ended is None and self._pins.me is not None and (view := self._host.kinds.view) is not None:
            self._watchers.view_changed(view)

    async def _send(self, member: Identity) -> None:
        async def send_next() -> TryAgain | None:
            if (update := self._pins.update_for(member)) is None or (me := self._pins.me) is None:
                return None
            changes = [[name, plain_key(key), is_pinned] for (name, key), is_pinned in update.changes]
            request = rpc.PINS(me, member, update.number, changes)
            if not await self._system.call_while(lambda: True, member[0], request):
                return TryAgain()
            self._host.lingering.follow(self._pins.acknowledged(member, update))
            return AT_ONCE

        try:
            await self._system.repeat(send_next, RETRY_DELAY)
        finally:
            self._sending.discard(member)

    async def _on_update(self, sender: Identity, to: Identity, number: int, changes: list[list[Any]]) -> bool:
        update = Update(number, [((name, key), is_pinned) for name, key, is_pinned in changes])
        changed = self._pins.receive((sender[0], sender[1]), (to[0], to[1]), update)
        if changed:
            self._watchers.unpinned.update(key for key, is_pinned in update.changes if not is_pinned)
            self._host.lingering.follow(changed)
        return changed is not None

"""Watched: whom this node is to tell when its actors end.

It knows the watch by its number on the watcher's node. If that node is lost, the watch is told to this one again by
whichever node has it then: see `WatcherSide` and `WatchHandover`.

From a limited node others take answers, and no news. So the watcher's node asks it, again and again, whether the actor
has ended (`end_of`), and it answers when that is so.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from ...actors.ref import is_spawned
from ...discovery.member import Identity, View

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..routing.node_calls import NodeCalls
    from .lifecycle import Lifecycle

Target = tuple[str, Any]

ANSWERS_WITHIN = 2.0
"""Seconds after which a limited node answers that an actor has not ended yet; to be asked again costs a message."""


class WatchedSide:
    """The watches that others hold on the actors of one node."""

    def __init__(self, host: Host, system: NodeCalls, lifecycle: Lifecycle) -> None:
        """Belong to one node."""
        self._host = host
        self._lifecycle = lifecycle
        self._system = system
        self._watchers: dict[Target, dict[tuple[str, int], Identity | None]] = {}
        self._untold: dict[tuple[str, int], asyncio.Future[str]] = {}
        """On a limited node: why an actor has ended, for the watchers that will ask, or do."""
        system.verbs["watch"] = self._on_watch
        system.verbs["unwatch"] = self._on_unwatch
        system.verbs["end_of"] = self._on_end_of

    async def _on_watch(self, name: str, key: Any, node: str, number: int, run: list[Any] | None) -> str | None:
        if is_spawned(key) and key not in self._host.kinds.named(name).cells:
            await self._lifecycle.spawner.reported(
                name, key
            )  # it may go on elsewhere: its keeper says where from now on
            if key not in self._host.kinds.named(name).cells:
                return "ended"
        # What code watches outlives the run of its node: it has the same number in the next one.
        self._watchers.setdefault((name, key), {})[node, number] = None if run is None else (run[0], run[1])
        return None

    async def _on_unwatch(self, name: str, key: Any, node: str, number: int) -> None:
        self._forget((name, key), (node, number))
        self._untold.pop((node, number), None)

    async def _on_end_of(self, node: str, number: int) -> str | None:
        """Return why the actor of a watch has ended; None if it has not within a while."""
        end = self._untold.setdefault((node, number), self._host.loop.create_future())
        await asyncio.wait([end], timeout=ANSWERS_WITHIN)
        if not end.done():
            return None
        self._untold.pop((node, number), None)
        return end.result()

    def _forget(self, target: Target, watch: tuple[str, int]) -> None:
        watchers = self._watchers.get(target)
        if watchers is not None:
            watchers.pop(watch, None)
            if not watchers:
                del self._watchers[target]

    def ended(self, name: str, key: Any, reason: str) -> None:
        """An actor of this node has ended for good: tell who watches it."""
        for node, number in sorted(self._watchers.pop((name, key), {})):
            if node == self._host.node_id or not self._system.peers.is_limited(self._host.node_id):
                self._system.post(node, "ended", number, reason)
            elif not (end := self._untold.setdefault((node, number), self._host.loop.create_future())).done():
                end.set_result(reason)

    def moved(self, name: str, key: Any) -> None:
        """An actor goes on elsewhere: who watches it follows it there when this node has left."""
        self._watchers.pop((name, key), None)

    def released(self, name: str, key: Any, reason: str) -> None:
        """A keyed activation of this node has gone; going idle or moving is no end."""
        if reason in ("stopped", "ended"):
            self.ended(name, key, reason)
        elif reason != "idle":
            self._watchers.pop((name, key), None)  # the watchers follow by the view

    def fenced(self) -> None:
        """This run of the node is over: who watches its actors looks for them elsewhere."""
        self._watchers.clear()
        self._untold.clear()

    def view_changed(self, view: View) -> None:
        """Forget the watches of those that were lost with their node."""
        runs, ids = {member.identity for member in view.members}, {member.id for member in view.members}
        for target, watchers in list(self._watchers.items()):
            for watch, run in list(watchers.items()):
                if watch[0] not in ids or (run is not None and run not in runs):
                    self._forget(target, watch)
        self._untold = {watch: end for watch, end in self._untold.items() if watch[0] in ids}

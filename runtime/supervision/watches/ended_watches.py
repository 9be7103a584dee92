"""Remembers which watches of keyed actors have ended, so that no copy of them comes back.

After a move, copies of a watch outlast it: the former node's handover may still be on its way, and that node's backups
keep its record if it fails before withdrawing it. They would give it to whichever node owns the watcher by then. So for
a while after each move, a node tells all members of the ends that it sees, with the RPC method `WATCHES_ENDED`.

An end covers the watches that began up to a view in which its node had the watcher's partition. The watcher can get to
another node only in a later view, so none of the watches that it begins there is covered. It may also watch again on
the same node and in the same view. That node then takes the view out of the end, and the others never hear of it.
"""

import math
from collections import OrderedDict
from collections.abc import Iterable
from itertools import batched
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ....actors.actor import Actor
from ....discovery.partitions.ring import key_hash, partition_of
from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from ..actor_ids import ActorId
    from ..supervision import Supervision
    from .handover_format import WatchHandover
    from .watch_table import Watch

ENDS_MAX = 10_000
"""The number of ends that are remembered."""

ANNOUNCING = 60.0
"""Seconds after a move for which ends are announced. By then a former node has withdrawn its records, or is lost."""

BATCH = 200
"""The most ends in one message."""

type _EndId = tuple[ActorId, ActorId | None]
"""A watcher and a target. None stands for all targets, because the watcher was stopped."""


class EndedWatches:
    """The ends of keyed actors' watches that one node has seen or heard of."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision) -> None:
        self._host = host
        self._node_calls = node_calls
        self._registry = supervision.registry
        self._up_to_view: OrderedDict[_EndId, int] = OrderedDict()
        """The last view whose watches each end covers. The oldest end is first."""
        self._announces_until = -math.inf
        self._unsent: list[list[Any]] = []
        node_calls.serve(rpc.WATCHES_ENDED, self._on_announced)

    def covers(self, handover: WatchHandover) -> bool:
        """Return whether a handover is that of a watch which has ended."""
        end_ids = handover.id, (handover.actor, None)
        return any(handover.began_in_view <= self._up_to_view.get(end_id, -1) for end_id in end_ids)

    # ---- on the watcher's node -------------------------------------------------------------------

    def add(self, watcher: ActorId, target: ActorId | None, watches: Iterable[Watch]) -> None:
        """Record that a keyed actor's watch has ended, whether or not it has arrived here.

        Args:
            watcher: The actor.
            target: The watched actor; None for all, because the watcher was stopped.
            watches: Those of the ended watches that this node has had.
        """
        type_name, _ = watcher
        if self._host.classes.named(type_name).actor.cls.on_terminated is Actor.on_terminated:
            return  # it would not notice a copy, and the stops of such classes are far too many to announce
        view = self.view_if_owner(watcher) or max((watch.arrived_in_view for watch in watches), default=0)
        is_news = self._up_to_view.get((watcher, target), 0) < view - 1
        self._remember((watcher, target), view)
        if is_news and monotonic() < self._announces_until:
            if not self._unsent:  # the ends of one loop iteration are announced together
                self._host.loop.call_soon(self._announce)
            self._unsent.append([watcher, target, view - 1])

    def view_if_owner(self, watcher: ActorId) -> int:
        """Return the number of the current view if that gives this node an actor's partition, and otherwise 0."""
        classes = self._host.classes
        type_name, key = watcher
        owners = classes.owners(classes.named(type_name))
        is_owner = bool(owners) and owners[partition_of(key_hash(type_name, key))] == self._host.node_id
        return self._host.view_number if is_owner else 0

    def exempt(self, watcher: ActorId, target: ActorId, began_in_view: float) -> None:
        """Narrow the earlier ends, so that they do not cover a watch which begins now."""
        for end_id in ((watcher, target), (watcher, None)):
            if self._up_to_view.get(end_id, -1) >= began_in_view:
                self._up_to_view[end_id] = math.ceil(began_in_view) - 1

    def _remember(self, end_id: _EndId, view: int) -> None:
        earlier = self._up_to_view.pop(end_id, view)  # inserted anew, so that the oldest end stays first
        self._up_to_view[end_id] = max(view, earlier)
        if len(self._up_to_view) > ENDS_MAX:
            self._up_to_view.popitem(last=False)

    # ---- telling the other members ---------------------------------------------------------------

    def expect_copies(self) -> None:
        """Announce ends for a while, because watchers may have moved."""
        self._announces_until = monotonic() + ANNOUNCING

    def _announce(self) -> None:
        ends = self._unsent
        self._unsent = []
        me = self._registry.me
        listeners = [node for node in self._host.members if self._listens(node)]
        for batch in batched(ends, BATCH, strict=False):
            request = rpc.WATCHES_ENDED(list(batch))
            for node in listeners:
                self._node_calls.post(node, request, repeat_while=lambda: self._registry.me == me)

    def _listens(self, node: str) -> bool:
        return node != self._host.node_id and self._node_calls.can_call(node, rpc.WATCHES_ENDED)

    async def _on_announced(self, ends: list[list[Any]]) -> None:
        if not self._registry.has_view:
            return  # this node has been fenced
        for (type_name, key), target, view in ends:
            self._remember(((type_name, key), None if target is None else (target[0], target[1])), view)

    def fenced(self) -> None:
        """Forget all ends. After a fence, the numbers of the views may start anew."""
        self._up_to_view.clear()
        self._unsent.clear()

"""Remembers which keyed actors were stopped on this node, for watches that were not registered here then.

The registry tells whether a spawned actor has ended. A keyed actor has no row, and its next message starts it again,
so a watch that registers anew after the stop would notice nothing. Such a watch asks whether it has missed a stop. It
has if the stop came in a later view than the watch began in, or if a notice to its lost node was never acknowledged.
"""

import asyncio
import contextlib
from collections import Counter, OrderedDict
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.delays import delays
from ringcast.errors import CallError, CallTimeout, Unreachable

from ...routing.node_calls import AT_ONCE, FIRST_RETRY, LAST_RETRY, NodeCalls, TryAgain
from ...transport import rpc
from ..rejoining.stop_log import STOPS_MAX

if TYPE_CHECKING:
    from ....discovery.member import Identity
    from ...activation.host_services import HostServices
    from ..actor_ids import ActorId

BATCH = 200
"""The most actors in one question."""


class _RecentStop(NamedTuple):
    """Why an actor was last stopped, and the number of the view in which that happened."""

    reason: str
    view: int


class RecentStops:
    """The last stops of keyed actors on one node, and the way to ask other nodes for theirs."""

    def __init__(self, host: HostServices, node_calls: NodeCalls) -> None:
        self._host = host
        self._node_calls = node_calls
        self._stops: OrderedDict[ActorId, _RecentStop] = OrderedDict()
        """The oldest is first."""
        self._latest = _RecentStop("", 0)
        """Consecutive stops with the same reason and view share this object, to take little memory."""
        self._unacknowledged: dict[ActorId, Counter[Identity]] = {}
        """For the few actors that have any: the number of notices that each node incarnation has not acknowledged."""
        node_calls.serve(rpc.MISSED_STOPS, self._on_missed_stops)

    # ---- on the stopped actor's node -------------------------------------------------------------

    def add(self, actor: ActorId, reason: str) -> None:
        """Remember that a keyed actor has ended on this node, and forget the oldest stop if there are too many."""
        view = self._host.view_number
        if self._latest != (reason, view):
            self._latest = _RecentStop(reason, view)
        self._stops[actor] = self._latest
        self._stops.move_to_end(actor)
        if len(self._stops) > STOPS_MAX:
            oldest, _ = self._stops.popitem(last=False)
            self._unacknowledged.pop(oldest, None)

    def track_notice(self, actor: ActorId, node: str, notice: asyncio.Task[None] | None) -> None:
        """Count the notice of a remembered stop as unacknowledged, until `node` has answered it.

        The task `notice` also ends if that node leaves the view. The notice then stays unacknowledged.
        """
        member = self._host.members.get(node)
        if actor not in self._stops or member is None or notice is None:
            return
        incarnation = member.identity
        counts = self._unacknowledged.setdefault(actor, Counter())
        counts[incarnation] += 1

        def on_done(_: object) -> None:
            current = self._host.members.get(node)
            if current is None or current.identity != incarnation:
                return
            counts[incarnation] -= 1
            if not counts.total() and self._unacknowledged.get(actor) is counts:
                del self._unacknowledged[actor]

        notice.add_done_callback(on_done)

    async def _on_missed_stops(
        self, lost_node: list[Any] | None, after_view: float, actors: list[ActorId]
    ) -> list[str | None]:
        """Answer `ask_for_missed`: for each actor, the reason of a stop that its watch has missed, or None."""
        incarnation = None if lost_node is None else (lost_node[0], lost_node[1])
        return [self._missed_reason((type_name, key), incarnation, after_view) for type_name, key in actors]

    def _missed_reason(self, actor: ActorId, lost_node: Identity | None, after_view: float) -> str | None:
        """Return the reason of an actor's last stop, if that came after a view or its notice to a node was lost."""
        stop = self._stops.get(actor)
        if stop is None:
            return None
        counts = self._unacknowledged.get(actor)
        is_notice_lost = lost_node is not None and counts is not None and counts[lost_node] > 0
        return stop.reason if stop.view > after_view or is_notice_lost else None

    # ---- on the watcher's node, or a backup ------------------------------------------------------

    async def ask_for_missed(
        self, lost_node: Identity | None, after_view: float, targets: Sequence[ActorId], nodes: Iterable[str]
    ) -> dict[ActorId, str]:
        """Ask `nodes` for the stops of `targets` that their watches have missed, and return the reasons.

        Args:
            lost_node: The node incarnation that held the watches, if that was lost.
            after_view: The number of a view in which the watches existed. Stops in later views were missed.
            targets: The watched keyed actors.
            nodes: The members on which those may have run since.
        """
        reasons: dict[ActorId, str] = {}
        encoded_node = None if lost_node is None else list(lost_node)

        async def ask(node: str) -> None:
            remaining = list(targets)

            async def ask_next_batch() -> TryAgain:
                batch = remaining[-BATCH:]
                answers = await self._node_calls.call(node, rpc.MISSED_STOPS(encoded_node, after_view, batch))
                reasons.update((target, reason) for target, reason in zip(batch, answers, strict=True) if reason)
                del remaining[-BATCH:]
                return AT_ONCE

            def has_more_to_ask() -> bool:
                return bool(remaining) and node in self._host.members

            with contextlib.suppress(CallError):  # a node that refuses the call has nothing to add
                pauses = delays(FIRST_RETRY, LAST_RETRY)
                await self._node_calls.repeat(
                    ask_next_batch, pauses, while_=has_more_to_ask, despite=(Unreachable, CallTimeout)
                )

        await asyncio.gather(*map(ask, nodes))
        return reasons

"""Returns the calls that wait for a pool's actor during its restart delay and its `on_start`.

A message does not say whether a pool has routed it, and one that was sent through the actor's own ref must stay. So the
actor's node offers the waiting calls to their nodes, and returns those that are claimed. Nodes up to release 0.6 refuse
the offer, and their calls keep waiting. Calls to an actor that has started cost nothing extra.

A node that has got an offer skips the actor. The offer is repeated until the start is over, so that the skipping
expires by itself if this node is lost.

A tell cannot be returned. If its pool knows that the actor is loading, it names a fallback for a start that fails.

An actor that only finishes its streams on a leaving node also counts as starting, since it begins no further call here.
"""

from __future__ import annotations

import contextvars
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import ActorStopped, CallTimeout, RingcastError, Unreachable

from ...activation.messages.envelope import Envelope, PoolTell, key_of
from ...activation.messages.mailbox import uncharge
from ...codec.exceptions import error_to_wire
from ...links.link import PeerLink
from ...routing.local_replies import LocalReplyTarget
from ...transport import rpc
from .balancer import SKIP_FOR

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from .service import Pools

CHECK_INTERVAL = 0.08
"""Seconds between checks for waiting calls. A start that is shorter returns none."""

REPEAT_AFTER = SKIP_FOR / 3
"""Seconds after which a node gets another offer, although it has sent no further call."""


class StartingActor:
    """A pool's actor on this node, from its first attempt to start until one succeeds or its cell is removed.

    Attributes:
        failure: The error of its last attempt, if any. It is in wire form, which keeps no half-loaded model alive.
    """

    def __init__(self, pools: Pools, cell: Cell, pool_key: Any) -> None:
        self.failure: list[Any] | None = None
        self._pools = pools
        self._cell = cell
        self._pool_key = pool_key
        self._offered_at: dict[str, float] = {}
        """The monotonic time of the last offer to each calling node."""
        self._offered: set[Envelope] = set()
        """The waiting calls that were offered already."""
        self._unanswered: set[str] = set()
        """The nodes that have yet to answer an offer."""
        self._is_over = False
        self._schedule_check()

    def failed(self, error: BaseException) -> None:
        """Keep the error of an attempt for the callers, and save the pool's tells from becoming dead letters."""
        host = self._cell.host
        self.failure = error_to_wire(error, host.node_id, host.codec)
        self._pass_on_tells()

    def _waiting(self) -> list[Envelope]:
        cell = self._cell
        return [*(cell.queue or ()), *(envelope for envelope, _ in (cell.parked or {}).values())]

    def _pass_on_tells(self) -> None:
        """Send tells to their fallbacks if the start has failed, the actor is ending, or half their time is over."""
        cell = self._cell
        now = monotonic()
        is_hopeless = self.failure is not None or cell.life.is_ending
        locator = self._pools.shared.router.routes.locator
        for envelope in self._waiting():
            # A peer was authorized for this actor, and must not reach one outside its pool.
            if type(envelope) is not PoolTell or not _are_siblings(envelope.fallback, cell.key):
                continue
            envelope.seen_at = min(envelope.seen_at, now)
            is_late = now + CHECK_INTERVAL > (envelope.seen_at + envelope.deadline) / 2
            if (is_hopeless or is_late) and cell.withdraw(envelope):
                uncharge(envelope)
                cell.use_freed_room()  # queues the next parked message, which this loop reaches later
                # The copy has no fallback, so a tell is passed on only once.
                locator.seek(None, cell.actor_class, envelope.fallback, envelope.copy(), 0, None)

    def end(self) -> None:
        """Stop returning calls, and tell the nodes that skip the actor."""
        if self._is_over:  # a fence has removed the cell during its start
            return
        self._is_over = True
        self._timer.cancel()
        del self._pools.starting[self._cell]
        if self._cell.host.ended is None:
            if self._cell.life.is_ending:
                self._pass_on_tells()
            for node in self._offered_at:
                self._cell.host.background(self._announce_end(node))

    async def _announce_end(self, node: str) -> None:
        try:
            await self._pools.call(node, rpc.START_IS_OVER(self._pool_key, self._cell.me))
        except RingcastError:
            return  # the skipping expires there

    def _schedule_check(self) -> None:
        self._timer = self._cell.host.loop.call_later(CHECK_INTERVAL, self._check, context=contextvars.Context())

    def _check(self) -> None:
        """Send an offer to each node that has new calls waiting here, or whose last offer is about to expire."""
        cell = self._cell
        if not cell.is_registered or cell.host.ended is not None:
            self.end()
            return
        now = monotonic()
        offers: dict[str, list[Envelope]] = {
            node: [] for node, offered_at in self._offered_at.items() if now - offered_at > REPEAT_AFTER
        }
        self._pass_on_tells()
        waiting = self._waiting()
        self._offered.intersection_update(waiting)
        for envelope in waiting:
            # Tells have no reply target. Calls of clients, and those with an idempotency key, have one of another type.
            if isinstance(envelope.reply_to, PeerLink | LocalReplyTarget) and envelope not in self._offered:
                offers.setdefault(envelope.reply_to.peer, []).append(envelope)

        for node, calls in offers.items():
            if node not in self._unanswered:
                self._unanswered.add(node)
                self._offered_at[node] = now
                self._offered.update(calls)
                cell.host.background(self._offer(node, calls))
        self._schedule_check()

    async def _offer(self, node: str, calls: list[Envelope]) -> None:
        offer = rpc.OFFER_CALLS(self._pool_key, self._cell.me, self.failure, [call.number for call in calls])
        try:
            claimed = set(await self._pools.call(node, offer))
        except RingcastError as error:  # for example, it is of an earlier release, or is limited
            del self._offered_at[node]
            if isinstance(error, Unreachable | CallTimeout):
                self._offered.difference_update(calls)  # the next check offers them again
            return
        finally:
            self._unanswered.discard(node)
        if not self._is_over:
            for call in calls:
                if call.number in claimed:
                    self._return(call)

    def _return(self, call: Envelope) -> None:
        """Fail a call as not sent, unless it has left the mailbox during the offer."""
        cell = self._cell
        key = key_of(call)
        if call.reply_to is not None and (cell.is_queued(key) or key in (cell.parked or ())):
            cell.cancel_call(call.reply_to, call.number, expired=False)
            call.reply_to.fail(
                call.number, cell.error(ActorStopped, call.message, f"{cell.name} is still starting; retry shortly")
            )


def _are_siblings(key: tuple[Any, str], other: tuple[Any, str]) -> bool:
    """Return whether the keys of two spawned actors have the same parent in their paths."""
    return key[1].rpartition("/")[0] == other[1].rpartition("/")[0]

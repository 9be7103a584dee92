"""`RouteTable`: resolves actors to links, and queues messages until they can be sent.

A `Route` holds the link to an actor's owner (found by the ring, or by location for a spawned actor) and the remaining
credit. A ref caches its route. A new view invalidates all routes at once by a version number, and each is resolved
again on its next use.

Messages without credit or a connection are queued in their route, in order. A queued message has not been sent, so it
goes to the new owner when the view changes.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, ActorStopped, CallError, CodecError, NodeStopped, Unreachable

from ...actors.ref import display, is_spawned
from ..activation.messages.envelope import Envelope, Sink
from ..activation.messages.idempotency import IdempotentCall
from ..flow.refusals import early
from ..flow.remote_load import TELLS, RemoteLoad
from ..flow.slices import BUDGET, CHECK, TASK, TASKS_PER_SLICE, Job, consume
from ..links.calls import OutboundMessage, OutstandingCall
from ..links.route import NOTHING, Route
from ..transport import frames as wire
from ..transport.turn_effects import outline
from .deadlines import no_room_in_time, not_in_time
from .forwarding import ForwardedMessage
from .node_calls import SYSTEM
from .resending import may_run_again, queue_again, with_time_left, with_view

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.placement.hosted_classes import HostedClass
    from ..activation.placement.lease import LeaseWatch
    from ..links.link import PeerLink
    from .forwarded_calls import ForwardedCalls
    from .incoming import IncomingMessages
    from .locations import LocationCache

IDLE = 30.0
"""Seconds after which an unused route is dropped."""

REROUTE_TIMEOUT = 1.0
"""Seconds a forwarding node gets to notice that the target node is gone and to reroute the call."""


class Linked(Protocol):
    """A provider of links: a node's `PeerConnections`, or a client's uplink."""

    def link(self, node_id: str) -> PeerLink:
        """Return the link to a node."""
        ...


class Locator(Protocol):
    """Asks the registry where spawned actors run."""

    @property
    def nowhere(self) -> PeerLink:
        """The placeholder link for actors that are being looked up. It is never connected."""
        ...

    def look_up(self, route: Route) -> None:
        """Look up a route's actor, and then send the route's queued messages."""
        ...

    def seek(
        self, link: PeerLink | None, kind: HostedClass, key: Any, envelope: Envelope, hops: int, once: str | None
    ) -> None:
        """Hold a message until its actor is found."""
        ...

    def keeps(self, route: Route, link: PeerLink) -> bool:
        """Return whether a route stays on its former link for now, sending nothing, until `RouteTable.drained`."""
        ...


def _is_counted(call: OutstandingCall) -> bool:
    """Return whether a call counts towards an actor's load: it is no stream, and does not run beside others."""
    return call.deadline < math.inf and not call.message.is_side


def _has_idempotency_key(outbound: OutboundMessage) -> bool:
    match outline(outbound.frame):
        case [wire.REQUEST_X | wire.FOR_CLIENT, *_, [*_, str()]] | [wire.CALL, _, _, _, _, _, _, _, str(), *_]:
            return True
        case _:
            return False


def _detach(route: Route) -> None:
    if route.link is not None:
        route.link.routes.pop(route, None)
        route.link.open_routes.pop(route, None)


class ThreadVersion(threading.local):
    """`RouteTable.version` as last seen by `Router.route_for` on the current thread.

    Only the node's thread gets that far, so the comparison that detects a stale route also detects a foreign thread.
    """

    NONE = -2
    version = NONE


class RouteTable:
    """One node's routes and their queued messages."""

    def __init__(
        self,
        host: HostServices,
        calls: dict[int, OutstandingCall],
        lease_watch: LeaseWatch,
        is_over: Callable[[OutstandingCall], bool],
    ) -> None:
        """Create an empty table. The attributes that are only declared here must be set before the first call.

        Args:
            host: The services of the node or client.
            calls: Its pending calls, by number.
            lease_watch: Watches its lease.
            is_over: Returns whether a call's time has run out.
        """
        self.loop: asyncio.AbstractEventLoop
        self.host = host
        self.peers: Linked
        self.incoming: IncomingMessages
        self.forwarded_calls: ForwardedCalls
        self.sink: Sink
        self.locations: LocationCache
        self.locator: Locator
        self.version = 1
        """Incremented with each view. A route with another version is stale."""
        self.this_thread = ThreadVersion()
        self.view_number = 0
        self.ping_after = math.inf
        """Seconds without a word from a peer after which an ask first waits for the answer to a ping; see `PeerLink`."""
        self._node_id = host.node_id
        self._is_over = is_over
        self._lease_watch = lease_watch
        self._calls = calls
        self._routes: dict[tuple[str, Any, str | None], Route] = {}
        self._queueing: dict[Route, None] = {}
        """The routes that may have queued messages. No other route has any."""
        self._spawned: dict[tuple[str, Any], list[Route]] = {}
        self.has_registry = False
        """Whether spawned actors can be looked up. False on a client, whose gateway does the lookup."""
        self._idle_timer: asyncio.TimerHandle | None = None
        self.refused = 0
        """The number of messages refused because their actor was too overloaded to meet the deadline."""

    def __len__(self) -> int:
        """Return the number of routes."""
        return len(self._routes)

    # ---- resolving ---------------------------------------------------------------------------

    def route_to(self, type_name: str, key: Any, node: str | None) -> Route:
        """Return the route to an actor's current owner. `node` is the location hint of a spawned actor.

        A new route to a local keyed actor is not stored: it has no credit and no queue that callers must share.

        Raises:
            Unreachable: If no member hosts the actor; certainty NOT_SENT.
        """
        # The hint is part of the key, so that a client's false hint cannot redirect other callers.
        route = self._routes.get((type_name, key, node))
        if route is None:
            kinds = self.host.kinds
            route = Route(kinds.named(type_name), key, node)
            if node is None and kinds.owner_or_none(route.kind, key) == self._node_id:
                route.version = self.version
                return route
            self._stored(route)
        self._resolve(route)
        return route

    def _stored(self, route: Route) -> Route:
        """Return the table's route to the same actor, which becomes `route` if there is none."""
        name = route.kind.name, route.key, route.node
        if name not in self._routes:
            self._routes[name] = route
            if route.node is not None:
                self._spawned.setdefault(name[:2], []).append(route)
            if self._idle_timer is None:
                self._idle_timer = self.loop.call_later(IDLE, self._drop_idle)
        return self._routes[name]

    def _resolve(self, route: Route) -> None:
        """Resolve a stale route to the actor's current owner."""
        if route.version == self.version:
            return
        owner = self._target_node(route)
        if owner is None:
            link: PeerLink | None = self.locator.nowhere
            if route.node is not None:
                self.locator.look_up(route)
        else:
            link = None if owner == self._node_id else self.peers.link(owner)
            former = route.link
            is_looked_up = self.has_registry and is_spawned(route.key)
            if is_looked_up and former is not None and former is not link and self.locator.keeps(route, former):
                link = former
        if link is not None:
            route.key = self.host.kinds.wire_key(route.key)
        route.last_used = monotonic()
        if link is not route.link or route.version == 0:
            _detach(route)
            route.link = link
            route.credit = route.hidden_credit = route.blockers = 0
            route.ask_load = route.tell_load = None
            if link is not None:
                link.routes[route] = None
                self._credit(route, wire.WINDOW)
                if not link.is_up:
                    link.connect_soon()
        route.version = self.version
        if route.waiting:
            self._flush(route)

    def _target_node(self, route: Route) -> str | None:
        """Return the id of a route's target node, or None if it is not known yet.

        A spawned actor may need a lookup. An actor of a newly imported class has to wait for the next view.
        """
        if route.node is None:  # a keyed actor, the common case
            kinds = self.host.kinds
            owner = kinds.owner_or_none(route.kind, route.key)
            if owner is None and kinds.is_about_to_host(route.kind):
                return None
            return owner or kinds.owner(route.kind, route.key, None)
        if not self.has_registry or not is_spawned(route.key):  # on a client, or for a node-to-node call
            return self.host.kinds.owner(route.kind, route.key, route.node)
        return self.locations.node_of(route.kind.name, route.key, route.node)

    def location_changed(self, type_name: str, key: Any) -> None:
        """Invalidate the routes to a spawned actor whose location was found or may have changed."""
        for route in self._spawned.get((type_name, key), ()):
            route.version = -1
            if route.waiting:
                self._resolve_or_fail(route)

    def drained(self, route: Route, former: PeerLink) -> None:
        """Let a route leave the link on which `Locator.keeps` has kept it."""
        if route.link is former:
            route.blockers, route.version = max(route.blockers - 1, 0), -1
            self._resolve_or_fail(route)

    def unresolved(self, type_name: str, key: Any) -> list[Route]:
        """Return the unresolved routes to a spawned actor."""
        nowhere = self.locator.nowhere
        return [route for route in self._spawned.get((type_name, key), ()) if route.link is nowhere]

    def fail_queued(self, route: Route, error: CallError) -> None:
        """Fail the messages queued for a spawned actor. Tells to a stopped actor become dead letters."""
        waiting, route.waiting = route.waiting, NOTHING
        route.version = -1
        for outbound in waiting:
            if outbound.taken is not None and not outbound.taken.done() and isinstance(error, ActorStopped):
                outbound.taken.set_result(None)
                call = self._calls.get(outbound.number)  # a client's tell has one, which knows its message
                self.host.dead.record((call or outbound).message, route.key, error)
            self._refuse(outbound, error)

    def invalidate(self) -> None:
        """Make all routes stale."""
        self.version += 1
        self.this_thread.version = ThreadVersion.NONE

    def view_changed(self, number: int) -> None:
        """Invalidate all routes, and immediately resolve those with queued messages."""
        self.invalidate()
        self.view_number = number
        for route in self._queued():
            self._resolve_or_fail(route)

    def _queued(self, link: PeerLink | None = None) -> list[Route]:
        """Return the routes that have queued messages: all, or those of one link."""
        self._queueing = {route: None for route in self._queueing if route.waiting}
        return [route for route in self._queueing if link is None or route.link is link]

    def _resolve_or_fail(self, route: Route) -> None:
        try:
            self._resolve(route)
        except CallError as error:
            waiting, route.waiting = route.waiting, NOTHING
            for outbound in waiting:
                self._refuse(outbound, error)

    def _refuse_all(self, route: Route) -> None:
        """Fail a route's queued messages, because its peer is not connected and the lease is lost."""
        waiting, route.waiting = route.waiting, NOTHING
        for outbound in waiting:
            self._refuse(outbound, self._lease_watch.refusal(route.name, outbound.message.name))

    def resume(self) -> None:
        """Do nothing when the lease is regained: routes resume when their links reconnect."""

    def give_up(self) -> None:
        """Handle a lost lease: fail the messages queued for unconnected peers."""
        for route in list(self._queueing):
            if route.waiting and route.link is not None and not route.link.is_up:
                self._refuse_all(route)

    def fenced(self) -> None:
        """Fail the queued messages that turns sent before this node was fenced, and its queued calls to other nodes.

        The next connection would carry them in the name of the node's next incarnation.

        Peers discard the replies that they hold for a removed node. A call that was forwarded to an unconnected peer
        sees no connection end, so it is resent or failed here.
        """
        for link in dict.fromkeys(call.link for call in self._calls.values() if not call.is_waiting):
            if link is not None and not link.is_up:
                self.link_down(link, f"node {self._node_id} was removed from the cluster")
        for route in list(self._queueing):
            if not route.waiting:
                continue
            is_system = route.kind.name == SYSTEM
            outdated = [outbound for outbound in route.waiting if outbound.is_nested or is_system]
            route.waiting = deque(outbound for outbound in route.waiting if not (outbound.is_nested or is_system))
            for outbound in outdated:
                self._refuse(outbound, self._lease_watch.suppressed(NOT_SENT))

    def _refuse(self, outbound: OutboundMessage, error: BaseException) -> None:
        if outbound.taken is not None and not outbound.taken.done():
            outbound.taken.set_exception(error)
            self.host.kinds.named(outbound.message.class_name).count_error(error)
        if outbound.number and (call := self._calls.pop(outbound.number, None)) is not None:
            call.fail(error)

    def forget(self, route: Route) -> bool:
        """Drop a route unless it is still sending, and return whether it was dropped. Refs then resolve again."""
        if route.waiting or route.blockers:
            return False
        self._queueing.pop(route, None)
        name = (route.kind.name, route.key, route.node)
        if self._routes.get(name) is route:
            route.version = -1
            _detach(route)
            del self._routes[name]
            if route.node is not None:
                routes = self._spawned[route.kind.name, route.key]
                routes.remove(route)
                if not routes:
                    del self._spawned[route.kind.name, route.key]
        return True

    def _drop_idle(self) -> None:
        """Forget routes that are not in use."""
        self.host.run_in_slices(self._forget_idle(monotonic()))
        self._idle_timer = self.loop.call_later(IDLE, self._drop_idle) if self._routes else None

    def _forget_idle(self, now: float) -> Job:
        in_use: set[Route] = set()
        seen: set[int] = set()
        routes = consume(list(self._routes.values()))
        while batch := list(islice(routes, BUDGET // CHECK)):
            for number, call in reversed(self._calls.items()):  # newest first, back to those of the previous slice
                if number in seen:
                    break
                seen.add(number)
                in_use.add(call.route)
            for route in batch:
                if now - route.last_used >= IDLE and route not in in_use:
                    self.forget(route)
            yield CHECK * len(batch)

    # ---- sending -----------------------------------------------------------------------------

    def send(self, route: Route, outbound: OutboundMessage) -> None:
        """Send or queue a message. An ask to an overloaded actor may be refused instead."""
        if route.ask_load is not None and not self._admits(route, route.ask_load, outbound):
            return
        outbound.view = self.view_number
        route.wait(outbound)
        self._flush(route, outbound)
        if route.waiting:
            self._queueing[route] = None
            if outbound.is_nested and route.waiting[-1] is outbound:
                route.has_nested = True

    def _flush(self, route: Route, latest: OutboundMessage | None = None) -> None:
        """Send a route's queued messages as credit allows, skipping abandoned ones.

        Pass `latest` if that message is the only change since the last flush.
        """
        link = route.link
        waiting = route.waiting
        if link is not None and waiting and not link.is_up:
            if self._lease_watch.is_lost:
                self._refuse_all(route)
            else:
                link.connect_soon()
            return
        if link is not None and route.kind.name == SYSTEM:  # node calls enter no mailbox, and nobody grants for them
            while waiting and not (route.blockers or link.is_congested):
                self._send_one(route, waiting.popleft())
            return
        if link is not None and (link.is_silent or self._waits_for_ping(route, link)):
            return
        if route.hidden_credit:
            assert link is not None
            if link.is_held:
                self._flush_nested(route, latest)
                self._lend(route, link)
            else:  # the link is free again, or the actor is overloaded and the queued messages have passed admission
                route.credit, route.hidden_credit = route.hidden_credit, 0
                link.open_routes[route] = None
                self._send_waiting(route, link)
                self._credit(route, route.credit + route.hidden_credit)
            return
        self._send_waiting(route, link)

    def _waits_for_ping(self, route: Route, link: PeerLink) -> bool:
        """Ping a quiet peer if the route's next message is an ask, and return whether the route must wait.

        A tell only waits behind an ask, because its sender does not expect to wait for a peer whose loop is blocked.
        """
        if link.is_answering or monotonic() - link.read_at < self.ping_after:
            return False
        waiting = route.waiting
        while waiting and not self._is_awaited(waiting[0]):
            waiting.popleft()
        may_hold_ask = link.is_pinged and len(waiting) > 1  # behind tells whose own ask was given up
        if not (waiting and (waiting[0].number or may_hold_ask) and link.ping()):
            return False
        route.credit, route.hidden_credit = 0, route.credit + route.hidden_credit  # no later message may overtake it
        return True

    def _send_waiting(self, route: Route, link: PeerLink | None) -> None:
        """Send queued messages until the credit runs out or a large message blocks the route."""
        waiting = route.waiting
        calls = self._calls
        ask_load = route.ask_load
        refused = 0
        while waiting and (link is None or (route.credit > 0 and not route.blockers)):
            outbound = waiting.popleft()
            call = calls.get(outbound.number)
            if (
                ask_load is not None  # the call may have used up its time in the queue since admission
                and call is not None
                and not outbound.repeats
                and _is_counted(call)
                and not self._in_time(route, ask_load, outbound, call, len(waiting) + refused + 1)
            ):
                refused += 1
                continue
            self._send_on_credit(route, outbound)

    def _flush_nested(self, route: Route, latest: OutboundMessage | None) -> None:
        """Send the queued messages of running turns, which are exempt from link backpressure."""
        if latest is not None and latest.is_nested and not route.has_nested and not route.blockers:
            self._send_on_credit(route, route.waiting.pop())  # the only one: no search of a long queue
        while route.has_nested and route.hidden_credit > 0 and not route.blockers:
            if route.waiting and route.waiting[0].is_nested:
                self._send_on_credit(route, route.waiting.popleft())
            else:
                route.put_nested_first()

    def _lend(self, route: Route, link: PeerLink) -> None:
        """Send the trickle of messages that an actor may receive under link backpressure. Large messages wait."""
        waiting = route.waiting
        while waiting and route.hidden_credit > 0 and not route.blockers:
            outbound = waiting[0]
            size = outbound.size
            if self._is_awaited(outbound) and (outbound.is_large or not link.trickle.admits(route, size)):
                return
            del waiting[0]
            if self._send_on_credit(route, outbound):
                link.trickle.lend(route, size)

    def _is_awaited(self, outbound: OutboundMessage) -> bool:
        """Return whether a queued message's sender is still waiting."""
        is_taken = outbound.taken is not None and outbound.taken.done()
        return not is_taken and (outbound.number == 0 or outbound.number in self._calls)

    def _send_on_credit(self, route: Route, outbound: OutboundMessage) -> bool:
        """Send a dequeued message; return whether it used credit. Sending can start a hold, which hides the credit."""
        if not self._send_one(route, outbound):
            return False
        if route.hidden_credit:
            route.hidden_credit -= 1
        else:
            route.credit -= 1
        return True

    def _send_one(self, route: Route, outbound: OutboundMessage) -> bool:
        """Send a dequeued message; return whether it went to a peer."""
        link = route.link
        if not self._is_awaited(outbound):
            return False
        if outbound.repeats:
            outbound.frame = with_time_left(outbound.frame, self._calls[outbound.number].deadline - monotonic())
        if link is None:  # this node became the owner while the message was queued
            try:
                frame = self.host.codec.unpack_parts(outbound.frame, outbound.buffers or ())
                self._mark_sent(outbound, None)
                self.incoming.message(None, route.kind, outbound.message, frame)
            except CodecError as error:
                what = (
                    f"{route.name}.{outbound.message.name}: the arguments could not be decoded on node {self._node_id}"
                )
                self._refuse(outbound, CodecError(f"{what}: {error}"))
            return False
        if outbound.view != self.view_number:  # a peer that is behind would forward it to the former owner
            outbound.frame = with_view(outbound.frame, self.view_number)
        if not link.reads_columns:
            outbound.frame = link.readable(outbound.frame)
        if (refused := link.refusal(outbound, route.kind.name)) is not None:
            self._refuse(outbound, refused)
            return False
        self._mark_sent(outbound, link)
        if outbound.is_large:
            route.blockers += 1
            link.send_bulk(outbound, route, may_be_held=not outbound.is_nested and route.kind.name != SYSTEM)
        else:
            link.send(outbound.message, outbound.frame)
        return True

    def _mark_sent(self, outbound: OutboundMessage, link: PeerLink | None) -> None:
        outbound.is_sent = True
        if (call := self._calls.get(outbound.number)) is not None:
            call.link = link
            call.outbound = outbound
        if outbound.taken is not None:
            outbound.taken.set_result(None)

    def _credit(self, route: Route, credit: int) -> None:
        """Set a route's credit, hiding it from the fast path under backpressure or overload, or without a connection.

        Hidden credit returns with the route's next message, so that idle routes cost nothing when a link changes.
        """
        link = route.link
        if link is None:
            return
        if route.ask_load is not None or link.is_held or link.is_silent or not link.is_up:
            route.credit, route.hidden_credit = 0, credit
        else:
            route.credit, route.hidden_credit = credit, 0
            link.open_routes[route] = None

    def hold(self, link: PeerLink) -> None:
        """Queue new messages to a peer, because its mailboxes or the connection's send buffer are full.

        Messages from running turns (see `flow.in_flight`) and a trickle of others (see `flow.trickle`) are still sent.
        """
        for route in link.open_routes:
            route.credit, route.hidden_credit = 0, route.credit + route.hidden_credit
        link.open_routes.clear()

    def release(self, link: PeerLink) -> None:
        """Send what a link now takes of its queued messages: it is connected, or its backpressure has eased."""
        for route in self._queued(link):
            self._flush(route)

    def renew_credit(self, link: PeerLink) -> None:
        """Give a link's routes whole windows, because it has dropped messages that the peer will never grant."""
        for route in link.routes:
            self._credit(route, wire.WINDOW)
        self.release(link)

    # ---- overloaded actors ---------------------------------------------------------------------

    def slow(self, slow: Collection[OutstandingCall], now: float) -> None:
        """Start the load estimates of the actors that have slow or expired calls."""
        new: set[Route] = set()
        for call in slow:
            route = call.route
            if route.ask_load is None and route.link is not None and _is_counted(call):
                route.ask_load = RemoteLoad(route.name, call.deadline)
                self._credit(route, route.credit + route.hidden_credit)  # forces new messages through `send`
                new.add(route)
        if new:
            for call in self._calls.values():
                if call.route in new and call.route.ask_load is not None and _is_counted(call):
                    call.route.ask_load.count(call, call.message.name, call.deadline, now)

    def crowded(self, route: Route, deadline: float) -> None:
        """Start a route's load estimate for tells, because one with this deadline has waited long."""
        route.tell_load = RemoteLoad(route.name, deadline)

    def admit_teller(self, route: Route, outbound: OutboundMessage, limit: float) -> None:
        """Admit and count a tell that has to wait for mailbox space.

        Raises:
            MailboxFull: If space is not expected within `limit` seconds.
        """
        tell_load, now = route.tell_load, monotonic()
        assert tell_load is not None, "only called for a route with a load estimate"
        assert outbound.taken is not None, "a tell has a future"
        ahead = tell_load.ahead(TELLS)
        if tell_load.is_over(now):
            route.tell_load = None
        elif (wait := tell_load.too_long(TELLS, ahead, limit, now)) is not None:
            tell_load.refused(TELLS, now)
            self.refused += 1
            error = no_room_in_time(route, outbound.message, ahead, wait, limit, self._node_id)
            route.kind.count_error(error)
            raise error
        else:
            tell_load.count_teller(outbound.taken, limit, now)

    def _admits(self, route: Route, ask_load: RemoteLoad, outbound: OutboundMessage) -> bool:
        """Return whether to send a message to an overloaded actor. If not, fail the message."""
        call = self._calls.get(outbound.number)
        now = monotonic()
        if ask_load.is_over(now):
            route.ask_load = None
            self._credit(route, route.credit + route.hidden_credit)
            return True
        if call is None or not _is_counted(call):
            return True
        if not self._in_time(route, ask_load, outbound, call, 0):
            return False
        ask_load.count(call, call.message.name, call.deadline, now)
        return True

    def _in_time(
        self, route: Route, ask_load: RemoteLoad, outbound: OutboundMessage, call: OutstandingCall, behind: int
    ) -> bool:
        """Return whether a call can meet its deadline, and fail it if not.

        `behind` counted calls are not ahead of it.
        """
        now, handler = monotonic(), call.message.name
        ahead, left = ask_load.ahead(handler, behind), call.deadline - now
        if call.message.function is None and ahead < wire.WINDOW:
            return True  # only the owner knows whether such calls wait in line, or run side by side
        wait = ask_load.too_long(handler, ahead, left, now)
        if wait is None or _has_idempotency_key(outbound):  # only the owner knows whether it has the reply already
            return True
        ask_load.refused(handler, now)
        self.refused += 1
        self._refuse(outbound, early(not_in_time(route, call.message, ahead, wait, left, self._node_id), left))
        return False

    def bulk_sent(self, route: Route, link: PeerLink) -> None:
        """Send the messages that were queued behind a large message."""
        if route.link is link and route.blockers:
            route.blockers -= 1
            self._flush(route)

    def granted(self, kind_name: str, key: Any, node: str | None, link: PeerLink, count: int) -> None:
        """Add credit for `count` messages to an actor's route. `node` is the node of a spawned actor."""
        if node is not None and self.has_registry:
            routes = [route for route in self._spawned.get((kind_name, key), ()) if route.link is link]
            route = min(routes, key=lambda route: route.credit + route.hidden_credit, default=None)
        else:
            route = self._routes.get((kind_name, key, node))
        if route is not None and route.link is link:
            if link.is_held:
                link.trickle.repay(route, count)
            self._credit(route, min(route.credit + route.hidden_credit + count, wire.WINDOW))
            if route.waiting:
                self._flush(route)

    # ---- connection changes --------------------------------------------------------------------

    def link_down(self, link: PeerLink, why: str) -> None:
        """Resend or fail the calls that were pending on a closed connection.

        Many asks fail in slices. Resends and streams cannot wait: later messages or items would overtake them.
        """
        for route in link.routes:
            route.credit, route.hidden_credit, route.blockers = 0, wire.WINDOW, 0
        link.open_routes.clear()
        again: list[OutstandingCall] = []
        later: list[OutstandingCall] = []
        failed = 0
        may_be_rerouted = link.is_silent and link.peer not in self.host.kinds.members
        for call in list(self._calls.values()):
            if call.link is not link or call.is_waiting:
                continue
            if may_run_again(call):
                again.append(call)
            elif may_be_rerouted and getattr(call, "is_forwarded", False):
                self._target_gone(call.number, call, link.peer)
            elif link.is_unheard and getattr(call, "is_forwarded", False):
                continue  # the peer keeps its reply for the next connection
            elif failed >= TASKS_PER_SLICE and type(call) is OutstandingCall:
                later.append(call)
            else:
                failed += 1
                self._lose(call.number, call, link.peer, why)
        self._resend(again, is_ahead=True)
        if later:
            self.host.run_in_slices(self._lose_each(later, link, why))
        if self._queued(link):
            link.connect_soon()

    def _lose_each(self, calls: list[OutstandingCall], link: PeerLink, why: str) -> Job:
        """Fail the asks of a closed connection, except those that have ended or were rerouted meanwhile."""
        for call in consume(calls):
            if self._calls.get(call.number) is call and call.link is link and not call.is_waiting:
                self._lose(call.number, call, link.peer, why)
            yield TASK

    def _lose(self, number: int, call: OutstandingCall, node: str, why: str) -> None:
        """Fail a call that may or may not have run."""
        del self._calls[number]
        call.fail(
            Unreachable(
                f"{call.route.name}.{call.message.name}: the connection to node {node} ended before the answer came "
                f"({why}); ask again if the call may run twice",
                certainty=MAYBE_EXECUTED,
                actor=call.route.name,
                method=call.message.name,
                node=node,
            )
        )

    def peer_gone(self, link: PeerLink) -> None:
        """Resend or fail the calls that were forwarded to a removed member that was not connected."""
        for number, call in list(self._calls.items()):
            if call.link is link and not call.is_waiting:
                self._target_gone(number, call, link.peer)

    def _target_gone(self, number: int, call: OutstandingCall, node: str) -> None:
        """Resend a call that was forwarded to a removed node if that is safe.

        Otherwise fail it after `REROUTE_TIMEOUT` seconds, unless the forwarding node has rerouted it.
        """
        if may_run_again(call):
            self._resend([call], is_ahead=False)
            return
        link = call.link

        def lose() -> None:
            if self._calls.get(number) is call and call.link is link:
                self._lose(number, call, node, "the call was forwarded to that node, which is no longer a member")

        self.loop.call_later(REROUTE_TIMEOUT, lose)

    def _resend(self, calls: list[OutstandingCall], *, is_ahead: bool) -> None:
        """Resend calls, to the same owner once it reconnects or to the next owner; ahead of queued messages or not.

        A call whose time has run out is left to expire.
        """
        calls = [call for call in calls if not self._is_over(call)]
        for call in reversed(calls) if is_ahead else calls:
            call.route = self._stored(call.route)  # the actor may have been local when it was called
            queue_again(call, is_ahead=is_ahead)
        for route in dict.fromkeys(call.route for call in calls):
            self._queueing[route] = None
            self._resolve_or_fail(route)
            self._flush(route)  # resolving flushes only a stale route

    # ---- forwarding ----------------------------------------------------------------------------

    def forward(
        self, kind: HostedClass, key: Any, envelope: Envelope, hops: int, once: str | None = None, to: str | None = None
    ) -> None:
        """Forward a queued or received message to the actor's owner. `to` is the node of a spawned actor.

        The owner replies directly to the caller, whose node is sent a MOVED frame. If the message cannot be encoded for
        the owner, the caller gets an error; see `ForwardedMessage`.

        Raises:
            Unreachable: If the actor has no owner, or the message has been forwarded too often.
        """
        message, sink, number = envelope.message, envelope.sink, envelope.number
        if isinstance(sink, IdempotentCall):
            for waiting, waiter in sink.waiting():
                self.forward(kind, key, replace(envelope, sink=waiting, number=waiter), hops, sink.key, to)
            return
        owner = self.host.kinds.owner(kind, key, None) if to is None else to
        if hops >= wire.MAX_HOPS:
            raise Unreachable(
                f"{display(kind.name, key)}.{message.name} was sent on {hops} times while its route changed: ask again",
                certainty=NOT_SENT,
                actor=display(kind.name, key),
                method=message.name,
                node=self._node_id,
                place="in a route that was changing",
            )
        link = self.peers.link(owner)
        outbound = ForwardedMessage(self.host, link, kind, key, envelope, hops + 1, once)
        if link.is_up and not outbound.pack():
            return
        if sink is not None:
            self.forwarded_calls.hold(envelope)
            if sink == self.sink:
                if (call := self._calls.get(number)) is not None:
                    call.link = link
                    self.forwarded_calls.watch(call)
            else:  # even if the caller's node is the new owner: its call must survive losing the link to this node
                self.peers.link(sink.peer).send_frame([wire.MOVED, number, owner, self.view_number])
        link.forward(outbound)

    def moved(self, number: int, node: str, view: int) -> None:
        """Record that a peer forwarded a pending call to `node` under view number `view`."""
        if (call := self._calls.get(number)) is None:
            return
        self.forwarded_calls.watch(call)
        if node not in self.host.kinds.members and view < self.view_number:
            self._target_gone(number, call, node)
        elif node in self.host.kinds.members:
            call.link = None if node == self._node_id else self.peers.link(node)
            if call.route.node is not None and self.has_registry:
                member = self.host.kinds.members[node]
                route = call.route
                self.locations.learn(route.kind.name, route.key, member.identity)
                self.location_changed(route.kind.name, route.key)
                self._resolve_or_fail(route)  # now, so that the former node has drained before the next message

    def lost_in_move(self, call: OutstandingCall) -> None:
        """Resend a forwarded call that no member holds if that is safe, and otherwise fail it."""
        if may_run_again(call):
            self._resend([call], is_ahead=False)
            return
        actor, method, node = call.route.name, call.message.name, self._node_id
        why = (
            f"{actor}.{method} may have been lost while its actor moved: no member has the message, and no answer came "
            f"to node {node}; send it again if it may run twice"
        )
        del self._calls[call.number]
        call.fail(Unreachable(why, certainty=MAYBE_EXECUTED, actor=actor, method=method, node=node))

    def stop(self, why: str) -> None:
        """Fail all queued messages with `NodeStopped`."""
        self.invalidate()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        for route in list(self._queueing):
            waiting, route.waiting = route.waiting, NOTHING
            for outbound in waiting:
                self._refuse(
                    outbound, NodeStopped(why, certainty=NOT_SENT, actor=route.name, method=outbound.message.name)
                )

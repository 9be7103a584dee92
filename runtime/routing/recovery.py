"""Decides what becomes of a node's outstanding calls when their connection, or the node that has them, is lost.

A call that was sent and not answered may or may not have run. If it is safe to run twice (see `resending`), it is sent
again. Any other fails with `Unreachable` and the certainty MAYBE_EXECUTED. A call that is still queued in its route is
not affected.

`OutstandingCall.link` is the link on which the reply is expected. When a peer forwards a call, it says so in a MOVED
frame, and the call then depends on the link to the new owner instead.

A link `is_silent` while its peer is suspected and has not answered a ping. A call `is_waiting` while it is queued.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from ringcast.errors import MAYBE_EXECUTED, Unreachable

from ..flow.slices import TASK, TASKS_PER_SLICE, SlicedWork, consume
from ..links.calls import OutstandingCall
from ..transport import frames as wire
from .resending import may_run_again, queue_again

if TYPE_CHECKING:
    from ..links.link import PeerLink
    from .forwarded_calls import ForwardedCalls
    from .routes import RouteTable

REROUTE_TIMEOUT = 1.0
"""Seconds that a forwarding node gets to notice that the target node is gone, and to forward the call elsewhere."""


class CallRecovery:
    """Resends or fails the calls of one node or client whose replies will not come."""

    forwarded_calls: ForwardedCalls
    """Set when a node's parts are assembled. A client has none."""

    def __init__(
        self, routes: RouteTable, calls: dict[int, OutstandingCall], has_expired: Callable[[OutstandingCall], bool]
    ) -> None:
        """Create the recovery.

        Args:
            routes: The node's routes.
            calls: Its outstanding calls, by number.
            has_expired: Returns whether a call's time has run out.
        """
        self._routes = routes
        self._sender = routes.sender
        self._host = routes.host
        self._calls = calls
        self._has_expired = has_expired

    # ---- lost connections --------------------------------------------------------------------------

    def link_down(self, link: PeerLink, why: str) -> None:
        """Resend or fail the calls that were outstanding on a connection which has closed."""
        # The next connection begins with whole credit, and with no large message in transfer.
        for route in link.routes:
            route.credit = 0
            route.hidden_credit = wire.WINDOW
            route.blockers = 0
        link.open_routes.clear()

        to_resend: list[OutstandingCall] = []
        to_fail_later: list[OutstandingCall] = []
        failed = 0
        # Nothing is forwarded to a silent peer, so a forwarding node may still have the call and find it a new owner.
        may_be_rerouted = link.is_silent and link.peer not in self._host.members
        for call in list(self._calls.values()):
            if call.link is not link or call.is_waiting:
                continue
            is_forwarded = getattr(call, "is_forwarded", False)  # unset on most calls
            if may_run_again(call):
                to_resend.append(call)
            elif is_forwarded and may_be_rerouted:
                self._target_gone(call, link.peer)
            elif is_forwarded and link.is_unheard:
                # The peer gave up this connection before it used it, and keeps its reply for the next one.
                continue
            elif is_forwarded and call.is_told and link.peer in self._host.members:
                # The peer may answer on its next connection, and nobody waits. `forwarded_calls` ends a lost one.
                continue
            elif failed >= TASKS_PER_SLICE and type(call) is OutstandingCall:
                # Each failure wakes a task, so many plain asks fail in slices. A stream cannot wait like that: items
                # from the next connection would reach its reader first.
                to_fail_later.append(call)
            else:
                failed += 1
                self._fail_as_lost(call, link.peer, why)

        # At once and at the front of their queues, or later messages would overtake them.
        self._resend(to_resend, is_ahead=True, lost_link=link)
        if to_fail_later:
            self._host.run_in_slices(self._fail_each(to_fail_later, link, why))
        if self._sender.queued_routes(link):
            link.connect_soon()

    def _fail_each(self, calls: list[OutstandingCall], link: PeerLink, why: str) -> SlicedWork:
        """Fail the asks of a closed connection in slices, except those that have ended or were rerouted meanwhile."""
        for call in consume(calls):
            if self._calls.get(call.number) is call and call.link is link and not call.is_waiting:
                self._fail_as_lost(call, link.peer, why)
            yield TASK

    def _fail_as_lost(self, call: OutstandingCall, node: str, why: str) -> None:
        """Fail a call that was sent to `node`, and may or may not have run."""
        del self._calls[call.number]
        error = Unreachable(
            f"{call.route.name}.{call.message.name}: the connection to node {node} ended before the reply arrived "
            f"({why}); retry the call if it is safe to run twice",
            certainty=MAYBE_EXECUTED,
            actor=call.route.name,
            method=call.message.name,
            node=node,
        )
        call.fail(error)

    def _resend(self, calls: list[OutstandingCall], *, is_ahead: bool, lost_link: PeerLink | None = None) -> None:
        """Queue calls again, for the same owner once it reconnects or for the next owner.

        Args:
            calls: The calls, oldest first. Those whose time has run out are left to the sweep of deadlines.
            is_ahead: Whether they go before the messages that are queued already.
            lost_link: The link on which they were outstanding, if its peer may have died of one of them.
        """
        peer = self._routes.peers.process_of(lost_link) if calls and lost_link is not None else None
        calls = [call for call in calls if not self._has_expired(call)]
        for call in reversed(calls) if is_ahead else calls:
            # If the actor was local when it was called, its route is not in the table.
            call.route = self._routes.store(call.route)
            queue_again(call, is_ahead=is_ahead, interrupted_on=peer)
        for route in dict.fromkeys(call.route for call in calls):
            self._sender.remember(route)
            self._routes.resolve_or_fail(route)
            self._sender.flush(route)  # resolving flushes only a stale route

    def fenced(self) -> None:
        """End the calls and queued messages that must not outlive this node's removal from the cluster.

        Peers discard the replies that they hold for a removed node. A call that was forwarded to an unconnected peer
        sees no connection end, so it is resent or failed here.
        """
        links = dict.fromkeys(call.link for call in self._calls.values() if not call.is_waiting)
        for link in links:
            if link is not None and not link.is_up:
                self.link_down(link, f"node {self._host.node_id} was removed from the cluster")
        self._sender.refuse_fenced()  # fails the queued RPCs, and the queued messages that turns have sent

    # ---- forwarded calls ---------------------------------------------------------------------------

    def moved(self, number: int, node: str, view: int) -> None:
        """Handle a MOVED frame: a peer has forwarded the call `number` to `node`, under the view numbered `view`."""
        call = self._calls.get(number)
        if call is None:
            return
        self.forwarded_calls.watch(call)
        routes = self._routes
        member = self._host.members.get(node)
        if member is None:
            # If the peer's view is older, the node has been removed since. Otherwise it has just joined.
            if view < routes.view_number:
                self._target_gone(call, node)
            return
        call.link = None if node == self._host.node_id else routes.peers.link(node)
        route = call.route
        if route.node is not None and routes.has_registry:
            # A spawned actor has moved, and later messages are to go straight to its new node.
            routes.locations.learn(route.actor_class.name, route.key, member.identity)
            routes.follow(route.actor_class.name, route.key)

    def peer_gone(self, link: PeerLink) -> None:
        """Resend or fail the calls that were forwarded to a member which was removed while it was not connected."""
        for call in list(self._calls.values()):
            if call.link is link and not call.is_waiting:
                self._target_gone(call, link.peer)

    def _target_gone(self, call: OutstandingCall, node: str) -> None:
        """Resend a call that was forwarded to a removed node, if that is safe.

        Otherwise fail it after `REROUTE_TIMEOUT` seconds. The forwarding node may not have sent it yet, and then
        forwards it elsewhere, which changes the call's link.
        """
        link = call.link
        if may_run_again(call):
            is_link_to_target = link is not None and link.peer == node  # otherwise it leads to the forwarding node
            self._resend([call], is_ahead=False, lost_link=link if is_link_to_target else None)
            return

        def fail_unless_rerouted() -> None:
            if self._calls.get(call.number) is call and call.link is link:
                self._fail_as_lost(call, node, "the call was forwarded to that node, which is no longer a member")

        self._routes.loop.call_later(REROUTE_TIMEOUT, fail_unless_rerouted)

    def lost_in_move(self, call: OutstandingCall) -> None:
        """Resend a forwarded call that no member has any more if that is safe, and otherwise fail it."""
        if may_run_again(call):
            self._resend([call], is_ahead=False)
            return
        actor = call.route.name
        method = call.message.name
        node = self._host.node_id
        why = (
            f"{actor}.{method} may have been lost while its actor moved: "
            f"no member has the message, and no answer came to node {node}; send it again if it is safe to run twice"
        )
        del self._calls[call.number]
        call.fail(Unreachable(why, certainty=MAYBE_EXECUTED, actor=actor, method=method, node=node))

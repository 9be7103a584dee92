"""Holds messages for spawned actors whose location is unknown or out of date.

A message that reaches a node without its actor waits there while the row's leader is queried. If the actor is
restarting, the query lasts until it has a host. The message is then forwarded, and its sender learns the location.
Outgoing messages wait in their routes, on a placeholder link.

Messages to one actor keep their order. So a sender that has learned the location first lets the former node *drain*:
it sends nothing until that node confirms that all earlier messages have arrived where it passed them on. It waits as
long as that node is a connected member, and so no longer than its messages would if it had not learned the location.

Rejected: a time limit for the drain. A former node that has stalled passes its messages on when it continues, and they
would then start after later ones.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Set
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, ActorStopped, CallError, CallTimeout, RingcastError, Unreachable

from ...actors.ref import display
from ..activation.messages.envelope import Envelope
from ..activation.messages.mailbox import charge, uncharge
from ..links.link import PeerLink
from ..routing.node_calls import NodeCalls, TryAgain
from ..routing.timeout_errors import NO_NODE
from ..transport import rpc
from .rows import partition_of_path

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.placement.hosted_classes import HostedClass
    from ..links.route import Route
    from ..routing.router import Router
    from .registry import Registry

RETRY_DELAY = 0.005
"""Seconds between queries to the leader about an actor that has just left this node."""

REASON_INTERVAL = 0.5
"""Seconds between the questions why the actors for which messages wait have no node."""

REASONS_MAX = 20
"""The most actors that are asked about each time. After the loss of a node, thousands may wait for a moment."""

HeldMessage = tuple["PeerLink | None", Envelope, int, "str | None"]
"""A held message: its incoming link, envelope, hop count and idempotency key."""


class Locator:
    """Looks up spawned actors for the messages of one node."""

    def __init__(self, host: HostServices, router: Router, node_calls: NodeCalls, registry: Registry) -> None:
        self._host = host
        self._router = router
        self._routes = router.routes
        self._node_calls = node_calls
        self._registry = registry
        self._held: dict[tuple[str, Any], list[HeldMessage]] = {}
        self._looked_up: dict[tuple[str, Any], None] = {}
        self._is_asking_for_reasons = False
        self._has_handed_over = False
        self._nowhere: PeerLink | None = None
        self._draining: dict[Route, bool] = {}
        """The routes that are leaving a former node, and whether they still wait for it."""
        node_calls.serve(rpc.DRAIN_ACTOR, self._on_drain)
        node_calls.serve(rpc.RUNS_ELSEWHERE, self._on_runs_elsewhere)

    @property
    def sought_actors(self) -> Set[tuple[str, Any]]:
        """The class names and keys of the actors whose messages wait for a lookup."""
        return self._held.keys()

    # ---- held messages ---------------------------------------------------------------------------

    def seek(
        self, link: PeerLink | None, actor_class: HostedClass, key: Any, envelope: Envelope, hops: int, once: str | None
    ) -> None:
        """Hold a message until its actor is found."""
        if self._registry.locations.has_stopped(actor_class.name, key):
            self._routes.incoming.place(link, actor_class, key, envelope, hops, once)
            return
        charge(envelope)
        held = self._held.setdefault((actor_class.name, key), [])
        held.append((link, envelope, hops, once))
        if self._has_handed_over:
            self._pass_on(actor_class, key)
        elif len(held) == 1:
            self._host.background(self._seek(actor_class, key, held))

    async def _seek(self, actor_class: HostedClass, key: Any, held: list[HeldMessage]) -> None:
        async def look_up() -> str | TryAgain | None:
            host, _ = await self._registry.find(actor_class.name, key)
            if host is not None and host[0] == self._host.node_id and key not in actor_class.cells:
                return TryAgain()  # the leader does not know yet that the actor has left
            return None if host is None else host[0]

        where = None
        with contextlib.suppress(CallError):  # a failed lookup is treated as if the actor had ended
            where = await self._node_calls.repeat(look_up, RETRY_DELAY, despite=())
        if self._held.get((actor_class.name, key)) is held:
            self._release(actor_class, key, where)

    def fenced(self) -> None:
        """Refuse the messages that are held for peers. These have removed this node, and sent later ones past it."""
        for (name, key), held in list(self._held.items()):
            of_peers = [envelope for link, envelope, _, _ in held if link is not None]
            held[:] = [message for message in held if message[0] is None]
            if not held:
                del self._held[name, key]
            for envelope in of_peers:
                uncharge(envelope)
                self._host.refuse(envelope, key, self._not_passed_on(display(name, key), envelope.message.name))

    def _not_passed_on(self, actor: str, method: str) -> Unreachable:
        node = self._host.node_id
        why = f"{actor}.{method} was not begun: node {node} was declared lost before it had passed the message on"
        return Unreachable(f"{why}; send it again", certainty=NOT_SENT, actor=actor, method=method, node=node)

    def hand_over(self) -> None:
        """Stop looking actors up, because this node is about to leave the view, and no leader would answer it then."""
        self._has_handed_over = True
        for name, key in list(self._held):
            self._pass_on(self._host.classes.named(name), key)

    def _pass_on(self, actor_class: HostedClass, key: Any) -> None:
        """Send the held messages to where the actor was last seen, or else to its row's leader, which looks it up."""
        leaders = self._registry.holders(partition_of_path(key[1]))
        self._release(
            actor_class, key, self._registry.locations.node_of(actor_class.name, key, leaders[0] if leaders else "")
        )

    def started_here(self, actor_class: HostedClass, key: Any) -> None:
        """Deliver the held messages of an actor that has just got its cell, before later ones can overtake them."""
        self._release(actor_class, key, self._host.node_id)

    def _release(self, actor_class: HostedClass, key: Any, to: str | None) -> None:
        incoming = self._routes.incoming
        tellers: dict[str, str] = {}
        for link, envelope, hops, once in self._held.pop((actor_class.name, key), ()):
            uncharge(envelope)
            if incoming.drop_if_cancelled(link, key, envelope):
                continue
            if key in actor_class.cells or to is None or to == self._host.node_id:
                # This refuses the message if the actor has ended.
                incoming.place(link, actor_class, key, envelope, hops, once)
                continue
            if link is not None:
                link.grant(envelope.message, key, 1)
                if envelope.reply_to is None and not hops:  # The forwarder itself informs the sender of an ask.
                    tellers[link.peer] = to
            try:
                self._router.forwarder.forward(actor_class, key, envelope, hops, once, to)
            except CallError as error:
                incoming.refuse(None, key, envelope, error)
        for teller, node in tellers.items():
            self._inform(teller, actor_class.name, key, node)

    def _inform(self, teller: str, name: str, key: Any, node: str) -> None:
        """Tell the sender of a forwarded tell where the actor runs. Its later ones would be lost with this node."""
        if self._host.is_leaving:
            return  # A sender does not let a leaving node drain, and its next tell would overtake the others.
        if self._node_calls.can_call(teller, rpc.RUNS_ELSEWHERE):
            self._node_calls.notify(teller, rpc.RUNS_ELSEWHERE(name, key, node))

    async def _on_runs_elsewhere(self, name: str, key: Any, node: str) -> None:
        member = self._host.members.get(node)
        if member is not None:
            self._registry.locations.learn(name, key, member.identity)
            self._routes.follow(name, key)

    async def _on_drain(self, name: str, key: Any) -> None:
        """Return once the messages that have come here for an actor have reached its node."""
        host = self._host
        actor_class = self._host.classes.named(name)
        while (name, key) in self._held:
            await host.wait_for_view(RETRY_DELAY)
        node = self._registry.locations.node_of(name, key, "")
        if node is not None and node != host.node_id:
            while self._routes.peers.link(node).is_forwarding(actor_class, key):
                await host.wait_for_view(RETRY_DELAY)
            # Any call would do: it follows them on the connection.
            await self._node_calls.call(node, rpc.HAS(name, key))

    # ---- routes that leave a former node ---------------------------------------------------------

    def keeps(self, route: Route, link: PeerLink) -> bool:
        """Return whether a route stays on its former link for now, sending nothing, until `RouteTable.drained`."""
        if not self._can_drain(link):
            return False
        if route not in self._draining:
            self._draining[route] = True
            route.blockers += 1
            self._host.background(self._drain(route, link))
        return self._draining[route]

    def _can_drain(self, link: PeerLink) -> bool:
        member = self._host.members.get(link.peer)
        return link.is_up and member is not None and not member.leaving

    async def _drain(self, route: Route, link: PeerLink) -> None:
        async def ask() -> TryAgain | None:
            if route.blockers > 1:
                return TryAgain()  # The call would overtake a large message.
            await self._node_calls.call(link.peer, rpc.DRAIN_ACTOR(route.actor_class.name, route.key))
            return None

        def is_needed() -> bool:
            return route.link is link and self._can_drain(link)

        with contextlib.suppress(RingcastError):  # the node may be gone
            await self._node_calls.repeat(ask, RETRY_DELAY, while_=is_needed, despite=CallTimeout)
        self._draining[route] = False
        self._routes.drained(route, link)
        del self._draining[route]

    # ---- routes with an unknown destination ------------------------------------------------------

    @property
    def nowhere(self) -> PeerLink:
        """The placeholder link for routes whose lookup is pending. It never connects."""
        if self._nowhere is None:
            routes = self._routes
            self._nowhere = PeerLink(
                NO_NODE,
                self._host.node_id,
                self._router,
                routes.incoming,
                self._host.codec,
                lambda link: None,
                self._host.classes.learn,
                self._host.classes.blob,
            )
            self._nowhere.down_reason = (
                "no node has it now. It is being started, or its class was imported just now, "
                "or a deployment is restarting its only host, "
                "or it waits for a node that fits: `ringcast actors` shows whether it waits, and for what"
            )
        return self._nowhere

    def look_up(self, route: Route) -> None:
        """Look up a route's destination in the background, then send its queued messages."""
        actor = route.actor_class.name, route.key
        if actor not in self._looked_up:
            self._looked_up[actor] = None
            self._host.background(self._look_up(route.actor_class, route.key))
        if not self._is_asking_for_reasons:
            self._is_asking_for_reasons = True
            self._host.background(self._ask_for_reasons())

    async def _ask_for_reasons(self) -> None:
        """Keep `Route.why_unplaced` up to date while lookups are pending. A call that times out cannot wait for it."""
        routes = self._routes
        while self._looked_up:
            await asyncio.sleep(REASON_INTERVAL)
            called = (actor for actor in self._looked_up if any(route.waiting for route in routes.unresolved(*actor)))
            for actor in list(itertools.islice(called, REASONS_MAX)):
                why = await self._registry.why_unplaced(*actor)
                for route in routes.unresolved(*actor):
                    route.why_unplaced = why
        self._is_asking_for_reasons = False

    async def _look_up(self, actor_class: HostedClass, key: Any) -> None:
        routes = self._routes
        try:
            host, _ = await self._registry.find(actor_class.name, key)
        except CallError as error:
            for route in routes.unresolved(actor_class.name, key):
                routes.fail_queued(route, error)
            return
        finally:
            self._looked_up.pop((actor_class.name, key), None)
            for route in routes.unresolved(actor_class.name, key):
                route.why_unplaced = None
        if host is not None:
            routes.location_changed(actor_class.name, key)
            return
        what = display(actor_class.name, key)
        members = self._host.members
        for route in routes.unresolved(actor_class.name, key):
            gone = ActorStopped(f"{what} has ended; spawn it again", certainty=NOT_SENT, actor=what)
            lost = Unreachable(
                f"{what} ran on node {route.node}, which has left the cluster or was lost: spawn it again",
                certainty=NOT_SENT,
                actor=what,
                node=route.node,
            )
            routes.fail_queued(route, gone if route.node in members else lost)

"""`PeerConnections`: a node's links, one per peer, dialled on demand.

Two nodes share one connection. If both dial at once, the node with the lower id refuses the other's dial as `busy`.
While that node waits to redial, it accepts the peer's connection, which may get through where its own did not. Dials
are numbered and each hello carries the latest number, so an abandoned dial that arrives late cannot replace a newer
connection. A dial refused for incompatibility (see `hello`) is retried slowly.

Links between members stay up when the cluster's secret changes, because reconnecting would lose pending calls. A node
loses its links when a view removes it, and a new connection needs a certificate signed by a currently accepted key.
`recheck` closes links to non-members whose key was dropped, and links whose issued certificate has expired without
being renewed (see `certificate_renewal`).
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.delays import delays
from ringcast.errors import HandshakeRefused, Unreachable
from ringcast.logger import get_logger

from ...actors.messages import TIMEOUT_MAX
from ...actors.naming import main_module_name
from ...discovery.member import Member, View
from ...discovery.reachability import is_unreached
from ...discovery.transport.handshake_timer import TICKS, HandshakeTimer
from ...discovery.transport.sockets import UNREAD_SECONDS, fail_fast, probe_often
from ...security.audit import audit_refusal
from ...security.channels import LINKS
from ...security.identity import LIMITED_MAX, Identity
from ...security.trust import explained, has_expired
from ...security.tunnel import Tunnel
from ..codec import columns
from ..codec.codec import Codec
from ..transport.connection import Connection
from ..transport.dial import dial
from ..transport.frames import BYE, framed
from ..transport.peer_limits import PeerLimits
from ..transport.pending_handshakes import PendingHandshakes
from .certificate_renewal import CertificateRenewal
from .hello import HelloRules, int_field
from .link import PeerLink
from .slow_handshakes import CallInThread, SlowDial, connect_in_thread, may_run_at

if TYPE_CHECKING:
    from ...security.trust import Trust
    from ..activation.host_services import HostServices
    from ..config import NodeConfig
    from .interfaces import IncomingPort, RouterPort

FIRST_RETRY = 0.05
LAST_RETRY = 2.0
LINGER = 1.0
"""Seconds a leaving node waits at least for its peers' last messages, and for its own to be written."""

SLOW_PEER = 5.0
"""Seconds it waits for either at most. A busy peer may learn of the leave late, and send calls until it does."""

REMOVED_MAX = 1024
"""The number of removed members that a node remembers."""


async def _linger(is_done: Callable[[], bool], max_wait: float) -> None:
    """Wait for a condition for about `max_wait` seconds, but for no less than `LINGER` and no more than `SLOW_PEER`."""
    for _ in range(round(min(max(max_wait, LINGER), SLOW_PEER) / 0.005)):
        if is_done():
            break
        await asyncio.sleep(0.005)


class PeerConnections:
    """The links of one node."""

    def __init__(
        self,
        trust: Trust,
        config: NodeConfig,
        codec: Codec,
        plain_codec: Codec,
        router: RouterPort,
        host: HostServices,
        incoming: IncomingPort,
    ) -> None:
        """Start with no links. The node's address and incarnation are set from the view."""
        self.node_id = trust.node_id
        self.trust = trust
        self.config = config
        self.router = router
        self.host = host
        self.incoming = incoming
        self.allowance = PeerLimits.for_nodes(config)
        self.incarnation = 0
        self.address = ""
        self.links: dict[str, PeerLink] = {}
        self._codec = codec
        self._plain_codec = plain_codec
        self._kinds = host.kinds
        self.handshake = HelloRules(trust, config, lambda: self._kinds.members, self._mark_expired)
        self._refused = 0
        self._dials: dict[str, asyncio.Task[None]] = {}
        self._attempted: set[PeerLink] = set()
        """Links with a connection attempt in progress, excluding those that are waiting to retry."""
        self._slow_dials: dict[str, SlowDial] = {}
        """The unconnected members with which a handshake was too slow, by node id; see `slow_handshakes`."""
        self.call_in_thread: CallInThread
        """Has a function called on the membership thread. Must be set before the first view is installed."""
        self._handshake_timers: dict[Connection, HandshakeTimer] = {}
        self._last_dial = 0
        self._lingering: dict[PeerLink, None] = {}
        """Links to members that have left, kept open for their last messages."""
        self._pending_handshakes = PendingHandshakes(config, lambda: self._kinds.members)
        self._renewals = CertificateRenewal(trust, config.handshake_timeout)
        self._known: dict[str, Member] = {}
        """The members of the last view, by node id."""
        self._removed: dict[str, int] = {}
        """The incarnations of the last members that were removed without leaving, by node id."""
        self.on_up: Callable[[str], None] = lambda node_id: None
        """Called with a peer's id when it is connected."""
        self.on_dial_failed: Callable[[str], None] = lambda address: None
        """Called with a member's address when a dial has failed, for another reason than a refusal by that member."""
        self._expired: set[str] = set()
        """Members whose certificate has expired. They cannot connect until they present a new one."""
        self.on_expired: Callable[[str], None] = lambda node_id: None
        """Called with a member's id when its certificate is found to have expired."""
        self._rng = random.Random(self.node_id)
        self._stopped = False
        self.log = get_logger("ringcast").bind(node=self.node_id)

    def link(self, node_id: str) -> PeerLink:
        """Return the link to a peer, connected or not."""
        link = self.links.get(node_id)
        if link is None:
            member = self._kinds.members.get(node_id)  # a limited node is not to see the code of our script
            link = self.links[node_id] = PeerLink(
                node_id,
                self.node_id,
                self.router,
                self.incoming,
                self._codec.with_scripts() if member is not None and member.has_secret else self._codec,
                self._dial,
                self._kinds.learn,
                self._kinds.blob,
            )
        return link

    def is_up(self, node_id: str) -> bool:
        """Return whether a peer is connected."""
        link = self.links.get(node_id)
        return link is not None and link.is_up

    def is_limited(self, node_id: str) -> bool:
        """Return whether a node's certificate limits what it may call. `node_id` may be this node's."""
        if node_id == self.node_id:
            return self.trust.is_limited
        link = self.links.get(node_id)
        return link is not None and link.identity is not None and link.identity.allow is not None

    def has_expired_certificate(self, node_id: str) -> bool:
        """Return whether a member's certificate has expired, so that it cannot be connected."""
        return node_id in self._expired

    def is_removed(self, link: PeerLink) -> bool:
        """Return whether a peer is an incarnation that the cluster has removed. It may not know that yet."""
        return 0 < link.incarnation <= self._removed.get(link.peer, 0)

    def _mark_expired(self, node_id: str) -> None:
        if node_id in self._known and node_id not in self._expired:
            self._expired.add(node_id)
            self.on_expired(node_id)

    def stats(self) -> dict[str, int | float]:
        """Return the link counters by name."""
        links = self.links.values()
        return {
            "frames_received": sum(link.received for link in links),
            "links_up": sum(link.is_up for link in links),
            "links_refused": self._refused,
        }

    def install(self, view: View) -> None:
        """Apply a view: drop links to removed members, and to peers with an old incarnation or the wrong key."""
        members = {member.id: member for member in view.members}
        for gone in sorted(self._known.keys() - members):
            self._drop(gone, has_left=self._known[gone].leaving)
            if not self._known[gone].leaving:
                self._removed[gone] = self._known[gone].incarnation
        self._known = members
        self._removed = {node: run for node, run in list(self._removed.items())[-REMOVED_MAX:] if node not in members}
        self._expired &= members.keys()
        self.trust.seated = frozenset(members)
        for member in view.members:
            link = self.links.get(member.id)
            if link is None or link.connection is None:
                continue
            if 0 < link.incarnation < member.incarnation:
                link.drop(link.connection, "the node has restarted")
                continue
            try:
                self.handshake.check_pinned(member.id, link.identity)
            except HandshakeRefused as error:
                self.log.warning("dropped a connection", peer=member.id, reason=str(error))
                link.drop(link.connection, str(error))

    def dial_out(self) -> None:
        """Connect to all members if this node is one that they may be unable to dial, so that they can call it."""
        me = self._known.get(self.node_id)
        if me is not None and is_unreached(me):
            for node_id in self._known:
                if node_id != self.node_id:
                    self.link(node_id).connect_soon()

    def recheck(self) -> None:
        """Close connections whose certificate is no longer valid, and start the renewals that are due."""
        for link in list(self.links.values()):
            identity, connection = link.identity, link.connection
            if connection is None:
                self._forget(link)
                continue
            if identity is None:
                continue
            if self.trust.is_over(identity):
                why = f"the credential of {identity} has expired"
            elif link.peer not in self._known and not self.trust.accepts(identity):
                why = f"{identity} is not a member, and its certificate was signed by a key that was dropped"
            else:
                if link.peer in self._known and self._renewals.is_due(connection, identity):
                    self.host.background(self._renew(link, connection))
                continue
            self.log.warning("dropped a connection", peer=link.peer, reason=why)
            link.drop(connection, why)
            if self.trust.is_over(identity):
                self._mark_expired(link.peer)

    async def _renew(self, link: PeerLink, connection: Connection) -> None:
        """Exchange current certificates with the peer of an open connection."""
        member = self._kinds.members.get(link.peer)
        if member is None:
            return
        try:
            identity, hello = await self._renewals.present(
                connection, member.address, member.id, self._hello(member.id)
            )
            self.handshake.check(hello, member.id, identity)
        except (HandshakeRefused, OSError) as error:
            self.log.debug("a new certificate was not taken", peer=link.peer, reason=explained(error))
        else:
            self._switch_certificate(link, connection, identity, hello)

    def _renewed(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Handle a peer's request to renew the certificate of an open connection.

        Raises:
            HandshakeRefused: If there is no such connection.
        """
        link = self.links.get(str(hello["node"]))
        if link is None or link.connection is None or connection.identity is None:
            raise HandshakeRefused("the peer presented a new certificate for an unknown connection")
        answer = self._hello(link.peer) | {"renews": self._renewals.answer(link.connection, hello)}
        self._switch_certificate(link, link.connection, connection.identity, hello)
        assert connection.transport is not None
        connection.transport.write(framed(answer))
        self._pending_handshakes.discard(connection)
        connection.close()

    def _switch_certificate(
        self, link: PeerLink, connection: Connection, identity: Identity, hello: dict[str, Any]
    ) -> None:
        """Switch to a peer's new certificate, unless it changes the peer between limited and unlimited."""
        self._learn_accepted_keys(identity, hello)
        old = link.identity
        if link.connection is not connection or old is None or (old.allow is None) != (identity.allow is None):
            return
        connection.identity = identity
        link.set_identity(identity)

    def _learn_accepted_keys(self, identity: Identity | None, hello: dict[str, Any]) -> None:
        """Learn which keys of the secret are still accepted, if the peer holds the secret."""
        if identity is not None and not self.trust.was_issued(identity):
            self.trust.drop_retired_keys(hello.get("accepts"))

    def _forget(self, link: PeerLink) -> None:
        """Remove an unused link to a non-member. One certificate can claim any number of node ids."""
        if not (link.peer in self._known or link.routes or link.backlog or link.peer in self._dials):
            del self.links[link.peer]

    def _drop(self, node_id: str, *, has_left: bool = False) -> None:
        self._slow_dials.pop(node_id, None)
        attempt = self._dials.pop(node_id, None)
        if attempt is not None:
            attempt.cancel()
        link = self.links.pop(node_id, None)
        if link is None:
            return
        for outbound in link.take_backlog():  # never sent: the next owner gets them
            self.incoming.place_again(outbound)
        if has_left and link.is_up:
            # The peer keeps forwarding messages until it receives BYE, and then closes the connection.
            link.send_frame([BYE])
            self._lingering[link] = None
            self.router.loop.call_later(2 * SLOW_PEER, self._close_link, link)
        else:
            self._close_link(link)

    def _close_link(self, link: PeerLink) -> None:
        self._lingering.pop(link, None)
        if (connection := link.connection) is not None:
            link.drop(connection, "the node has left the cluster or was lost")
        else:
            link.give_up()
            self.router.recovery.peer_gone(link)

    def resume(self) -> None:
        """Do nothing when the lease is regained: waiting links are notified directly."""

    def give_up(self) -> None:
        """Handle a lost lease: fail the messages waiting to be forwarded to unconnected nodes."""
        for link in list(self.links.values()):
            if not link.is_up:
                for outbound in link.take_backlog():
                    why = "is cut off from the majority of its cluster, or from its store"
                    self.incoming.undeliverable(outbound, f"node {self.node_id}, to which it was sent, {why}")

    # ---- dialling ------------------------------------------------------------------------------

    def _dial(self, link: PeerLink) -> None:
        dial = self._dials.get(link.peer)
        if not self._stopped and not link.is_up and (dial is None or dial.done()):
            task = self.host.background(self._connect(link))
            self._dials[link.peer] = task
            task.add_done_callback(lambda _: self._dialled(link, task))

    def _dialled(self, link: PeerLink, task: asyncio.Task[None]) -> None:
        if self._dials.get(link.peer) is task:
            del self._dials[link.peer]

    async def _connect(self, link: PeerLink) -> None:
        """Dial with backoff until either side has connected or the link is removed."""
        pauses = delays(FIRST_RETRY, LAST_RETRY, self._rng)
        while not link.is_up and self.links.get(link.peer) is link:
            self._attempted.add(link)
            try:
                await self._attempt(link)
            except HandshakeRefused as error:
                if link.down_reason != str(error):  # log each reason once, not on every retry
                    self.log.warning("a peer refused the connection", peer=link.peer, reason=str(error))
                link.down_reason = str(error)
                pauses = delays(LAST_RETRY, LAST_RETRY, self._rng)
            except (OSError, TimeoutError, Unreachable) as error:
                link.down_reason = str(error) or type(error).__name__
                if link.peer in self._known and not isinstance(error, Unreachable):
                    self.on_dial_failed(self._known[link.peer].address)
            finally:
                self._attempted.discard(link)
            if not link.is_up:
                await asyncio.sleep(next(pauses))

    async def _attempt(self, link: PeerLink) -> None:
        member = self._kinds.members.get(link.peer)
        if member is None:
            raise Unreachable(f"node {link.peer} is not a member of the current view")
        # Number the dial before it starts. If it is abandoned for an incoming connection, its hello may still be sent,
        # and the peer must recognise it as stale. Numbers start at the incarnation, so they keep growing when the node
        # restarts under the same id.
        self._last_dial = max(self._last_dial, self.incarnation) + 1
        number = self._last_dial
        slow_dial = self._slow_dials.get(link.peer)
        seconds = self.config.handshake_timeout
        step_seconds = seconds if slow_dial is None else max(seconds, UNREAD_SECONDS)
        is_connected = False

        def on_connected(sock: socket.socket) -> None:
            nonlocal is_connected
            is_connected = True
            timer.restart(step_seconds)
            if slow_dial is None:
                fail_fast(sock)
            else:
                probe_often(sock)

        def introduce(connection: Connection) -> dict[str, Any]:
            self.handshake.identify(connection, link.peer)
            timer.restart(step_seconds)
            if slow_dial is not None:
                slow_dial.has_sent_hello = True
            hello = self._hello(link.peer, connection.identity)
            return hello | {"dials": number, "pledge": self._renewals.create_token(connection)}

        def attach(connection: Connection, hello: dict[str, Any]) -> None:
            if hello.get("busy"):
                raise Unreachable(f"node {link.peer} is dialling this node itself")
            self.handshake.check(hello, link.peer, connection.identity)
            link.stale_dials = int_field(hello, "dials")
            assert connection.transport is not None
            if slow_dial is not None and (sock := connection.transport.get_extra_info("socket")) is not None:
                fail_fast(sock)
            self._up(link, connection, hello)

        def closed(connection: Connection, why: str) -> None:
            if connection.link is not None:
                link.down(connection, why)
            elif has_expired(connection.error):
                self._mark_expired(link.peer)

        tls, make = self.trust.dialling(LINKS), self._connection
        limit = asyncio.timeout(None)
        timer = HandshakeTimer(seconds, lambda: limit.reschedule(0.0))
        try:
            async with limit:
                sock = None
                if slow_dial is not None:
                    sock = await connect_in_thread(self.call_in_thread, member.address, seconds)
                await dial(
                    member.address,
                    LINKS,
                    tls,
                    make,
                    introduce=introduce,
                    attach=attach,
                    closed=closed,
                    connected=on_connected,
                    sock=sock,
                )
        finally:
            timer.cancel()
            if slow_dial is not None:
                slow_dial.has_sent_hello = False
            was_slow = (limit.expired() and is_connected) or timer.own_delay > seconds / TICKS
            if was_slow and not link.is_up and self.links.get(link.peer) is link:
                self._slow_dials.setdefault(link.peer, SlowDial())

    # ---- accepting -----------------------------------------------------------------------------

    async def accept(self, sock: socket.socket) -> None:
        """Run the handshake on an accepted socket whose preamble has been read."""
        if self._stopped:
            sock.close()
            return
        fail_fast(sock)
        connection = self._connection(self._accepted, self._on_hello, self._ended)
        context = self.trust.serving(LINKS)
        protocol = connection if context is None else Tunnel(context, connection, is_server=True)
        self._pending_handshakes.add(connection, sock, protocol)
        raw: asyncio.Transport | None = None
        try:
            raw, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, sock)
            await self._wait_for_hello(connection, protocol)
        except OSError:
            sock.close()
        finally:
            if connection in self._pending_handshakes:
                self._ended(connection, "the peer sent no hello in time")
                if raw is not None:
                    raw.abort()

    async def _wait_for_hello(self, connection: Connection, protocol: asyncio.Protocol) -> None:
        """Return when the time of an accepted connection's handshake is over."""
        expired = asyncio.Event()

        def has_begun() -> bool:
            return isinstance(protocol, Tunnel) and protocol.has_begun

        timer = HandshakeTimer(self.config.handshake_timeout, expired.set, has_begun)
        self._handshake_timers[connection] = timer
        try:
            await expired.wait()
        finally:
            timer.cancel()
            del self._handshake_timers[connection]
        if connection in self._pending_handshakes:
            self._dial_back(connection.peer_host or "")

    def _dial_back(self, host: str) -> None:
        """Dial the unconnected members at a host whose handshake has timed out: one of them may be too slow to dial."""
        for member in self._known.values():
            if member.id != self.node_id and not self.is_up(member.id) and may_run_at(member, host):
                self._slow_dials.setdefault(member.id, SlowDial())
                self.link(member.id).connect_soon()

    def _accepted(self, connection: Connection) -> None:
        try:
            self.handshake.identify(connection, None)
        except HandshakeRefused as error:
            self._reject(connection, error)
            return
        if connection.identity is not None and connection in self._handshake_timers:
            self._handshake_timers[connection].restart()  # the peer is no stranger, so its hello gets a time of its own

    def _reject(self, connection: Connection, error: HandshakeRefused) -> None:
        self._pending_handshakes.discard(connection)
        self._refused += 1
        assert connection.transport is not None
        address = connection.transport.get_extra_info("peername")
        audit_refusal(
            "node refused", node=self.trust.node_id, who=connection.identity, address=connection.peer_host, reason=error
        )
        self.log.warning("refused a connection", address=address, reason=str(error))
        connection.transport.write(framed({"refused": str(error)}))
        connection.close()

    def _on_hello(self, connection: Connection, hello: dict[str, Any]) -> None:
        assert connection.transport is not None
        try:
            self.handshake.check(hello, None, connection.identity)
            self.handshake.check_addressee(hello, self.incarnation)
            if "renews" in hello:
                self._renewed(connection, hello)
                return
            self._check_room(connection.identity)
        except HandshakeRefused as error:
            self._reject(connection, error)
            return
        self._pending_handshakes.discard(connection)
        peer = str(hello["node"])
        link = self.link(peer)
        attempt = self._dials.get(peer)
        dialling = link in self._attempted and not link.is_up
        is_busy = dialling and self.node_id < peer
        if is_busy and peer in self._slow_dials:
            is_busy = not self._slow_dials[peer].gives_way()
        if is_busy or int_field(hello, "dials") <= link.stale_dials:
            connection.transport.write(framed({"refused": "busy", "busy": True}))
            connection.close()
            return
        answer = self._hello(peer, connection.identity) | {"pledge": self._renewals.create_token(connection)}
        connection.transport.write(framed(answer))
        link.stale_dials = int_field(hello, "dials")
        if attempt is not None:
            del self._dials[peer]
            attempt.cancel()
        # If this node's loop was slow, the peer may have given the dial up, and would never read what follows.
        self._up(link, connection, hello, is_doubted=True)

    def _ended(self, connection: Connection, why: str) -> None:
        if connection in self._pending_handshakes:
            self._pending_handshakes.discard(connection)
            self._refused += 1  # logged at debug level only, because anyone can cause this repeatedly
            self.log.debug("a connection ended before its handshake", reason=why)
        if isinstance(connection.link, PeerLink):
            connection.link.down(connection, why)

    # ---- the handshake ---------------------------------------------------------------------------

    def _connection(self, opened: Any, greet: Any, closed: Any) -> Connection:
        return Connection(opened, greet, closed, self.config.bulk_window_bytes, self.allowance)

    def _hello(self, to: str, identity: Identity | None = None) -> dict[str, Any]:
        return self.handshake.hello(to, identity, self.incarnation, self.address, self._last_dial)

    def _check_room(self, identity: Identity | None) -> None:
        if identity is not None and identity.allow is not None:
            others = (link.identity for link in self.links.values() if link.is_up)
            if sum(other is not None and other.key == identity.key for other in others) >= LIMITED_MAX:
                raise HandshakeRefused(f"{LIMITED_MAX} nodes with the credential of {identity} are connected already")

    def _up(self, link: PeerLink, connection: Connection, hello: dict[str, Any], *, is_doubted: bool = False) -> None:
        self._expired.discard(link.peer)
        self._slow_dials.pop(link.peer, None)
        self._renewals.record_token(connection, hello)
        self._learn_accepted_keys(connection.identity, hello)
        connection.room = int_field(hello, "in_flight")
        link.incarnation = int_field(hello, "incarnation")
        codec = self._codec if self.handshake.uses_pickle(hello, connection.identity) else self._plain_codec
        codec = codec.with_scripts(own=hello.get("script") != main_module_name())
        link.reads_columns = hello.get(columns.HELLO_KEY) is True
        link.reads_tellers = hello.get("tellers") is True
        most, has_receipts = self.handshake.max_message(hello), hello.get("receipts") is True
        link.up(connection, codec, most, has_receipts=has_receipts, is_doubted=is_doubted)
        self.on_up(link.peer)

    # ---- shutdown ----------------------------------------------------------------------------

    async def wait_for_byes(self, max_wait: float, waited: float) -> None:
        """Wait until every connected member has sent BYE, and what came before it is passed on.

        A member sends BYE when its view drops this node. One that leaves too may get no such view, so it is told here.
        A node that has left before gets no views any more, and may pass calls on to this one until it closes its link.
        The seconds that this node has `waited` for its removal count, because no BYE comes if that has failed.
        """
        members = {link: self._known[peer] for peer, link in self.links.items() if peer in self._known}
        for link, member in members.items():
            if member.leaving:
                link.send_frame([BYE])

        def is_done() -> bool:
            links = (link for peer, link in self.links.items() if peer in self._known)
            is_quiet = all((link.has_sent_bye or not link.is_up) and not link.has_unsent_data for link in links)
            return is_quiet and not any(link.is_up for link in self._lingering)

        await _linger(is_done, min(max_wait, SLOW_PEER - waited))

    async def wait_for_silent(self, seconds: float) -> None:
        """Wait until no message is left to forward to a silent peer: that has answered, or has been removed."""
        for _ in range(round(min(seconds, TIMEOUT_MAX) / 0.05)):
            if not any(link.is_silent and link.backlog for link in self.links.values()):
                break
            await asyncio.sleep(0.05)

    async def wait_until_sent(self, max_wait: float = 0.0) -> None:
        """Wait until pending replies and forwarded messages are written."""
        await _linger(lambda: not any(link.has_unsent_data for link in self.links.values()), max_wait)

    async def stop(self) -> None:
        """Send BYE and close all connections."""
        await self.wait_until_sent()
        for link in self.links.values():
            for outbound in link.take_backlog():
                self.incoming.undeliverable(outbound, f"node {self.node_id} left before it could forward the message")
        self._stopped = True
        for dialling in list(self._dials.values()):
            dialling.cancel()
        links = (*self.links.values(), *self._lingering)
        open_connections = [link.connection for link in links if link.connection is not None]
        for link in self.links.values():
            link.send_frame([BYE])
            link.flush()
        for connection in open_connections:
            connection.close()
        for _ in range(100):
            if all(connection.transport is None for connection in open_connections):
                return
            await asyncio.sleep(0.01)
        for connection in open_connections:
            connection.abort("the node has left")

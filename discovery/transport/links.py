"""The pool of a node's membership connections, which dials on demand.

A link carries messages in both directions, whichever end dialled. With TLS both ends present a certificate of this
cluster, and the driver checks each message's sender against that certificate.

The number of unauthenticated connections is bounded. At the limit the oldest is evicted, because legitimate peers
authenticate quickly. A stalling connection therefore never blocks a new one.
"""

import asyncio
import socket
import ssl
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from ringcast.errors import HandshakeRefused
from ringcast.security.channels import MEMBERSHIP
from ringcast.security.identity import LIMITED_MAX, Identity
from ringcast.security.trust import Trust

from ..messages.claims import MemberClaim
from .admission import to_evict
from .link import Ending, MembershipLink

PENDING_MAX = 64
"""Maximum number of unauthenticated incoming connections.

Each handshake costs about 2 ms, and this many must fit between two probes.
"""

DIALS_MAX = 256
"""Maximum number of concurrent dials. Addresses come from the network, and each dial takes a file descriptor."""

LINKS_PER_PEER_MAX = 8
"""Maximum number of links to one node.

Two nodes that dial each other simultaneously have two ordinary links and two watch links. Each of the four may be
half-open and already have a replacement.
"""


class Links:
    """All links of one node.

    Attributes:
        raw: The socket transports to abort at shutdown. Each link adds its own.
        broken: Number of links closed because of invalid framing.
        crowded_out: Number of links evicted because too many were pending.
    """

    def __init__(
        self,
        trust: Trust,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        on_frame: Callable[[MembershipLink, bytes], bool],
        on_refused: Callable[[str], None],
        on_lost: Callable[[MembershipLink, Ending], None],
        on_stranger: Callable[[MembershipLink, Ending], None],
    ) -> None:
        """Create an empty pool.

        Args:
            trust: This node's identity and accepted peers.
            spawn: Starts tasks and owns them.
            on_frame: Called with a link and a frame's payload. Returns whether the link may stay open.
            on_refused: Called with the address when a dial is refused.
            on_lost: Called when a link ends that has delivered a valid message.
            on_stranger: Called when a connected link ends without having delivered a valid message.
        """
        self.trust = trust
        self.spawn = spawn
        self.on_frame = on_frame
        self._on_refused = on_refused
        self._on_lost = on_lost
        self._on_stranger = on_stranger
        self._links: dict[MembershipLink, None] = {}
        self._dialling: dict[MembershipLink, None] = {}
        self._pending: dict[MembershipLink, None] = {}
        self._by_address: dict[str, MembershipLink] = {}
        self._dialled: dict[str, MembershipLink] = {}
        """The ordinary links that this node has dialled, by the dialled address."""
        self._watches: dict[str, MembershipLink] = {}
        self._replacements: dict[str, MembershipLink] = {}
        """The links of `send_on_new_link` over which no answer has come yet."""
        self._no_dials = asyncio.Event()
        self._no_dials.set()
        self._no_links = asyncio.Event()
        self._no_links.set()
        self._is_closing = False
        # All socket transports, including those that outlive their link to tell the peer why it ended.
        self.raw: weakref.WeakKeyDictionary[asyncio.Transport, None] = weakref.WeakKeyDictionary()
        self.broken = 0
        self.crowded_out = 0

    def __len__(self) -> int:
        """Return how many addresses have a link."""
        return len(self._by_address)

    # ---- for the driver ----------------------------------------------------------------------------

    def send(self, address: str, data: bytes, answering: MembershipLink | None = None) -> None:
        """Send a frame over `answering` if given, otherwise over the address's link, dialling if necessary."""
        link = answering if answering is not None else self._by_address.get(address)
        if link is None:
            if self._is_closing:
                return
            link = self._by_address[address] = self._dialled[address] = MembershipLink(self, address)
            self._dial(link, address)
        link.write(data)

    def send_direct(self, address: str, data: bytes, max_age: float) -> None:
        """Send a frame over a link that this node has dialled at the address within `max_age` seconds, or dials now.

        An older link would not show that the path still works, because firewalls let open connections live.
        """
        link = self._dialled.get(address)
        if link is not None and link.speaker is not None and link.age > max_age:
            if self._by_address.get(address) is not link:
                link.close()
            link = None
        if link is None:
            if self._is_closing:
                return
            link = self._dialled[address] = MembershipLink(self, address)
            self._by_address.setdefault(address, link)
            self._dial(link, address)
        link.write(data)

    def send_on_new_link(self, address: str, data: bytes) -> None:
        """Send a frame over a new link, which replaces the address's ordinary link once the peer has answered on it.

        The old link stays until then, because a peer that is out of file descriptors cannot accept another. A watch
        link is never replaced, so the peer's death can still be proved.
        """
        if self._is_closing:
            return
        if (unanswered := self._replacements.get(address)) is not None:
            unanswered.close()
        link = self._replacements[address] = MembershipLink(self, address)
        self._dial(link, address)
        link.write(data)

    def _replace_link(self, address: str) -> None:
        # If both ends have dialled, the link that this node has dialled may not be the one on which it sends.
        for old in (self._by_address.get(address), self._dialled.get(address)):
            if old is not None:
                old.close()
        self._by_address[address] = self._dialled[address] = self._replacements.pop(address)

    def forget_alias(self, address: str) -> None:
        """Have the next frame to the address dial anew, if the node that answered there advertises another one.

        Such an address may be a load balancer's. The old link stays open if it carries that node's messages.
        """
        link = self._by_address.get(address)
        if link is not None and link.peer is not None and link.peer != address:
            del self._by_address[address]
            if self._by_address.get(link.peer) is not link:
                link.close()

    def watch(self, address: str, data: bytes) -> None:
        """Open a dedicated watch link to the address, replacing any earlier one, and send `data` over it."""
        if not self._is_closing:
            if (old := self._watches.pop(address, None)) is not None:
                old.close()
            link = self._watches[address] = MembershipLink(self, address, is_watch=True)
            self._dial(link, address)
            link.write(data)

    def _dial(self, link: MembershipLink, address: str) -> None:
        self._add(link, self._dialling, DIALS_MAX)
        self._no_dials.clear()
        link.dial(address)

    def watching(self, address: str) -> MembershipLink | None:
        """Return the address's watch link, established or connecting, or None."""
        return self._watches.get(address)

    def adopt(self, connection: socket.socket) -> None:
        """Take over a connection that was dialled by another node."""
        if self._is_closing:
            connection.close()
            return
        link = MembershipLink(self, None)
        self._add(link, self._pending, PENDING_MAX)
        link.adopt(connection)

    def name(self, link: MembershipLink, sender: MemberClaim) -> None:
        """Associate the link with the sender of a message, and enforce the per-peer link limits."""
        is_first = link.speaker is None
        peer = link.identify(sender.identity, sender.address)
        if link.dialled is not None and self._replacements.get(link.dialled) is link:
            self._replace_link(link.dialled)
        if not link.is_watch:
            known = self._by_address.get(peer)
            # A dial to a peer that accepts no connections would swallow the frames that this link can carry.
            if known is None or not known.is_connected:
                self._by_address[peer] = link
        if is_first:
            self._pending.pop(link, None)
            same = [other for other in self._links if other.speaker is not None and other.speaker[0] == sender.id]
            if len(same) > LINKS_PER_PEER_MAX:
                same[0].close()
            if link.identity is not None and link.identity.allow is not None:
                key = link.identity.key
                shared = [other for other in self._links if other.identity is not None and other.identity.key == key]
                if len(shared) > LIMITED_MAX:
                    shared[0].close()

    def recheck(self) -> None:
        """Close the links to peers that are no longer trusted."""
        for link in tuple(self._links):
            if link.identity is not None and not self.trust.accepts(link.identity):
                link.close()

    async def flush(self) -> None:
        """Stop dialling, and wait until the dials in progress have sent their queued frames or failed."""
        self._is_closing = True
        await self._no_dials.wait()

    async def close(self) -> None:
        """Close all links gracefully. Cancelling this call aborts the remaining links."""
        self._is_closing = True
        try:
            for link in tuple(self._links):
                link.close()
            await self._no_links.wait()
        finally:
            for link in tuple(self._links):
                link.cut()
            for transport in tuple(self.raw):
                transport.abort()
            await asyncio.sleep(0)  # an aborted transport closes its socket in the next loop iteration

    # ---- for the links -----------------------------------------------------------------------------

    def admitted(self, connection: ssl.SSLObject) -> Identity:
        """Return the peer's identity after a completed TLS handshake.

        Raises:
            HandshakeRefused: If the peer may not use the membership channel.
        """
        identity = self.trust.peer(connection, MEMBERSHIP)
        if not self.trust.accepts(identity):  # its key was dropped during the handshake
            raise HandshakeRefused(
                f"{identity} presented a certificate signed by a key that was dropped from the secret: "
                "give it the current secret or a new credential"
            )
        return identity

    def proved(self, link: MembershipLink) -> None:
        """Record that the link has completed its handshake and sent its queued frames."""
        self._dialling.pop(link, None)
        if not self._dialling:
            self._no_dials.set()

    def ended(self, link: MembershipLink, ending: Ending, error: Exception | None) -> None:
        """Remove an ended link and call the matching callback. Each link calls this once."""
        for kept in (self._links, self._pending, self._dialling):
            kept.pop(link, None)
        for address in (link.dialled, link.peer):
            if address is not None and self._by_address.get(address) is link:
                del self._by_address[address]
        for dialled in (self._dialled, self._watches, self._replacements):
            if link.dialled is not None and dialled.get(link.dialled) is link:
                del dialled[link.dialled]
        if not self._dialling:
            self._no_dials.set()
        if not self._links:
            self._no_links.set()
        if self._is_closing:
            return
        if link.speaker is not None:
            self._on_lost(link, ending)
        elif link.dialled is not None and isinstance(error, ConnectionRefusedError):
            self._on_refused(link.dialled)
        elif link.is_connected:
            self._on_stranger(link, ending)

    def _add(self, link: MembershipLink, stage: dict[MembershipLink, None], most: int) -> None:
        if len(stage) >= most:
            self.crowded_out += 1
            evicted = to_evict(list(stage), lambda other: other.has_begun)
            del stage[evicted]
            evicted.cut()
        self._links[link] = stage[link] = None
        self._no_links.clear()

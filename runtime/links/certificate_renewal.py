"""Renews the certificates of an open connection between two nodes.

A connection is closed when an issued certificate on it expires, and reconnecting would lose its pending calls. So a
node presents its new certificate over a separate, short-lived connection. The original connection stays open and is
authorized by the new certificate from then on.

Each end sends a random renewal token in its hello (the field ``pledge``). A renewal must quote the token that it
received, so a third party cannot extend a connection.

A node starts a renewal when it has a new certificate. It also starts one when the peer's certificate is about to
expire, because the peer may be unable to dial. A change between limited and unlimited alters the codec, so it needs a
new connection; the old one closes when its certificate expires.

Nodes that hold the secret also present new certificates to nodes that hold only a credential. The hello lists the
accepted keys of the secret, which is the only way for those nodes to learn that a key was dropped.

A node that holds the cluster's secret makes its own certificates. Any other has a *credential*, a certificate that was
*issued* to it and whose expiry is enforced.
"""

import asyncio
import secrets
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from ringcast._timing.clock import monotonic
from ringcast.errors import HandshakeRefused
from ringcast.security.channels import LINKS
from ringcast.security.identity import Identity
from ringcast.security.streams import dialled

from ...discovery.transport.address import split_address
from ...discovery.transport.preamble import preamble
from ..transport.frames import HEAD, MAX_HELLO, framed, hello_of

if TYPE_CHECKING:
    from ringcast.security.trust import Trust

    from ..transport.connection import Connection

RETRY_INTERVAL = 2.0
"""Minimum seconds between two renewal attempts on one connection."""


@dataclass(slots=True)
class RenewalState:
    """The renewal state of one connection.

    Attributes:
        own_token: The token that this node sent.
        peer_token: The token that the peer sent. Empty until its hello has arrived.
        presented: The certificate that this node last presented to the peer.
        retry_at: The earliest monotonic time of the next attempt. Infinite during an attempt.
    """

    own_token: str
    peer_token: str
    presented: bytes
    retry_at: float = 0.0


class CertificateRenewal:
    """Presents a node's new certificates to its peers, and verifies their renewal requests."""

    def __init__(self, trust: Trust, seconds: float) -> None:
        """Use `seconds` as the time limit of one renewal."""
        self._trust = trust
        self._timeout = seconds
        self._renewals: WeakKeyDictionary[Connection, RenewalState] = WeakKeyDictionary()

    def create_token(self, connection: Connection) -> str:
        """Create and return the token to send in the hello of a new connection."""
        state = RenewalState(own_token=secrets.token_hex(16), peer_token="", presented=self._trust.certificate)
        self._renewals[connection] = state
        return state.own_token

    def record_token(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Record the token in the peer's hello on a new connection."""
        state = self._renewals.get(connection)
        peer_token = hello.get("pledge")
        if state is not None and isinstance(peer_token, str):
            state.peer_token = peer_token

    def answer(self, connection: Connection, hello: dict[str, Any]) -> str:
        """Verify the token in a renewal request, and return the peer's token as this node's proof.

        Raises:
            HandshakeRefused: If the request's token does not belong to `connection`.
        """
        state = self._renewals.get(connection)
        quoted_token = str(hello.get("renews"))
        if state is None or not secrets.compare_digest(state.own_token.encode(), quoted_token.encode()):
            raise HandshakeRefused(
                "the peer presented a new certificate for an unknown connection, which may have closed meanwhile; "
                "no action is needed unless this repeats"
            )
        state.presented = self._trust.certificate  # the peer has seen it in the TLS handshake of its request
        return state.peer_token

    def is_due(self, connection: Connection, peer: Identity) -> bool:
        """Return whether the two ends should exchange certificates again now."""
        state = self._renewals.get(connection)
        if state is None or not state.peer_token or monotonic() < state.retry_at:
            return False
        # Between two nodes that hold the secret, a connection outlives their certificates, so neither needs a new one.
        either_has_credential = self._trust.is_issued or self._trust.was_issued(peer)
        has_new_certificate = state.presented != self._trust.certificate
        if either_has_credential and has_new_certificate:
            return True
        return self._trust.is_ending(peer)  # its certificate expires soon, and it may be unable to dial

    async def present(
        self,
        connection: Connection,
        address: str,
        node_id: str,
        hello: dict[str, Any],
    ) -> tuple[Identity, dict[str, Any]]:
        """Present this node's certificate for the open `connection` to node `node_id`, over a side connection.

        Returns:
            The peer's verified identity, from its current certificate, and its answer to `hello`.

        Raises:
            HandshakeRefused: If the peer rejects the renewal or is not the expected node.
            OSError: If the peer cannot be reached.
        """
        state = self._renewals[connection]
        state.retry_at = float("inf")
        presented = self._trust.certificate
        try:
            async with asyncio.timeout(self._timeout):
                identity, answer = await self._exchange_hellos(address, node_id, hello | {"renews": state.peer_token})
        except (asyncio.IncompleteReadError, ValueError) as error:
            raise HandshakeRefused(
                f"node {node_id} did not accept a new certificate: {error}; this node presents it again later"
            ) from None
        finally:
            state.retry_at = monotonic() + RETRY_INTERVAL
        if answer.get("renews") != state.own_token:  # which proves that it is the other end of `connection`
            raise HandshakeRefused(
                f"node {node_id} did not accept a new certificate: {answer.get('refused')!r:.300}; "
                "this node presents it again later"
            )
        state.presented = presented
        return identity, answer

    async def _exchange_hellos(
        self, address: str, node_id: str, hello: dict[str, Any]
    ) -> tuple[Identity, dict[str, Any]]:
        """Dial a node, send it `hello`, and hang up. Return the identity in its certificate, and its answer."""
        host, port = split_address(address)
        reader, writer = await dialled(host, port, self._trust.dialling(LINKS), preamble(LINKS))
        try:
            identity = self._trust.peer(writer.get_extra_info("ssl_object"), LINKS, node_id)
            writer.write(framed(hello))
            (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
            return identity, hello_of(await reader.readexactly(min(size, MAX_HELLO)))
        finally:
            writer.close()

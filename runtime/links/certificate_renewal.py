"""Pledges: how a connection between two nodes outlives the certificate that it was opened with.

A certificate that somebody has issued ends, and so does what rests on it. Its holder is given a new one in time, and
has calls under way that must not be lost. So it shows the new certificate over a connection that is made for that
alone; the one that carries the calls stays, and rests on the new certificate from then on.

Nobody can prolong another's connection: in its hello each end of a connection gives the other a *pledge*, a number
that nobody can guess, and who shows a certificate for that connection names the pledge that it was given there.

Whoever has a new certificate shows it. If the peer has not, and its own is about to end, it is asked: the peer may
not be able to dial this node. A renewal that makes a limited node an unlimited one, or the other way round, changes
what may travel at all: that takes a new connection, and the old one ends with its certificate.

Who has the secret shows its certificates to those who have not, too: the hello that comes with each says which keys of
the secret are accepted, and nobody else tells a credential what was dropped.

Nodes of the first release give no pledge. Their connections end with the certificate, and are dialled anew.
"""

from __future__ import annotations

import asyncio
import secrets
from time import monotonic
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from ringcast.errors import HandshakeRefused
from ringcast.values import dataclass

from ...discovery.address import split_address
from ...discovery.transport.preamble import preamble
from ...security.channels import LINKS
from ...security.identity import Identity
from ...security.streams import dialled
from ..transport.frames import HEAD, MAX_HELLO, framed, hello_of

if TYPE_CHECKING:
    from ...security.trust import Trust
    from ..transport.connection import Connection

AGAIN = 2.0
"""Seconds until a certificate is shown again to a peer that did not answer."""


@dataclass(slots=True)
class Pledge:
    """What the two ends of one connection have given each other.

    Attributes:
        given: By this node.
        taken: By the peer; empty if it is of a release that knows no renewal.
        shown: This node's certificate, as the peer has seen it last.
        again_at: When it may be shown again; infinite while that is under way.
    """

    given: str
    taken: str
    shown: bytes
    again_at: float = 0.0


class Pledges:
    """Shows one node's new certificates to its peers, and takes theirs."""

    def __init__(self, trust: Trust, seconds: float) -> None:
        """Take `seconds` for a handshake at most."""
        self._trust = trust
        self._seconds = seconds
        self._pledges: WeakKeyDictionary[Connection, Pledge] = WeakKeyDictionary()

    def give(self, connection: Connection) -> str:
        """Return the pledge for the peer's end of a connection that is being opened."""
        pledge = self._pledges[connection] = Pledge(secrets.token_hex(16), "", self._trust.certificate)
        return pledge.given

    def take(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Note the pledge that the peer has given for a connection."""
        pledge, taken = self._pledges.get(connection), hello.get("pledge")
        if pledge is not None and isinstance(taken, str):
            pledge.taken = taken

    def answer(self, connection: Connection, hello: dict[str, Any]) -> str:
        """Return what shows that this node is the other end of a connection, to who has shown the same.

        Raises:
            HandshakeRefused: If it has not.
        """
        pledge = self._pledges.get(connection)
        if pledge is None or not secrets.compare_digest(pledge.given.encode(), str(hello.get("renews")).encode()):
            raise HandshakeRefused("it has shown a new certificate for a connection that is not there")
        pledge.shown = self._trust.certificate
        return pledge.taken

    def is_due(self, connection: Connection, peer: Identity) -> bool:
        """Return whether the certificates of the two ends are to be shown again now."""
        pledge = self._pledges.get(connection)
        if pledge is None or not pledge.taken or monotonic() < pledge.again_at:
            return False
        concerns = self._trust.is_issued or self._trust.was_issued(peer)
        return (concerns and pledge.shown != self._trust.certificate) or self._trust.is_ending(peer)

    async def show(
        self,
        connection: Connection,
        address: str,
        node_id: str,
        hello: dict[str, Any],
    ) -> tuple[Identity, dict[str, Any]]:
        """Show this node's certificate for a connection; return who the peer has proved to be, and its hello.

        Raises:
            HandshakeRefused: If the peer takes it for no renewal, or is somebody else.
            OSError: If it cannot be reached.
        """
        pledge = self._pledges[connection]
        pledge.again_at = float("inf")
        shown = self._trust.certificate
        try:
            async with asyncio.timeout(self._seconds):
                host, port = split_address(address)
                reader, writer = await dialled(host, port, self._trust.dialling(LINKS), preamble(LINKS))
                try:
                    identity = self._trust.peer(writer.get_extra_info("ssl_object"), LINKS, node_id)
                    writer.write(framed(hello | {"renews": pledge.taken}))
                    (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
                    answer = hello_of(await reader.readexactly(min(size, MAX_HELLO)))
                finally:
                    writer.close()
        except (asyncio.IncompleteReadError, ValueError) as error:
            raise HandshakeRefused(f"node {node_id} did not take a new certificate: {error}") from None
        finally:
            pledge.again_at = monotonic() + AGAIN
        if answer.get("renews") != pledge.given:
            raise HandshakeRefused(f"node {node_id} did not take a new certificate: {answer.get('refused')!r:.300}")
        pledge.shown = shown
        return identity, answer

"""The hellos that two nodes exchange on a new connection: building, checking and negotiation.

TLS verifies both ends first. The peer's certificate must be valid for the dialled node and for the node in its hello,
and its public key must be the one that the view pins for that member. A peer that is in no view yet is accepted on its
certificate alone, and dropped if a later view pins another key. With ``tls=False`` (loopback only), the id that a peer
claims is trusted.

Pickles and classes sent by value are code, so they are used only if both hellos allow them. A node never allows them
for a limited peer, and allows them without TLS only if configured to.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from ringcast.errors import HandshakeRefused

from ...actors.naming import main_module_name
from ...security.channels import LINKS
from ..codec import columns
from ..transport.frames import PROTOCOL

if TYPE_CHECKING:
    from ...discovery.member import Member
    from ...security.identity import Identity
    from ...security.trust import Trust
    from ..config import NodeConfig
    from ..transport.connection import Connection


class HelloRules:
    """Builds one node's hellos and checks those of its peers. Does no I/O."""

    def __init__(
        self,
        trust: Trust,
        config: NodeConfig,
        members: Callable[[], Mapping[str, Member]],
        on_expired: Callable[[str], None],
    ) -> None:
        """Create the handshake rules of a node.

        Args:
            trust: The node's identity and accepted keys.
            config: The limits that the hello announces.
            members: Returns the members of the current view, by id.
            on_expired: Called with the id of a peer that presents an expired certificate.
        """
        self._node_id = trust.node_id
        self._cluster = trust.cluster
        self._trust = trust
        self._config = config
        self._members = members
        self._on_expired = on_expired
        self._allows_pickle = config.allows_pickle(is_encrypted=trust.is_encrypted)

    def hello(self, to: str, identity: Identity | None, incarnation: int, address: str, dials: int) -> dict[str, Any]:
        """Return the hello for node `to`, with this node's incarnation, address and latest dial number."""
        member = self._members().get(to)
        return {
            "protocol": list(PROTOCOL),
            "cluster": self._cluster,
            "node": self._node_id,
            "incarnation": incarnation,
            "address": address,
            "to": to,
            "to_incarnation": 0 if member is None else member.incarnation,
            "pickle": self._pickles_with(identity),
            "script": main_module_name() if self._pickles_with(identity) else None,
            "max_message": self._config.max_message_bytes,
            "in_flight": self._config.link_in_flight_bytes,
            "dials": dials,
            columns.HELLO_KEY: True,
            "receipts": True,
            "tellers": True,
            "accepts": list(self._trust.accepted),
        }

    def identify(self, connection: Connection, expected: str | None) -> None:
        """Set `connection.identity` from the peer's TLS certificate.

        Raises:
            HandshakeRefused: If the certificate is not valid for links, or not for the `expected` node.
        """
        if self._trust.is_encrypted:
            assert connection.transport is not None
            tls = connection.transport.get_extra_info("ssl_object")
            connection.identity = self._trust.peer(tls, LINKS, expected)

    def check(self, hello: dict[str, Any], expected: str | None, identity: Identity | None) -> None:
        """Check that a peer's hello is compatible with this node and matches the peer's certificate.

        Raises:
            HandshakeRefused: If it is not. The error names both sides' values.
        """
        if "refused" in hello:
            raise HandshakeRefused(f"the peer says: {hello['refused']}")
        node = hello.get("node")
        if not isinstance(node, str):
            raise HandshakeRefused(f"the peer claims to be node {node!r}, which is not a valid node id")
        check_protocol(hello, f"node {node}", f"node {self._node_id}")
        if hello.get("cluster") != self._cluster:
            raise HandshakeRefused(
                f"node {node} belongs to cluster {hello.get('cluster')!r}, node {self._node_id} to {self._cluster!r}: "
                f"give both the same Node(cluster=…), or keep them apart"
            )
        if expected is not None and node != expected:
            raise HandshakeRefused(f"node {expected} was dialled, and node {node} answered: its address was reused")

        if identity is not None and not identity.speaks_for(node):
            raise HandshakeRefused(
                f"the peer tells node {self._node_id} that it is node {node}, and its certificate is that of {identity}"
            )
        if identity is not None and self._trust.is_over(identity):  # by this node's clock; TLS uses the system's
            self._on_expired(node)
            raise HandshakeRefused(
                f"the certificate of {identity} has expired; `ringcast secret issue` makes a new one"
            )
        if identity is not None and not self._trust.accepts(identity):  # the handshake started before the rotation
            raise HandshakeRefused(f"{identity} presented a certificate signed by a key that was dropped")
        self.check_pinned(node, identity)

    def check_pinned(self, node_id: str, identity: Identity | None) -> None:
        """Check a peer's public key against the view. A member keeps one key for its whole run.

        Raises:
            HandshakeRefused: If the keys differ.
        """
        member = self._members().get(node_id)
        if member is not None and member.key and identity is not None and identity.key != member.key:
            raise HandshakeRefused(
                f"member {node_id} of the view has the key {member.key.hex()[:16]}…, but the peer with its id has "
                f"{identity.key.hex()[:16]}…: it is another process"
            )

    def check_addressee(self, hello: dict[str, Any], incarnation: int) -> None:
        """Check that a dialling peer meant to reach this node in its current `incarnation`.

        Raises:
            HandshakeRefused: If it dialled an earlier user of this address.
        """
        to, to_incarnation = hello.get("to"), hello.get("to_incarnation")
        if to != self._node_id or to_incarnation not in (0, incarnation):
            raise HandshakeRefused(
                f"node {hello.get('node')} dialled node {to} (incarnation {to_incarnation}), and this is node "
                f"{self._node_id} (incarnation {incarnation}): its address was reused"
            )

    def uses_pickle(self, hello: dict[str, Any], identity: Identity | None) -> bool:
        """Return whether both ends allow pickles."""
        return self._pickles_with(identity) and hello.get("pickle") is True

    def max_message(self, hello: dict[str, Any]) -> int:
        """Return the largest message, in bytes, that both ends accept."""
        ours = self._config.max_message_bytes
        return min(int_field(hello, "max_message", ours), ours)

    def _pickles_with(self, identity: Identity | None) -> bool:
        return self._allows_pickle and (identity is None or identity.allow is None)


def check_protocol(hello: dict[str, Any], peer: str, me: str) -> None:
    """Check that the peer's hello offers a protocol version that this code supports.

    Raises:
        HandshakeRefused: If it does not. The message gives both sides' versions.
    """
    match hello.get("protocol"):
        case [int() as lowest, int() as highest] if lowest <= PROTOCOL[1] and highest >= PROTOCOL[0]:
            return
        case versions:
            raise HandshakeRefused(
                f"{peer} speaks protocol versions {versions!s:.100}, {me} speaks {list(PROTOCOL)}: upgrade the "
                f"older one"
            )


def int_field(hello: dict[str, Any], name: str, default: int = 0) -> int:
    """Return an integer field of a hello, or `default` if the field is missing or has another type."""
    value = hello.get(name)
    return value if isinstance(value, int) else default

"""`Trust`: what one node, or one command, presents to others, and whom it believes.

It is used from both threads of a node. What changes (a secret's file, a certificate that grows old)
is replaced as a whole by `refresh`; whoever reads gets the old or the new, never a mixture.

A connection is believed in three steps: TLS 1.3 has verified the certificate against the authorities;
`peer` has found the right channel, role and cluster in it; and whoever uses the connection compares
the identity with the node that was dialled, with the hello, and with the key that the membership has
pinned for that member.
"""

from __future__ import annotations

import os
import ssl
import time
import uuid
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import cast

from ringcast.errors import ConfigError, HandshakeRefused
from ringcast.logger import get_logger

from .channels import ALPN, CLIENTS
from .contexts import client_side, server_side
from .credential import Credential, asked_for, is_credential, without
from .identity import CLIENT, NODE, Identity, identity_of
from .material import Certificates, FromCertificates, FromCredential, FromSecret, Material, Origin
from .secret import Where, find_secret
from .signed_id import is_own_id

__all__ = ["LEEWAY", "Trust", "admitted", "explained", "has_expired"]

LEEWAY = 3.0
"""Seconds for which a connection outlives the certificate that it rests on: files are looked at once a second, so a
credential that was renewed just in time is shown a little later, and clocks differ."""

ENDING = 10.0
"""Seconds before that end in which who has not shown a new certificate is asked for it."""


class Trust:
    """What one process presents, and whom it believes.

    Attributes:
        node_id: The id of the node that this is for.
        cluster: The cluster's name.
        is_encrypted: Whether connections use TLS; False only with ``Node(tls=False)`` on the loopback.
        is_named: Whether somebody gave a secret; the one made for this user is for the loopback only.
    """

    def __init__(
        self,
        origin: Origin,
        cluster: str,
        node_id: str | None = None,
        *,
        is_encrypted: bool = True,
        is_named: bool = True,
        unique: str | None = None,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Read and derive everything.

        Args:
            origin: What the certificate is made of.
            cluster: The cluster's name.
            node_id: The whole id of the node; by default it is made of the name in its credential, if there is
                one, and of `unique`.
            is_encrypted: Whether connections use TLS.
            is_named: Whether somebody gave a secret.
            unique: What no other node's id has, in hexadecimal; made up by default.
            clock: Tells seconds since 1970; `time.time` by default.

        Raises:
            ConfigError: If something is there that cannot be used.
        """
        self.cluster = cluster
        self.is_encrypted = is_encrypted
        self.is_named = is_named
        self._origin = origin
        self._clock = clock if clock is not None else time.time  # looked up here, so that it can be a simulated one
        from .authority import OwnKey

        self._own = OwnKey()
        name = origin.name()
        own = unique if unique is not None else uuid.uuid4().hex[:12]
        self.node_id = node_id or (own if name in ("", "*") else f"{name}.{own}")
        self._seen = _signature(origin.files)
        self._contexts: dict[tuple[bytes, bool], ssl.SSLContext] = {}
        self._ends: set[float] = set()
        """When connections end that rest on certificates which nodes have shown, in seconds since 1970."""
        self._has_said_so = False
        self.seated: frozenset[str] = frozenset()
        """The ids of the members of the present view."""
        self._dropped: set[str] = set()
        """Ids of keys of the secret that a credential names, and members accept no more."""
        self._material: Material = self._read(self._clock())
        self._identity: Identity = _identity_in(self._material)
        self.key = self._identity.key
        self._log = get_logger("ringcast").bind(node=self.node_id)

    def _read(self, now: float) -> Material:
        """Return what the origin makes now, without what counts no more in a credential.

        Raises:
            ConfigError: If something is there that cannot be used.
        """
        material = self._origin.material(self.cluster, self.node_id, self._own, now)
        if not isinstance(self._origin, FromCredential):
            return material
        credential, dropped = Credential.read(self._origin.path), self._dropped
        keys = [
            pair for pair in zip(material.gossip_keys, material.tags, strict=True) if pair[0][0].hex() not in dropped
        ]
        return replace(
            material,
            nodes=without(credential.believed(now), dropped),
            clients=without(material.clients, dropped),
            gossip_keys=tuple(key for key, _ in keys),
            tags=tuple(tag for _, tag in keys),
            accepted=tuple(key_id for key_id in material.accepted if key_id not in dropped),
            renew_at=credential.older_until if now < credential.older_until else material.renew_at,
        )

    def heed(self, accepted: object) -> None:
        """A member that has the secret says which keys it accepts: what was dropped counts in a credential no more."""
        if not isinstance(self._origin, FromCredential) or not isinstance(accepted, list):
            return
        told = set(map(str, cast("list[object]", accepted)))
        if self.signing in told and (dropped := set(self.accepted) - told):
            self._dropped |= dropped
            self._seen = ()  # so that the next look at the file takes it in

    @classmethod
    def found(
        cls,
        secret: Where | None,
        cluster: str,
        *,
        tls: Certificates | bool | None = None,
        node_id: str | None = None,
        unique: str | None = None,
    ) -> Trust:
        """Return the trust that a node's options and the environment describe.

        Args:
            secret: See `find_secret`; may be a credential for a node.
            cluster: The cluster's name.
            tls: `Certificates` of an authority of your own; False for connections without TLS.
            node_id: The node's id; made up by default.
            unique: What is kept of the id from one start to the next, where something is.

        Raises:
            ConfigError: If something is there that cannot be used.
        """
        if tls not in (None, True, False) and not isinstance(tls, Certificates):
            raise ConfigError(f"tls={tls!r}: it takes Certificates(ca=…, cert=…, key=…), or False on the loopback")
        data, path, is_named = find_secret(secret)
        origin: Origin
        if is_credential(data):
            if path is None:
                raise ConfigError("a credential is given as a file: Node(secret='path')")
            if isinstance(tls, Certificates):
                raise ConfigError(f"{path} is a credential, with a certificate of its own: tls=… would be another")
            origin = FromCredential(path)
        else:
            origin = FromSecret(data, path)
            if isinstance(tls, Certificates):
                origin = FromCertificates(tls, origin)
        return cls(origin, cluster, node_id, is_encrypted=tls is not False, is_named=is_named, unique=unique)

    def __repr__(self) -> str:
        """Show whom it is for, and no secrets."""
        return f"<Trust of node {self.node_id} of cluster {self.cluster!r}, key {self._material.signing}>"

    @property
    def gossip_keys(self) -> tuple[tuple[bytes, bytes], ...]:
        """Ids (4 bytes) and keys (32 bytes) of datagrams; the first seals, all open."""
        return self._material.gossip_keys

    @property
    def tags(self) -> tuple[str, ...]:
        """What is announced (the first) and looked for (all)."""
        return self._material.tags

    @property
    def is_limited(self) -> bool:
        """Whether the certificate limits what this node may call."""
        return self._identity.allow is not None

    @property
    def signing(self) -> str:
        """The id of the secret's key with which this node signs."""
        return self._material.signing

    @property
    def accepted(self) -> tuple[str, ...]:
        """The ids of all keys of the secret that this node believes."""
        return self._material.accepted

    @property
    def node_authorities(self) -> bytes:
        """The authorities whose nodes are believed (PEM): what a client is told when they change."""
        return self._material.nodes

    @property
    def certificate(self) -> bytes:
        """What this node shows to other nodes (PEM)."""
        return self._material.leaf.certificate

    @property
    def is_issued(self) -> bool:
        """Whether somebody else has issued this node's certificate, so that others hold it to its end."""
        return self.was_issued(self._identity)

    @property
    def has_ended(self) -> bool:
        """Whether this node's credential has ended, so that others close their connections to it.

        It is said while these are still there, for the node has actors to hand over.

        Not said of certificates of an authority of your own: those of all nodes may end on one day, and then nobody is
        left to go on without them.
        """
        return isinstance(self._origin, FromCredential) and self._clock() > self._identity.until + LEEWAY / 2

    def was_issued(self, identity: Identity) -> bool:
        """Return whether a certificate was issued to its holder; who has the secret issues its own, again and again."""
        is_own = identity.role == NODE and is_own_id(identity.name) and not isinstance(self._origin, FromCertificates)
        return not is_own

    def accepts(self, identity: Identity) -> bool:
        """Return whether an identity that was believed once still is: it has not ended, nor has its authority.

        A member stays one for as long as a view holds it: a cluster of two would stand still if it were cut off.
        """
        if self.is_over(identity) and not any(map(identity.speaks_for, self.seated)):
            return False
        if isinstance(self._origin, FromCertificates):
            return True  # an authority of your own may be named as it likes, even as ours are
        return identity.signed_by is None or identity.signed_by in self._material.accepted

    def is_over(self, identity: Identity) -> bool:
        """Return whether what was issued to somebody has ended, connections included."""
        return self.was_issued(identity) and self._clock() > identity.until + LEEWAY

    def is_ending(self, identity: Identity) -> bool:
        """Return whether that will be so soon."""
        return self.was_issued(identity) and self._clock() > identity.until + LEEWAY - ENDING

    # ---- TLS -----------------------------------------------------------------------------------

    def serving(self, channel: bytes) -> ssl.SSLContext | None:
        """Return the context for connections that others dialled; None without TLS."""
        return self._context(channel, serves=True) if self.is_encrypted else None

    def dialling(self, channel: bytes) -> ssl.SSLContext | None:
        """Return the context for connections that this node dials; None without TLS."""
        return self._context(channel, serves=False) if self.is_encrypted else None

    def _context(self, channel: bytes, *, serves: bool) -> ssl.SSLContext:
        contexts, material = self._contexts, self._material
        context = contexts.get((channel, serves))
        if context is None:
            leaf = material.for_clients if channel == CLIENTS else material.leaf
            believed = material.clients if channel == CLIENTS and serves else material.nodes
            context = (server_side if serves else client_side)(leaf, believed, ALPN[channel])
            if channel == CLIENTS and serves and material.leaf != leaf:
                _show_who_asks(
                    context, asked_for(material.signing), server_side(material.leaf, believed, ALPN[channel])
                )
            contexts[channel, serves] = context
        return context

    def peer(self, connection: ssl.SSLObject | ssl.SSLSocket, channel: bytes, expected: str | None = None) -> Identity:
        """Return who is at the other end of a connection whose TLS handshake is done.

        Args:
            connection: What the transport has as ``ssl_object``.
            channel: What the connection is for.
            expected: The id of the node that was dialled; None where others dialled.

        Raises:
            HandshakeRefused: Naming both sides' values.
        """
        agreed = connection.selected_alpn_protocol()
        if agreed != ALPN[channel]:
            raise HandshakeRefused(f"the TLS handshake was about {agreed!r}, and this connection is {ALPN[channel]!r}")
        der = connection.getpeercert(True)
        if der is None:
            raise HandshakeRefused("it has shown no certificate")
        identity = admitted(der, channel, self.cluster, expected)
        if identity.role == NODE and self.was_issued(identity):  # clients' connections know their end themselves
            self._ends.add(identity.until + LEEWAY)
        return identity

    # ---- change ----------------------------------------------------------------------------------

    def refresh(self) -> bool:
        """Read files that have changed, and renew a certificate that grows old.

        What is wrong with a file is logged, and what was there stays in force.

        Returns:
            Whether something is new: also if what others have shown has ended, so that connections must be looked at.
        """
        now = self._clock()
        over = {end for end in tuple(self._ends) if end < now}
        self._ends -= over
        return self._reread(now) or bool(over)

    def _reread(self, now: float) -> bool:
        seen = _signature(self._origin.files)
        if seen == self._seen and now < self._material.renew_at:
            self._note_end(now)
            return False
        self._seen = seen
        try:
            material = self._read(now)
        except ConfigError as error:
            self._log.error("a file has changed and is wrong: what was in it stays in force", reason=str(error))
            return False
        identity = _identity_in(material)
        if identity.key != self.key:
            self._log.error(
                "the certificate now has another private key, and members know this node by the old one, which stays "
                "in use: restart the node, or renew the file with the same key (`ringcast secret issue --out FILE`)"
            )
            return False
        changed = material.accepted != self._material.accepted or material.signing != self._material.signing
        self._material, self._identity, self._contexts = material, identity, {}
        what = "the keys of the secret have changed" if changed else "certificate renewed"
        self._log.info(what, signs=self.signing, accepts=self.accepted)
        self._has_said_so = False
        return True

    def _note_end(self, now: float) -> None:
        """Say once that this node's own certificate has ended."""
        if now > self._identity.until and self.is_issued and not self._has_said_so:
            self._has_said_so = True
            self._log.error(
                "the certificate of this node has ended, so others close their connections to it: issue it anew, into "
                "the same file (`ringcast secret issue --out FILE`)"
            )


def _show_who_asks(context: ssl.SSLContext, name: str, other: ssl.SSLContext) -> None:
    """Have a server show the certificate of another context to those who ask for this name.

    While the secret is being changed, clients with an older credential know the older authority only, and those with a
    newer one believe it no more.
    """

    def choose(connection: ssl.SSLSocket | ssl.SSLObject, asked: str | None, _: ssl.SSLContext) -> None:
        if asked == name:
            connection.context = other

    context.sni_callback = choose


def admitted(der: bytes, channel: bytes, cluster: str, expected: str | None = None) -> Identity:
    """Return the identity in a verified certificate, if it fits the channel and the cluster.

    Raises:
        HandshakeRefused: Naming both sides' values.
    """
    identity = identity_of(der)
    wanted = CLIENT if channel == CLIENTS and expected is None else NODE
    if identity.role != wanted:
        raise HandshakeRefused(f"it is {identity}, and only a {wanted} has business here")
    if identity.cluster != cluster:
        raise HandshakeRefused(
            f"it is {identity}, and this is cluster {cluster!r}: give both the same cluster name, or keep them apart"
        )
    if expected is not None and not identity.speaks_for(expected):
        raise HandshakeRefused(f"node {expected} was dialled, and {identity} answered: its address was reused")
    return identity


def has_expired(error: BaseException | None) -> bool:
    """Return whether a TLS handshake has failed because the other end's certificate has ended."""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == 10


def explained(error: BaseException) -> str:
    """Return what an error of a TLS handshake, or right after it, means in words, and what to do."""
    text = str(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        match error.verify_code:
            case 10:  # see `has_expired`
                return "its certificate has expired: is a clock wrong, or a credential to be issued anew?"
            case 9:
                return "its certificate is not valid yet: a clock is wrong by more than an hour"
            case _:
                return f"it has another secret, or none of this cluster ({error.verify_message})"
    for mark, meaning in _MEANINGS.items():
        if mark in text:
            return meaning
    return text or type(error).__name__


_MEANINGS = {
    "UNKNOWN_CA": "it refuses this side's certificate: it has another secret",
    "CERTIFICATE_EXPIRED": "it refuses this side's certificate, which has expired there: compare the clocks",
    "BAD_CERTIFICATE": "it refuses this side's certificate",
    "CERTIFICATE_REQUIRED": "it wants a certificate, and this side has shown none",
    "UNSUPPORTED_CERTIFICATE": "it refuses this side's certificate, which is for another purpose",
    "NO_APPLICATION_PROTOCOL": "it does not speak this protocol",
    "WRONG_VERSION_NUMBER": "it does not speak TLS: is it another program, or a node with tls=False?",
    "UNSUPPORTED_PROTOCOL": "it does not speak TLS 1.3",
    "PROTOCOL_VERSION": "it does not speak TLS 1.3",
}
"""What OpenSSL's names of alerts and errors mean here."""


def _identity_in(material: Material) -> Identity:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    certificate = x509.load_pem_x509_certificate(material.leaf.certificate)
    return identity_of(certificate.public_bytes(Encoding.DER))


def _signature(files: tuple[Path, ...]) -> tuple[object, ...]:
    """Return what changes when a file does."""

    def one(path: Path) -> object:
        try:
            found = os.stat(path)
        except OSError as error:
            return error.errno
        return found.st_mtime_ns, found.st_size, found.st_ino, found.st_mode

    return tuple(one(path) for path in files)

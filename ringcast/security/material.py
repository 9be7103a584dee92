"""A process's key material (certificate, trusted CAs, gossip keys) and its three possible origins.

    FromSecret        the cluster secret: the process issues and renews its own certificate
    FromCredential    a file from `ringcast secret issue --role node`: a limited node without the secret
    FromCertificates  an external CA; the gossip keys still come from the secret

Each origin produces an immutable `Material`, which is replaced when a file changes or renewal is due.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from ringcast.errors import ConfigError, HandshakeRefused

from .credential import Credential
from .identity import CLIENT, NODE, Identity, fingerprint, identity_of
from .keys import discovery_tag, gossip_key
from .leaf import Leaf
from .private import path_of, read_private
from .redaction import holds_secret, shown
from .secret import Key, Secret
from .text_files import normalised

if TYPE_CHECKING:
    from .authority import OwnKey


LIFETIME = 24 * 3600.0
"""Lifetime in seconds of a certificate that a node issues to itself. It is renewed after half this time."""


@dataclass(frozen=True, slots=True)
class Material:
    """A snapshot of a process's certificates, trusted CAs and gossip keys.

    Attributes:
        leaf: The certificate and key for connections with nodes.
        for_clients: The certificate and key for connections with clients. Signed by the oldest key, which every valid
            credential knows.
        nodes: The trusted CAs for nodes (PEM).
        clients: The trusted CAs for clients (PEM); may be empty.
        gossip_keys: Pairs of id (4 bytes) and key (32 bytes). The first encrypts; all decrypt.
        tags: Discovery tags in hex. The first is announced; all are searched for.
        signing: The id of the signing key.
        accepted: The ids of all accepted keys.
        renew_at: When to replace this material, as Unix time in seconds.
        on_request: Certificates for clients that ask for the one of a certain key, with that key's id.
        verbatim: The id of `Secret.verbatim`, if the secret has one.
    """

    leaf: Leaf
    for_clients: Leaf
    nodes: bytes
    clients: bytes
    gossip_keys: tuple[tuple[bytes, bytes], ...]
    tags: tuple[str, ...]
    signing: str
    accepted: tuple[str, ...]
    renew_at: float
    on_request: tuple[tuple[str, Leaf], ...] = ()
    verbatim: str | None = None

    def __repr__(self) -> str:
        """Show the key ids, but no keys."""
        return f"<Material signed by key {self.signing}, accepts {', '.join(self.accepted)}>"


class Origin(Protocol):
    """A source of `Material`."""

    @property
    def files(self) -> tuple[Path, ...]:
        """The files to watch."""
        ...

    def name(self) -> str:
        """Return the name in the certificate; empty if each process chooses one for itself."""
        ...

    def material(self, cluster: str, name: str, own: OwnKey, now: float) -> Material:
        """Build the material at the Unix time `now`. Raises `ConfigError` if the source is unusable."""
        ...


def derive_gossip_keys(keys: Sequence[Key], cluster: str) -> tuple[tuple[bytes, bytes], ...]:
    """Derive `Material.gossip_keys` from a secret's keys."""
    return tuple((bytes.fromhex(key.id), gossip_key(key.material, cluster)) for key in keys)


def derive_tags(keys: Sequence[Key], cluster: str) -> tuple[str, ...]:
    """Derive the discovery tags from a secret's keys."""
    return tuple(discovery_tag(key.material, cluster).hex() for key in keys)


@dataclass(frozen=True, slots=True)
class FromSecret:
    """Derives material from the cluster secret; `path` is the secret's file, if any."""

    data: bytes
    path: Path | None
    signs_verbatim: bool = False
    """See `Trust.make_way_for`."""

    def __repr__(self) -> str:
        """Show where the secret is, and not the secret."""
        return f"FromSecret({'bytes' if self.path is None else str(self.path)!r})"

    @property
    def files(self) -> tuple[Path, ...]:
        """The secret's file."""
        return () if self.path is None else (self.path,)

    def secret(self) -> Secret:
        """Return the secret as it is now."""
        if self.path is None:
            return Secret.parse(self.data, "the secret that was given as bytes")
        return Secret.read(self.path)

    def name(self) -> str:
        """Return an empty name: a process that issues its own certificate chooses the name."""
        return ""

    def material(self, cluster: str, name: str, own: OwnKey, now: float) -> Material:
        """Issue a certificate, and trust the CAs of all keys of the secret."""
        from .authority import Authority

        secret = self.secret()
        keys = secret.accepted
        if self.signs_verbatim and secret.verbatim is not None:
            keys = (secret.verbatim, *secret.keys)
        issued = {
            key.id: Authority(key, NODE).issue(own, cluster, name, now=now, ttl=LIFETIME)
            for key in dict.fromkeys((secret.signing, secret.oldest, secret.verbatim or secret.signing))
        }
        return Material(
            leaf=issued[keys[0].id],
            for_clients=issued[secret.oldest.id],
            nodes=b"".join(Authority(key, NODE).certificate() for key in keys),
            clients=b"".join(Authority(key, CLIENT).certificate() for key in keys),
            gossip_keys=derive_gossip_keys(keys, cluster),
            tags=derive_tags(keys, cluster),
            signing=keys[0].id,
            accepted=tuple(key.id for key in keys),
            renew_at=now + LIFETIME / 2,
            on_request=tuple(pair for pair in issued.items() if pair[0] != secret.oldest.id),
            verbatim=None if secret.verbatim is None else secret.verbatim.id,
        )


@dataclass(frozen=True, slots=True)
class FromCredential:
    """Reads material from a node's credential file."""

    path: Path

    @property
    def files(self) -> tuple[Path, ...]:
        """The credential's file."""
        return (self.path,)

    def name(self) -> str:
        """Return the name that the credential was issued for."""
        return self._credential().identity.name

    def material(self, cluster: str, name: str, own: OwnKey, now: float) -> Material:
        """Load the credential and check that it belongs to `cluster`."""
        credential = self._credential()
        if credential.identity.cluster != cluster:
            raise ConfigError(
                f"the credential {self.path} is for cluster {credential.identity.cluster!r}, and this node's is "
                f"{cluster!r}: give Node(cluster=…) the same name"
            )
        signing = credential.identity.signed_by or ""
        return Material(
            leaf=credential.leaf,
            for_clients=credential.leaf,
            nodes=credential.nodes,
            clients=credential.clients,
            gossip_keys=credential.gossip_keys,
            tags=credential.tags,
            signing=signing,
            accepted=tuple(key.hex() for key, _ in credential.gossip_keys),
            renew_at=float("inf"),
        )

    def _credential(self) -> Credential:
        credential = Credential.read(self.path)
        if credential.identity.role != NODE:
            raise ConfigError(
                f"the credential {self.path} is a client's, and a node cannot join with it: use ringcast.Client, or "
                "`ringcast secret issue --role node`"
            )
        return credential


class Certificates:
    """A certificate from your own certificate authority: ``Node(tls=Certificates(ca=…, cert=…, key=…))``.

    The certificate needs exactly one subject alternative name of the form ``ringcast://CLUSTER/node/NAME``. If it lists
    extended key usages, they must include client and server authentication. Nodes that share the certificate get ids of
    the form ``NAME.…``. The files are reloaded when they change. The cluster secret is still needed to encrypt
    datagrams.
    """

    def __init__(self, *, ca: str | os.PathLike[str], cert: str | os.PathLike[str], key: str | os.PathLike[str]):
        """Take the paths of three PEM files: the trusted CAs, the certificate (with its chain), and its private key."""
        self.ca = path_of(ca)
        self.cert = path_of(cert)
        self.key = path_of(key)

    def __repr__(self) -> str:
        """Show the paths, hiding any value that looks like a secret."""
        return f"Certificates(ca={shown(self.ca)}, cert={shown(self.cert)}, key={shown(self.key)})"

    def read(self) -> tuple[bytes, Leaf, Identity]:
        """Return the trusted CAs, the certificate with its key, and the holder's identity.

        Raises:
            ConfigError: If a file is unusable, other users can access the key, or key and certificate do not match.
        """
        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

        if any(holds_secret(str(path)) for path in (self.ca, self.cert, self.key)):
            raise ConfigError(f"{self}: each takes the path of a PEM file, not its content")
        try:
            authorities = normalised(self.ca.read_bytes(), f"the file {self.ca}", self.ca)
            chain = normalised(self.cert.read_bytes(), f"the certificate {self.cert}", self.cert)
        except OSError as error:
            raise ConfigError(f"{self}: {error.filename} cannot be read: {error.strerror}") from error
        private = read_private(self.key, "the private key")
        try:
            x509.load_pem_x509_certificates(authorities)
            first = x509.load_pem_x509_certificates(chain)[0]
            keys = {fingerprint(load_pem_private_key(private, None).public_key()), fingerprint(first.public_key())}
        except ValueError, TypeError:
            first = None
            keys = set[bytes]()
        if first is None:  # outside the handler to avoid chaining: the parser's error may quote the private key
            raise ConfigError(f"{self}: the files do not hold PEM certificates and a private key")
        if len(keys) > 1:
            raise ConfigError(f"{self}: the key is not the certificate's private key; give a matching pair")
        try:
            identity = identity_of(first.public_bytes(Encoding.DER))
        except HandshakeRefused as error:
            raise ConfigError(f"{self}: {error}") from error
        return authorities, Leaf(chain, private), identity


@dataclass(frozen=True, slots=True)
class FromCertificates:
    """Reads material from the certificate files of an external CA."""

    certificates: Certificates
    secret: FromSecret

    @property
    def files(self) -> tuple[Path, ...]:
        """The certificates' files, and the secret's."""
        return (self.certificates.ca, self.certificates.cert, self.certificates.key, *self.secret.files)

    def name(self) -> str:
        """Return the name in the certificate."""
        return self.certificates.read()[2].name

    def material(self, cluster: str, name: str, own: OwnKey, now: float) -> Material:
        """Load and check the certificate, and derive the gossip keys from the secret."""
        authorities, leaf, identity = self.certificates.read()
        if identity.cluster != cluster:
            raise ConfigError(
                f"{self.certificates}: the certificate is for cluster {identity.cluster!r}, "
                f"and this node's is {cluster!r}: use a certificate for this cluster, or change Node(cluster=…)"
            )
        if not identity.speaks_for(name):
            raise ConfigError(
                f"{self.certificates}: the certificate was issued for {identity}, but this node is {name}: "
                "use a certificate with this node's name"
            )
        keys = self.secret.secret().accepted
        return Material(
            leaf=leaf,
            for_clients=leaf,
            nodes=authorities,
            clients=authorities,
            gossip_keys=derive_gossip_keys(keys, cluster),
            tags=derive_tags(keys, cluster),
            signing=keys[0].id,
            accepted=tuple(key.id for key in keys),
            renew_at=float("inf"),
        )

"""Credentials: files from `ringcast secret issue` that grant access without the cluster secret.

A credential consists of PEM blocks: a certificate, its key, and the trusted CAs. A client's credential only allows
connections to members. A limited node's credential also holds the gossip keys for the membership protocol. A limited
node cannot issue certificates, and may call only the allowed methods.

During a key rotation there are two CAs, and credential files are not updated when the older CA is dropped:

* A client trusts the CA that signed its credential, and the current signing CA as reported by nodes. Until the drop,
  nodes present a certificate from the older CA, unless the client requests the newer one (`sni_name`).
* A node's credential trusts the older CA for `OLD_CA_GRACE` seconds after issue, long enough for all members to load
  the new signing key. Credentials without this deadline trust both CAs until they expire, or
  until a member reports the drop (`Trust.drop_retired_keys`).
"""

import base64
import re
import ssl
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from ringcast._timing.clock import unix_time
from ringcast.errors import ConfigError, HandshakeRefused

from .channels import ALPN, CLIENTS
from .contexts import client_side
from .identity import CLIENT, NAME_MAX, NODE, PATTERNS_MAX, Identity, Role, fingerprint, identity_of
from .keys import discovery_tag, gossip_key
from .leaf import Leaf
from .private import read_private
from .secret import Secret
from .signed_id import is_own_id

_BLOCK = re.compile(rb"-----BEGIN ([A-Z ]+)-----\n(.*?)-----END \1-----\n?", re.DOTALL)
_GOSSIP = "RINGCAST GOSSIP KEY"
_OLDER = "RINGCAST OLDER KEYS"

OLD_CA_GRACE = 2.0
"""Seconds after issue for which a credential trusts an older CA. Nodes check the secret file every second."""


def is_credential(data: bytes) -> bool:
    """Return whether a file's bytes are a credential, and not a secret."""
    return b"-----BEGIN " in data


@dataclass(frozen=True, slots=True)
class Credential:
    """A certificate, its private key, and the CAs that the holder trusts.

    Attributes:
        identity: The holder's identity.
        until: Expiry, as Unix time in seconds.
        leaf: The certificate and its key.
        nodes: The trusted CAs for nodes (PEM).
        clients: Nodes only: the trusted CAs for clients (PEM).
        gossip_keys: Nodes only: the ids and keys for encrypting datagrams.
        tags: Nodes only: the discovery tags.
        older: Nodes only: the ids of keys whose CAs are trusted only until `older_until`.
        older_until: Unix time in seconds.
    """

    identity: Identity
    until: float
    leaf: Leaf
    nodes: bytes
    clients: bytes = b""
    gossip_keys: tuple[tuple[bytes, bytes], ...] = ()
    tags: tuple[str, ...] = ()
    older: tuple[str, ...] = ()
    older_until: float = 0.0

    def __repr__(self) -> str:
        """Show the holder, but no keys."""
        return f"<Credential of {self.identity}>"

    @classmethod
    def read(cls, path: Path) -> Credential:
        """Read a credential from a file.

        Raises:
            ConfigError: If the file is unreadable, accessible to other users, or not a credential.
        """
        return cls.parse(read_private(path, "the credential"), f"the credential {path}")

    @classmethod
    def parse(cls, data: bytes, what: str) -> Credential:
        """Parse a credential; `what` names the source in error messages.

        Raises:
            ConfigError: If the data is not a valid credential.
        """
        blocks = [(match[1].decode(), match[0], match[2]) for match in _BLOCK.finditer(data)]
        try:
            return cls._from_blocks(blocks)
        except HandshakeRefused as error:
            raise ConfigError(f"{what} is not a credential ({error}); `ringcast secret issue` makes one") from error
        except ValueError, TypeError:
            found = [label for label, _, _ in blocks]
        # Raise outside the handler to avoid chaining: the parser's error may quote the private key.
        count = f"{found.count('CERTIFICATE')} certificates and {found.count('PRIVATE KEY')} keys found"
        raise ConfigError(f"{what} is not a credential, or was changed ({count}); `ringcast secret issue` makes one")

    @classmethod
    def _from_blocks(cls, blocks: list[tuple[str, bytes, bytes]]) -> Credential:
        """Build a credential from PEM blocks, each given as (label, whole block, body)."""
        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

        certificates = [block for label, block, _ in blocks if label == "CERTIFICATE"]
        keys = [block for label, block, _ in blocks if label == "PRIVATE KEY"]
        if len(keys) != 1 or len(certificates) < 2:
            raise ValueError("the credential is damaged: a certificate or the key is missing")
        leaf = x509.load_pem_x509_certificate(certificates[0])
        if fingerprint(load_pem_private_key(keys[0], None).public_key()) != fingerprint(leaf.public_key()):
            raise ValueError("the credential is damaged: the key is not the certificate's")
        by_role: dict[str, list[bytes]] = {NODE: [], CLIENT: []}
        for pem in certificates[1:]:
            subject = x509.load_pem_x509_certificate(pem).subject.rfc4514_string()
            by_role[CLIENT if " client authority " in subject else NODE].append(pem)
        sealing = [_sealing(base64.b64decode(body)) for label, _, body in blocks if label == _GOSSIP]
        older = [base64.b64decode(body) for label, _, body in blocks if label == _OLDER]
        ids, until = _older(older[0]) if older else ((), 0.0)
        return cls(
            identity_of(leaf.public_bytes(Encoding.DER)),
            leaf.not_valid_after_utc.timestamp(),
            Leaf(certificates[0], keys[0]),
            b"".join(by_role[NODE]),
            b"".join(by_role[CLIENT]),
            tuple((key_id, key) for key_id, key, _ in sealing),
            tuple(tag.hex() for _, _, tag in sealing),
            ids,
            until,
        )

    def render(self) -> str:
        """Return the text of a file that holds this credential."""
        until = datetime.fromtimestamp(self.until, UTC).isoformat(timespec="seconds")
        allow = "everything" if self.identity.allow is None else ", ".join(self.identity.allow)
        sealing = b"".join(
            _block(_GOSSIP, key_id + key + bytes.fromhex(tag))
            for (key_id, key), tag in zip(self.gossip_keys, self.tags, strict=True)
        )
        if self.older_until:
            sealing += _block(
                _OLDER, int(self.older_until).to_bytes(8, "big") + b"".join(map(bytes.fromhex, self.older))
            )
        blocks = self.leaf.certificate + self.leaf.key + self.nodes + self.clients + sealing
        return f"# ringcast credential of {self.identity}, until {until}; it may call {allow}\n{blocks.decode()}"

    def dialling(self) -> ssl.SSLContext:
        """Return the SSL context for a client's connections to nodes."""
        context = client_side(self.leaf, self.trusted_cas(unix_time()), ALPN[CLIENTS])
        if self.identity.signed_by is not None:
            ask_for_key(context, self.identity.signed_by)
        return context

    def trusted_cas(self, now: float) -> bytes:
        """Return the node CAs (PEM) that are trusted at the Unix time `now`."""
        signed_by = self.identity.signed_by
        if signed_by is None or now < self.older_until:
            return self.nodes
        if self.identity.role == NODE:
            return without(self.nodes, self.older)
        known = [_key_of(pem) for pem in _blocks(self.nodes)]
        return without(self.nodes, set(known[1:]) - {signed_by})  # the first is the current signing CA

    def learned(self, nodes: bytes) -> Credential:
        """Return a copy that trusts the given node CAs (PEM), as reported by an authenticated node."""
        from cryptography import x509

        x509.load_pem_x509_certificates(nodes)
        return replace(self, nodes=nodes)


def issue(
    secret: Secret,
    cluster: str,
    role: Role,
    name: str,
    *,
    now: float,
    ttl: float,
    allow: Sequence[str] | None = None,
    renewed: Credential | None = None,
) -> Credential:
    """Issue a credential.

    Args:
        secret: The cluster secret.
        cluster: The cluster in which the credential is valid.
        role: ``client`` or ``node``.
        name: The holder's name; shown in logs and passed to `authorize`.
        now: Unix time in seconds.
        ttl: Lifetime in seconds.
        allow: ``Class.method`` patterns that the holder may call; None for everything that the role permits.
        renewed: A credential whose private key is reused, so that a running node needs no restart.

    Raises:
        ConfigError: If the name or a pattern is invalid.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    from .authority import Authority, OwnKey

    if not re.fullmatch(rf"[A-Za-z0-9][A-Za-z0-9_-]{{0,{NAME_MAX - 21}}}", name):
        raise ConfigError(f"name {name!r}: it takes letters, digits, - and _, at most {NAME_MAX - 20}")
    if role == NODE and is_own_id(name):
        raise ConfigError(
            f"name {name!r}: nodes with the secret have such ids, and a credential must not impersonate one"
        )
    if allow is not None and (len(allow) > PATTERNS_MAX or not all(0 < len(pattern) <= 200 for pattern in allow)):
        raise ConfigError(f"allow={allow!r}: it takes at most {PATTERNS_MAX} patterns such as 'Cart.*'")
    own = OwnKey(None if renewed is None else renewed.leaf.key)
    leaf = Authority(secret.signing, role).issue(own, cluster, name, now=now, ttl=ttl, allow=allow)
    der = x509.load_pem_x509_certificate(leaf.certificate).public_bytes(Encoding.DER)
    # Members may sign with the verbatim key, so a node must know that one too; see `Trust.make_way_for`.
    keys = secret.accepted if role == NODE else secret.keys
    credential = Credential(
        identity_of(der),
        now + ttl,
        leaf,
        b"".join(Authority(key, NODE).certificate() for key in keys),
    )
    if role == CLIENT:
        return credential
    return replace(
        credential,
        clients=b"".join(Authority(key, CLIENT).certificate() for key in keys),
        gossip_keys=tuple((bytes.fromhex(key.id), gossip_key(key.material, cluster)) for key in keys),
        tags=tuple(discovery_tag(key.material, cluster).hex() for key in keys),
        older=tuple(key.id for key in secret.keys if key != secret.signing and key.made <= secret.signing.made),
        older_until=now + OLD_CA_GRACE,
    )


def sni_name(key_id: str) -> str:
    """Return the SNI name with which a client requests a node certificate signed by the given key."""
    return f"{key_id}.ringcast"


def ask_for_key(context: ssl.SSLContext, key_id: str) -> None:
    """Let the connections of a context request a node certificate that is signed by the given key."""
    # Wrapping is the only way to set the SNI name on every connection that uses this context.
    context.wrap_bio = partial(context.wrap_bio, server_hostname=sni_name(key_id))  # type: ignore[method-assign]


def without(authorities: bytes, dropped: Collection[str]) -> bytes:
    """Return the CA certificates (PEM), except those derived from the `dropped` key ids."""
    return b"".join(pem for pem in _blocks(authorities) if _key_of(pem) not in dropped)


def _blocks(authorities: bytes) -> list[bytes]:
    return [match[0] for match in _BLOCK.finditer(authorities)]


def _key_of(authority: bytes) -> str:
    """Return the id of the key from which a CA was derived. For an external CA the result matches no key."""
    from cryptography import x509

    return x509.load_pem_x509_certificate(authority).subject.rfc4514_string().rpartition(" authority ")[2]


def _older(data: bytes) -> tuple[tuple[str, ...], float]:
    """Decode the ids of the older keys and the time until which they are trusted."""
    ids = tuple(data[start : start + 4].hex() for start in range(8, len(data), 4))
    return ids, float(int.from_bytes(data[:8], "big"))


def _block(label: str, data: bytes) -> bytes:
    return f"-----BEGIN {label}-----\n{base64.b64encode(data).decode()}\n-----END {label}-----\n".encode()


def _sealing(data: bytes) -> tuple[bytes, bytes, bytes]:
    if len(data) != 4 + 32 + 16:
        raise ValueError("the credential is damaged: a gossip key in it was cut off")
    return data[:4], data[4:36], data[36:]

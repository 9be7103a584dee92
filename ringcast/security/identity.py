"""The identity of a peer, read from its certificate.

A certificate names its holder with a URI: ``ringcast://shop/node/3f2a…`` is node 3f2a… of cluster shop, and
``ringcast://shop/client/web`` is a client. A name also covers node ids that extend it after a dot: ``web-1`` covers
``web-1.3f2a``. One certificate from an external CA can thus serve every process on a machine. The name ``*`` covers any
id. Only the canonical spelling of a URI is accepted, so a CA and a node cannot interpret it differently.

An optional extension limits the holder's calls to a list of ``Class.method`` patterns (see `patterns`). Without the
extension, the holder may do everything that its role permits.
"""

import hashlib
import json
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, cast
from urllib.parse import quote, unquote

from ringcast.errors import HandshakeRefused

from .patterns import allows

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes


Role = Literal["node", "client"]
NODE: Role = "node"
CLIENT: Role = "client"

HTTP_SIGNER = "http"
"""`Identity.signed_by` of a user of the HTTP gateway. Such calls are made by a member, which gets their tracebacks.

A user has no key, so that field of the packed identity may carry a digest of the request.
"""

ALLOWED = "2.25.298331046870194421"
"""The OID of the certificate extension that holds the allowed call patterns as a JSON list."""

NAME_MAX = 100
PATTERNS_MAX = 100

LIMITED_MAX = 64
"""Maximum connected peers per limited credential and channel: one credential covers any number of node ids."""

_SIGNER = re.compile(r"ringcast (node|client) authority ([0-9a-f]{8})")


@dataclass(frozen=True, slots=True)
class Identity:
    """The authenticated holder of a certificate.

    Attributes:
        role: ``node`` or ``client``.
        cluster: The cluster's name.
        name: The holder's name.
        key: 32 bytes that the membership pins for a member: SHA-256 of the public key. With an external CA, which may
            change keys on renewal, SHA-256 of the URI.
        allow: ``Class.method`` patterns that the holder may call; None for everything that the role permits.
        signed_by: The id of the secret's key whose CA signed the certificate; None for an external CA.
        until: The certificate's expiry as Unix time in seconds; infinity if unknown.
    """

    role: Role
    cluster: str
    name: str
    key: bytes
    allow: tuple[str, ...] | None = None
    signed_by: str | None = None
    until: float = field(default=float("inf"), compare=False, repr=False)

    def __str__(self) -> str:
        """Describe the identity for error messages."""
        return f"{self.role} {self.name} of cluster {self.cluster!r}"

    def speaks_for(self, node_id: str) -> bool:
        """Return whether a node of this id may present this certificate."""
        return self.role == NODE and (self.name in ("*", node_id) or node_id.startswith(f"{self.name}."))

    def may(self, class_name: str, method: str) -> bool:
        """Return whether the certificate allows a call; `class_name` as on the wire, ``shop.carts:Cart``."""
        return self.allow is None or any(allows(pattern, class_name, method) for pattern in self.allow)


def identity_uri(cluster: str, role: Role, name: str) -> str:
    """Return the URI that names the holder of a certificate."""
    return f"ringcast://{quote(cluster, safe='')}/{role}/{quote(name, safe='*')}"


def signer_name(role: Role, key_id: str) -> str:
    """Return the common name of the CA derived from a key of the secret."""
    return f"ringcast {role} authority {key_id}"


def fingerprint(key: PublicKeyTypes) -> bytes:
    """Return SHA-256 of a public key."""
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()


def identity_of(der: bytes) -> Identity:
    """Return the identity in a certificate. The caller must have verified the signature.

    Raises:
        HandshakeRefused: If the certificate is malformed, or does not have exactly one valid ringcast URI.
    """
    from cryptography import x509

    try:
        certificate = x509.load_der_x509_certificate(der)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        ours = [uri for uri in names.get_values_for_type(x509.UniformResourceIdentifier) if uri.startswith("ringcast:")]
        key = certificate.public_key()
        until = certificate.not_valid_after_utc.timestamp()
        allow = _allowed(certificate)
        signer = [str(part.value) for part in certificate.issuer.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
    except Exception as error:  # the parser raises many exception types for malformed input
        raise HandshakeRefused(f"the certificate cannot be read: {error}; replace that certificate") from error
    if len(ours) != 1:
        raise HandshakeRefused(
            f"the certificate has {len(ours)} names of the form ringcast://CLUSTER/node/NAME; it needs one"
        )
    role, cluster, name = _parts(ours[0])
    match = _SIGNER.fullmatch(signer[0]) if len(signer) == 1 else None
    if match is None:
        return Identity(role, cluster, name, hashlib.sha256(ours[0].encode()).digest(), allow, until=until)
    return Identity(role, cluster, name, fingerprint(key), allow, match[2], until)


def _parts(uri: str) -> tuple[Role, str, str]:
    match = re.fullmatch(r"ringcast://([^/]+)/(node|client)/([^/]+)", uri)
    if match is None:
        raise HandshakeRefused(f"the certificate names {uri[:200]!r}, not ringcast://CLUSTER/node/NAME")
    role: Role = NODE if match[2] == NODE else CLIENT
    cluster = unquote(match[1])
    name = unquote(match[3])
    if len(name) > NAME_MAX or not (cluster + name).isprintable():
        raise HandshakeRefused(f"the certificate names {uri[:200]!r}: the limit is {NAME_MAX} printable characters")
    if identity_uri(cluster, role, name) != uri:
        raise HandshakeRefused(
            f"the certificate names {uri[:200]!r}, which must be written {identity_uri(cluster, role, name)[:200]!r}"
        )
    return role, cluster, name


def _allowed(certificate: x509.Certificate) -> tuple[str, ...] | None:
    from cryptography import x509

    try:
        extension = certificate.extensions.get_extension_for_oid(x509.ObjectIdentifier(ALLOWED)).value
    except x509.ExtensionNotFound:
        return None
    assert isinstance(extension, x509.UnrecognizedExtension)
    patterns: object = json.loads(extension.value)
    if not isinstance(patterns, list):
        raise ValueError("the credential is damaged: its allow patterns are not a list")
    found = tuple(pattern for pattern in cast("list[object]", patterns) if isinstance(pattern, str))
    if len(found) != len(cast("list[object]", patterns)) or len(found) > PATTERNS_MAX:
        raise ValueError("the credential is damaged: its allow patterns are not strings, or are too many")
    return found

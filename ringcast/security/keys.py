"""Key derivation from one key of the cluster secret: HKDF-SHA256 with a label for each purpose.

A derived value reveals nothing about the key or about the other derived values.

    node CA         signs the certificates of members
    client CA       signs the credentials of clients
    gossip key      encrypts datagrams; differs per cluster name
    discovery tag   is announced, so that nodes with the same secret and cluster name recognise each other
    key id          identifies the key when several are in use

References:
    RFC 5869 (HKDF).
"""

_SALT = b"ringcast secret 1"


def derived(material: bytes, purpose: str, length: int = 32) -> bytes:
    """Derive `length` bytes deterministically from a key and a purpose label."""
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), length, salt=_SALT, info=purpose.encode()).derive(material)


def key_id(material: bytes) -> str:
    """Return the eight hex digits that name a key."""
    return derived(material, "key id", 4).hex()


def authority_seed(material: bytes, role: str) -> bytes:
    """Return the private Ed25519 key of the authority for ``node`` or ``client`` certificates."""
    return derived(material, f"authority {role}")


def gossip_key(material: bytes, cluster: str) -> bytes:
    """Return the 32 bytes from which the keys of a cluster's datagrams are made."""
    return derived(material, f"gossip {cluster}")


def discovery_tag(material: bytes, cluster: str) -> bytes:
    """Return the 16 bytes that nodes of one secret and cluster announce."""
    return derived(material, f"discovery {cluster}", 16)

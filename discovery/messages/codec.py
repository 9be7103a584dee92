"""Encodes and decodes membership messages. Decoding never raises, whatever the input.

Datagrams and TCP frames share one encoding: a msgpack array of protocol version, cluster tag, message kind, sender,
message fields, and claims. The tag is a hash of the cluster name. Every message carries it, because an address may
belong to another cluster by the time a datagram arrives. Every field's type and size are checked, and no memory is
allocated for a declared length that exceeds the data.
"""

import enum
from collections.abc import Callable
from hashlib import blake2b
from typing import cast

import msgpack

from .claims import MemberClaim, Status
from .fields import address_of, array_of, node_id_of, number_of
from .layouts import LAYOUTS
from .membership import MembershipPacket, WrongCluster
from .msgpack_check import SHORT, check_msgpack
from .sizes import pack

PROTOCOL = 1
"""The version of the membership protocol; others are refused."""

LEVELS_MAX = 7
"""Maximum nesting of arrays and maps. The deepest value is a label of a member of a view in a vote."""

_KINDS = tuple(LAYOUTS)
"""Message types, indexed by wire number."""


# msgpack ships no type annotations.
_unpack = cast("Callable[[bytes], object]", msgpack.unpackb)  # pyright: ignore[reportUnknownMemberType]


class Rejected(enum.Enum):
    """The reason why received bytes were rejected."""

    MALFORMED = "malformed"
    FOREIGN = "another cluster's, or of another protocol version"


def cluster_tag(cluster: str) -> bytes:
    """Return the 8-byte hash of the cluster name that every message carries."""
    return blake2b(cluster.encode(), digest_size=8).digest()


class MembershipCodec:
    """Encodes and decodes for one cluster."""

    def __init__(self, cluster: str) -> None:
        """Tag outgoing messages for `cluster`, and reject messages of other clusters."""
        self._tag = cluster_tag(cluster)

    def encode(self, envelope: MembershipPacket) -> bytes:
        """Return the envelope as bytes, unsealed."""
        sender = envelope.sender
        message = envelope.message
        fields: list[object] = [
            PROTOCOL,
            self._tag,
            _KINDS.index(type(message)),
            [sender.id, sender.address, sender.incarnation, sender.refutation],
            LAYOUTS[type(message)].write(message),
            [_pack_claim(claim) for claim in envelope.claims],
        ]
        return pack(fields)

    def decode(self, data: bytes) -> MembershipPacket | Rejected:
        """Return the decoded envelope, or the reason for rejecting the data.

        `WrongCluster` is accepted from any cluster and protocol version, because it explains such a mismatch.
        """
        try:
            if len(data) > SHORT:  # msgpack limits lengths to the size of the data, and the fields' checks the depth
                check_msgpack(data, depth=LEVELS_MAX)
            protocol, tag, kind_number, sender, body, claims = array_of(_unpack(data), 6)
            kind = _KINDS[number_of(kind_number)]
            if kind is not WrongCluster and (protocol != PROTOCOL or tag != self._tag):
                return Rejected.FOREIGN
            return MembershipPacket(
                _unpack_sender(sender),
                LAYOUTS[kind].read(body),
                tuple(map(_unpack_claim, array_of(claims))),
            )
        except ValueError, IndexError, msgpack.UnpackException:
            return Rejected.MALFORMED


def _pack_claim(claim: MemberClaim) -> list[object]:
    status = int(claim.status)
    return [claim.id, claim.address, claim.incarnation, claim.refutation, status, claim.accuser]


def _unpack_claim(value: object) -> MemberClaim:
    node_id, address, incarnation, refutation, status, accuser = array_of(value, 6)
    return MemberClaim(
        node_id_of(node_id),
        address_of(address),
        number_of(incarnation),
        number_of(refutation),
        Status(number_of(status)),
        node_id_of(accuser) if accuser else "",
    )


def _unpack_sender(value: object) -> MemberClaim:
    node_id, address, incarnation, refutation = array_of(value, 4)
    return MemberClaim(node_id_of(node_id), address_of(address), number_of(incarnation), number_of(refutation))

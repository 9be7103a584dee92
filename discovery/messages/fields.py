"""Validators for the fields of decoded membership messages.

Each checks a value's type and size. Invalid values raise `ValueError`, which `codec.py` turns into a rejection.
"""

from functools import lru_cache
from typing import cast

from ..features import FEATURE
from ..member import KEY_BYTES, Member
from ..transport.address import split_address

ID_BYTES_MAX = 100
"""Maximum bytes in a node id. Several ids must fit into one datagram."""

LABELS_MAX = 64
"""Maximum number of labels on a member."""

HOSTS_MAX = 10_000
"""Maximum number of actor classes that a member hosts."""

TEXT_MAX = 256
"""Maximum characters in a label, class name or other string. Cluster names are limited to 100."""

ADDRESS_MAX = 300
"""Maximum characters in an address: enough for a DNS name and a port."""


def pack_member(member: Member) -> list[object]:
    """Return a member's record as an array."""
    return [
        member.id,
        member.address,
        dict(member.wire_labels),
        member.incarnation,
        sorted(member.hosts),
        member.hosts_by_value,
        member.leaving,
        member.key,
        member.has_record,
        member.store,
    ]


def unpack_member(value: object) -> Member:
    """Validate and decode a member record."""
    node_id, address, labels, incarnation, hosts, hosts_by_value, leaving, key, has_record, store = array_of(value, 10)
    if not isinstance(labels, dict) or len(cast("dict[object, object]", labels)) > LABELS_MAX:
        raise ValueError("labels are not a map, or too many")
    pairs = [(text_of(k), text_of(v)) for k, v in cast("dict[object, object]", labels).items()]
    return Member(
        id=node_id_of(node_id),
        address=address_of(address),
        labels={k: v for k, v in pairs if not k.startswith(FEATURE)},
        features={k.removeprefix(FEATURE): v for k, v in pairs if k.startswith(FEATURE)},
        incarnation=number_of(incarnation),
        hosts=_shared(frozenset(map(text_of, array_of(hosts, most=HOSTS_MAX)))),
        hosts_by_value=flag_of(hosts_by_value),
        leaving=flag_of(leaving),
        key=key_of(key),
        has_record=flag_of(has_record),
        store=text_of(store),
    )


@lru_cache(maxsize=16)
def _shared(hosts: frozenset[str]) -> frozenset[str]:
    """Return an equal set that is in use already, if there is one. Most members host the same classes."""
    return hosts


def array_of(value: object, length: int | None = None, most: int = 1 << 20) -> list[object]:
    """Validate an array of at most `most` elements, and of exactly `length` if given."""
    if not isinstance(value, list):
        raise ValueError("not an array")
    fields = cast("list[object]", value)
    if len(fields) > most:
        raise ValueError(f"{len(fields)} elements, more than {most}")
    if length is not None and len(fields) != length:
        raise ValueError(f"{len(fields)} fields instead of {length}")
    return fields


def number_of(value: object) -> int:
    """Validate an integer from 0 to 2^63 - 1."""
    if type(value) is not int or not 0 <= value < 1 << 63:
        raise ValueError("not a number from 0 to 2^63")
    return value


def flag_of(value: object) -> bool:
    """Validate a bool."""
    if not isinstance(value, bool):
        raise ValueError("not a bool")
    return value


def key_of(value: object) -> bytes:
    """Validate a key fingerprint, which may be empty."""
    if not isinstance(value, bytes) or len(value) not in (0, KEY_BYTES):
        raise ValueError("not a key's fingerprint")
    return value


def text_of(value: object, most: int = TEXT_MAX) -> str:
    """Validate a string of at most `most` characters."""
    if not isinstance(value, str) or len(value) > most:
        raise ValueError("not a string, or too long")
    return value


def node_id_of(value: object) -> str:
    """Validate a node id."""
    text = text_of(value)
    if not 0 < len(text.encode()) <= ID_BYTES_MAX:
        raise ValueError("not a node id")
    return text


def address_of(value: object) -> str:
    """Validate a ``host:port`` address with a non-zero port."""
    text = text_of(value, ADDRESS_MAX)
    if split_address(text)[1] == 0:
        raise ValueError("cannot connect to port 0")
    return text

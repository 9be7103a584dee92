"""Converts messages to and from arrays, which `codec.py` serialises.

`_PARTS` lists one `Field` for each dataclass field, in order. A message type's position in `_PARTS` determines its
number on the wire, so only ever append new types.
"""

from collections.abc import Callable
from dataclasses import dataclass, fields
from hashlib import blake2b
from typing import Any
from weakref import WeakValueDictionary

from ..member import Identity, Member, View
from ..partitions.handoff import Drained, DrainedSeen
from ..partitions.table import PARTITIONS
from . import agreement, membership
from .agreement import Amendment, Ballot, Charter, Denial, Vote
from .fields import address_of, array_of, flag_of, key_of, node_id_of, number_of, pack_member, text_of, unpack_member
from .membership import Message
from .sizes import pack


@dataclass(frozen=True, slots=True)
class Field[T]:
    """The encoder and decoder for one type of value. `read` raises `ValueError` for invalid input."""

    write: Callable[[T], object]
    read: Callable[[object], T]


def _unchanged(value: object) -> object:
    return value


def _tuple_of[T](part: Field[T]) -> Field[tuple[T, ...]]:
    return Field(lambda values: [*map(part.write, values)], lambda value: tuple(map(part.read, array_of(value))))


def maybe[T](part: Field[T]) -> Field[T | None]:
    """Return a variant of `part` that also allows None."""
    return Field(
        lambda value: None if value is None else part.write(value),
        lambda value: None if value is None else part.read(value),
    )


def _record(kind: type[Any], *parts: Field[Any]) -> Field[Any]:
    """Return the field for a dataclass: an array with one value for each of its fields, which `parts` convert."""
    named = tuple(zip([field.name for field in fields(kind)], parts, strict=True))

    def write(record: object) -> object:
        return [part.write(getattr(record, name)) for name, part in named]

    def read(value: object) -> object:
        return kind(*[part.read(one) for part, one in zip(parts, array_of(value, len(parts)), strict=True)])

    return Field(write, read)


def _read_identity(value: object) -> Identity:
    node_id, incarnation = array_of(value, 2)
    return node_id_of(node_id), number_of(incarnation)


def _write_view(view: View) -> object:
    return [view.lineage, view.number, [pack_member(member) for member in view.members], view.lease_ms]


_VIEWS_KEPT = 16
_views: dict[tuple[str, int], View] = {}
"""Cache of decoded views. The same view arrives in many messages, and keeps the results that were computed from it."""

_members: WeakValueDictionary[bytes, Member] = WeakValueDictionary()
"""The records in use, by a hash of their packed form. A node keeps 128 views, with nearly all records in common."""


def _read_member(value: object) -> Member:
    digest = blake2b(pack(value)).digest()
    member = _members.get(digest)
    if member is None:
        member = _members[digest] = unpack_member(value)
    return member


def _read_view(value: object) -> View:
    generation, view_number, members, lease_ms = array_of(value, 4)
    name = text_of(generation), number_of(view_number)
    view = View(*name, tuple(map(_read_member, array_of(members))), number_of(lease_ms))
    known = _views.get(name)
    if known is not None and known == view:
        return known
    if len(_views) >= _VIEWS_KEPT:
        _views.clear()
    _views[name] = view
    return view


def _write_bits(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def _read_bits(value: object) -> int:
    if not isinstance(value, bytes) or len(value) > PARTITIONS // 8:
        raise ValueError("not a set of partitions")
    return int.from_bytes(value, "little")


_TEXT: Field[str] = Field(_unchanged, text_of)
_NUMBER: Field[int] = Field(_unchanged, number_of)
_FLAG: Field[bool] = Field(_unchanged, flag_of)
_NODE_ID: Field[str] = Field(_unchanged, node_id_of)
_ADDRESS: Field[str] = Field(_unchanged, address_of)
_DIGEST: Field[bytes] = Field(_unchanged, key_of)
_MEMBER = Field(pack_member, _read_member)
_IDENTITY: Field[Identity] = Field(list, _read_identity)
VIEW = Field(_write_view, _read_view)
BALLOT: Field[Ballot] = _record(Ballot, _NUMBER, _NODE_ID, _NUMBER)
VOTE: Field[Vote] = _record(Vote, BALLOT, VIEW)
_CHARTER: Field[Charter] = _record(Charter, _TEXT, _NUMBER)
_BITS: Field[int] = Field(_write_bits, _read_bits)
_DENIAL: Field[Denial] = Field(int, lambda value: Denial(number_of(value)))
_ADDRESSES = _tuple_of(_ADDRESS)
_VIEWS = _tuple_of(VIEW)
_IDENTITIES = _tuple_of(_IDENTITY)
_AMENDMENT: Field[Amendment] = _record(Amendment, _NUMBER, _IDENTITIES, _tuple_of(_MEMBER), _DIGEST)

_PARTS: dict[type[Message], tuple[Field[Any], ...]] = {
    membership.Ping: (_NUMBER, _NODE_ID),
    membership.Ack: (_NUMBER,),
    membership.ProbeNack: (_NUMBER,),
    membership.PingRequest: (_NUMBER, _NODE_ID, _NUMBER, _ADDRESS),
    membership.Gossip: (),
    membership.Exchange: (_FLAG,),
    membership.WrongCluster: (_TEXT, _NUMBER),
    agreement.Seeking: (_MEMBER, _TEXT, _FLAG),
    agreement.Meet: (_TEXT, _NUMBER, _NUMBER, _FLAG, _FLAG, _ADDRESSES),
    agreement.Apply: (_TEXT, _NUMBER, _MEMBER, _CHARTER),
    agreement.Unfit: (_TEXT,),
    agreement.Spent: (_TEXT, _IDENTITY),
    agreement.Release: (_TEXT, _NUMBER),
    agreement.Proof: (_TEXT, _IDENTITY),
    agreement.Alive: (_TEXT, _IDENTITY),
    agreement.Renew: (_TEXT, _NUMBER, _NUMBER, _VIEWS),
    agreement.Renewed: (_TEXT, _NUMBER, _NUMBER),
    agreement.NotRenewed: (_TEXT, _NUMBER, _DENIAL),
    agreement.Prepare: (_TEXT, _NUMBER, BALLOT, _IDENTITIES),
    agreement.Promised: (_TEXT, _NUMBER, BALLOT, maybe(VOTE)),
    agreement.Accept: (_TEXT, _NUMBER, BALLOT, VIEW, _IDENTITIES),
    agreement.Accepted: (_TEXT, _NUMBER, BALLOT),
    agreement.Nack: (_TEXT, _NUMBER, BALLOT, maybe(BALLOT), _IDENTITIES),
    agreement.Decided: (_TEXT, _VIEWS, _FLAG),
    agreement.Fetch: (_TEXT, _NUMBER),
    Drained: (_TEXT, _NUMBER, _NUMBER, _BITS),
    DrainedSeen: (_IDENTITY, _NUMBER),
    agreement.RenewByDigest: (_TEXT, _NUMBER, _NUMBER, _VIEWS, _DIGEST),
    agreement.Unreached: (_TEXT, _IDENTITIES),
    membership.DialBack: (_TEXT, _ADDRESS),
    membership.DialledBack: (_ADDRESS,),
    membership.DialBackSeen: (),
    agreement.Amended: (_TEXT, _tuple_of(_AMENDMENT)),
}

LAYOUTS: dict[type[Message], Field[Message]] = {kind: _record(kind, *parts) for kind, parts in _PARTS.items()}
"""The encoder and decoder of each message type, in the order of the types' wire numbers."""

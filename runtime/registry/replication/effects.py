"""The effects that `Replicas` returns for its caller to act on."""

from dataclasses import dataclass

from ..messages import Message
from ..rows import RowId, Version


@dataclass(frozen=True, slots=True)
class SendToMember:
    """Effect: send a message to a member."""

    to: str
    message: Message


@dataclass(frozen=True, slots=True)
class Acquired:
    """Effect: this member leads the partition and has a complete replica, so it can serve requests."""

    partition: int


@dataclass(frozen=True, slots=True)
class Committed:
    """Effect: every replica has this version of a row."""

    id: RowId
    version: Version


@dataclass(frozen=True, slots=True)
class RowsLost:
    """Effect: no replica of these partitions is left, and this member runs actors that belong to them."""

    partitions: tuple[int, ...]


ReplicaEffect = SendToMember | Acquired | Committed | RowsLost

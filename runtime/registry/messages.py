"""The replication messages of the registry. Each message is valid only in the view that it names.

Messages may be lost, duplicated or delayed; a sender repeats a message until it is answered. `Rows` and `Put` carry a
sequence number that increases per sender and view, so a delayed message cannot overwrite newer data.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, cast

from .rows import RegistryRow, RowId, Version, rows_from_wire, rows_to_wire
from .watch_log import WatchChanges, changes_from_wire, changes_to_wire

BATCH = 100
"""The most rows in one message. Only a limited node gets a whole partition at once."""


@dataclass(frozen=True, slots=True)
class Offer:
    """Says what the sender has of the partitions that the receiver leads.

    Attributes:
        view: The number of the view.
        replicas: For each of the sender's replicas: the last view in which it was complete, and its digest.
        running: The partitions of which the sender runs actors.
    """

    view: int
    replicas: Mapping[int, tuple[int, int]]
    running: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OfferAck:
    """Acknowledges an `Offer`."""

    view: int


@dataclass(frozen=True, slots=True)
class Safe:
    """Tells a former holder that these partitions are fully replicated, so it may drop them."""

    view: int
    partitions: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Digests:
    """Gives a follower the current digests of the partitions that the sender leads."""

    view: int
    digests: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class FetchRows:
    """Requests all rows of these partitions."""

    view: int
    partitions: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Rows:
    """Answers `FetchRows` with the rows of one partition. In a part, `before` and `after` count the other rows."""

    view: int
    seq: int
    partition: int
    rows: tuple[RegistryRow, ...]
    before: int = 0
    after: int = 0

    @property
    def is_first(self) -> bool:
        """Whether this part begins the partition."""
        return self.before == 0

    @property
    def is_last(self) -> bool:
        """Whether this part ends the partition."""
        return self.after == 0

    def parts(self, size: int) -> Iterator[Rows]:
        """Split a whole partition into messages of at most `size` rows."""
        for start in range(0, len(self.rows) or 1, size):
            rows = self.rows[start : start + size]
            yield replace(self, rows=rows, before=start, after=len(self.rows) - start - len(rows))


@dataclass(frozen=True, slots=True)
class FetchRunning(FetchRows):
    """Requests the rows of the actors that the receiver runs, because no replica of these partitions is left.

    It is sent only to a member whose `Offer` has listed them as running.
    """


@dataclass(frozen=True, slots=True)
class RunningRows(Rows):
    """Answers `FetchRunning` for one partition."""


@dataclass(frozen=True, slots=True)
class InSync:
    """Tells the leader that the sender's replicas of these partitions are in sync."""

    view: int
    partitions: tuple[int, ...]


class WatchAmendment(NamedTuple):
    """The changes to a row's watches since its version `base`."""

    base: Version
    changes: WatchChanges


@dataclass(frozen=True, slots=True)
class Put:
    """Tells a follower to store these rows. The watches of those that have an amendment need not be sent."""

    view: int
    seq: int
    rows: tuple[RegistryRow, ...]
    amendments: Mapping[RowId, WatchAmendment] = field(default_factory=dict[RowId, WatchAmendment])


@dataclass(frozen=True, slots=True)
class PutAck:
    """Acknowledges `Put`: the sender has these rows in the given version or a later one."""

    view: int
    rows: tuple[tuple[RowId, Version], ...]


@dataclass(frozen=True, slots=True)
class Forget:
    """Tells a follower to delete these rows, whose end all replicas have acknowledged."""

    view: int
    rows: tuple[tuple[RowId, Version], ...]


Message = Offer | OfferAck | Safe | Digests | FetchRows | Rows | InSync | Put | PutAck | Forget

_KINDS: tuple[type[Message], ...] = (
    Offer,
    OfferAck,
    Safe,
    Digests,
    FetchRows,
    Rows,
    InSync,
    Put,
    PutAck,
    Forget,
    FetchRunning,
    RunningRows,
)
"""The position of each class is its code on the wire."""


def cost_in_rows(message: Message) -> int:
    """Estimate the work of handling a message, to limit a batch. The message itself counts as two rows."""
    return 2 + (len(message.rows) if isinstance(message, Rows | Put | PutAck | Forget) else 0)


def to_wire(message: Message, as_table: bool = False) -> list[Any]:
    """Encode a message as plain values; see `rows_to_wire`."""
    code = _KINDS.index(type(message))
    match message:
        case Offer(view, replicas, running):
            return [code, view, {partition: [*replica] for partition, replica in replicas.items()}, [*running]]
        case OfferAck(view):
            return [code, view]
        case Digests(view, digests):
            return [code, view, {**digests}]
        case Safe(view, partitions) | FetchRows(view, partitions) | InSync(view, partitions):
            return [code, view, [*partitions]]
        case Rows(view, seq, partition, rows, before, after):
            return [code, view, seq, partition, rows_to_wire(rows, as_table), before, after]
        case Put(view, seq, rows, amendments) if amendments:
            brief = [row.with_watches(()) if row.id in amendments else row for row in rows]
            amended = [[*row_id, *base, changes_to_wire(changes)] for row_id, (base, changes) in amendments.items()]
            return [code, view, seq, rows_to_wire(brief, as_table), amended]
        case Put(view, seq, rows):
            return [code, view, seq, rows_to_wire(rows, as_table)]
        case _:
            return [code, message.view, [[*row_id, *version] for row_id, version in message.rows]]


def from_wire(parts: list[Any]) -> Message:
    """Decode a message from plain values.

    Raises:
        LookupError, TypeError or ValueError: If the message is malformed.
    """
    code, view, *rest = parts
    kind = cast("Callable[..., Message]", _KINDS[code])
    if kind is Offer:
        replicas = {partition: (replica[0], replica[1]) for partition, replica in rest[0].items()}
        return Offer(view, replicas, tuple(rest[1]))
    if kind is OfferAck:
        return OfferAck(view)
    if kind is Digests:
        return Digests(view, rest[0])
    if kind is Rows or kind is RunningRows:
        return kind(view, rest[0], rest[1], tuple(rows_from_wire(rest[2])), *rest[3:5])
    if kind is Put:
        amendments = {
            (name, path): WatchAmendment((number, count), changes_from_wire(changes))
            for name, path, number, count, changes in (rest[2] if len(rest) > 2 else ())
        }
        return Put(view, rest[0], tuple(rows_from_wire(rest[1])), amendments)
    if kind is PutAck or kind is Forget:
        return kind(view, tuple(((name, path), (number, count)) for name, path, number, count in rest[0]))
    return kind(view, tuple(rest[0]))

"""The rules for values that a writer never saw, because they were saved in another part of the cluster. No I/O.

An entry does not say which entry it continues. So only the writer's node knows what the writer has seen.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from .table import NO_TERM, CheckpointEntry, entry_from_wire, node_of

NO_ENTRY = CheckpointEntry(NO_TERM, 0, "", None)
"""What an actor without a checkpoint sees. Every entry outranks it."""


def is_unseen(entry: CheckpointEntry, seen: CheckpointEntry) -> bool:
    """Return whether an entry would be news to a node that has `seen` another. The same value, saved again, is not."""
    return entry.version > seen.version and entry.value != seen.value


class ProvisionalWrite(NamedTuple):
    """An actor's first write on a node that has started alone. It also stands for the writes that follow it there.

    Attributes:
        actor: The actor's name, for the log.
        time_us: When it was written.
        seen: The entry that it has replaced.
    """

    actor: str
    time_us: int
    seen: CheckpointEntry

    def yields_to(self, entry: CheckpointEntry, holder_started_us: int) -> bool:
        """Return whether this write gives way to another holder's entry, even if its node has restarted since.

        After a restart almost every holder has been running for longer. The write stands if it was the last word:
        that holder was off at the time, and has saved nothing since.
        """
        was_last_word = entry.time_us < self.time_us < holder_started_us
        return is_unseen(entry, self.seen) and not was_last_word

    def to_wire(self) -> list[Any]:
        """Return the record as plain values, for its file."""
        return [self.actor, self.time_us, self.seen.to_wire()]


def provisional_write_from_wire(parts: Sequence[Any]) -> ProvisionalWrite:
    """Undo `ProvisionalWrite.to_wire`."""
    actor, time_us, seen, *_ = parts
    return ProvisionalWrite(actor, time_us, entry_from_wire(seen))


class _WriteSeries(NamedTuple):
    """Consecutive writes of one node: the version that the first has replaced, and the version of the last."""

    actor: str
    seen: list[Any]
    last: list[Any]


class OwnWrites:
    """Recognizes the entries that one node's writes have outranked without having seen them."""

    def __init__(self) -> None:
        self._series: dict[str, _WriteSeries] = {}

    def record(self, name: str, actor: str, previous: CheckpointEntry, entry: CheckpointEntry) -> None:
        """Note that this node has written `entry` over `previous`."""
        series = self._series.get(name)
        seen = series.seen if series is not None and series.last == previous.version else previous.version
        self._series[name] = _WriteSeries(actor, seen, entry.version)

    def forget(self, name: str) -> None:
        """Drop what is known about a checkpoint."""
        self._series.pop(name, None)

    def take_discarded(self, name: str, version: list[Any]) -> str | None:
        """Return the actor's name if this node's writes discard an entry of this version, but only the first time."""
        series = self._series.get(name)
        if series is None or not series.seen < version < series.last:
            return None
        if node_of(version) == node_of(series.last):
            return None  # it is an earlier write of the series
        self._series[name] = series._replace(seen=version)
        return series.actor

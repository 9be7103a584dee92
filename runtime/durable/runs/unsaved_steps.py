"""`UnsavedSteps`: the results of steps that ended while their activation could no longer save.

The actor's next activation is usually on the same node. It records such a result instead of calling the step again.
"""

from __future__ import annotations

from collections import OrderedDict

from .records import Record

BYTES_MAX = 64 << 20
"""The most bytes that a node keeps of them. The oldest go first, and their steps run again, as after a crash."""

_OVERHEAD = 4096


class UnsavedSteps:
    """The unsaved results of steps on one node."""

    def __init__(self) -> None:
        """Start with none."""
        self._records: OrderedDict[str, Record] = OrderedDict()
        self._bytes = 0

    def keep(self, id: str, record: Record) -> None:
        """Remember the result of the step of this id."""
        self.take(id)
        self._records[id] = record
        self._bytes += _OVERHEAD + len(record.outcome)
        while self._bytes > BYTES_MAX:
            self.take(next(iter(self._records)))

    def take(self, id: str) -> Record | None:
        """Return and forget the result of a step, if it is here."""
        if (record := self._records.pop(id, None)) is not None:
            self._bytes -= _OVERHEAD + len(record.outcome)
        return record

"""`UnsavedSteps`: the results of steps that ended while their activation could no longer save.

The actor's next activation is usually on the same node. It records such a result instead of calling the step again.
"""

from __future__ import annotations

from collections import OrderedDict

from ..history.event_log import OVERHEAD
from ..history.records import StepRecord

BYTES_MAX = 64 << 20
"""The most bytes that a node keeps of them. The oldest go first, and their steps run again, as after a crash."""

_OVERHEAD = 4096


class UnsavedSteps:
    """The unsaved results of steps on one node."""

    def __init__(self) -> None:
        """Start with none."""
        self._records: OrderedDict[str, tuple[StepRecord, list[bytes]]] = OrderedDict()
        self._bytes = 0

    def keep(self, id: str, record: StepRecord, items: list[bytes]) -> None:
        """Remember the result of the step of this id, and the items that it has emitted."""
        self.take(id)
        self._records[id] = record, items
        self._bytes += _size(record, items)
        while self._bytes > BYTES_MAX:
            self.take(next(iter(self._records)))

    def take(self, id: str) -> tuple[StepRecord, list[bytes]] | None:
        """Return and forget the result of a step, if it is here."""
        if (kept := self._records.pop(id, None)) is not None:
            self._bytes -= _size(*kept)
        return kept


def _size(record: StepRecord, items: list[bytes]) -> int:
    return _OVERHEAD + len(record.outcome) + sum(map(len, items)) + OVERHEAD * len(items)

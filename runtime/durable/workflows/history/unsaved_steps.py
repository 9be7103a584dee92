"""`UnsavedSteps`: the results of steps that ended while their activation could no longer save.

That happens when the actor fails, or loses track of its row. Its next activation is usually on the same node, and then
records the result from here instead of calling the step a second time.
"""

from collections import OrderedDict
from typing import NamedTuple

from .event_log import OVERHEAD
from .records import StepRecord

BYTES_MAX = 64 << 20
"""The most bytes that a node keeps of such results. The oldest go first, and their steps run again as after a crash."""

_BYTES_PER_STEP = 4096
"""What each entry counts beside its data, so that the number of entries is bounded too."""


class UnsavedStep(NamedTuple):
    """The record of a step that has succeeded, and the encoded items that it has emitted."""

    record: StepRecord
    items: list[bytes]

    @property
    def size(self) -> int:
        """The bytes that it counts towards `BYTES_MAX`."""
        item_bytes = sum(len(item) + OVERHEAD for item in self.items)
        return _BYTES_PER_STEP + len(self.record.outcome) + item_bytes


class UnsavedSteps:
    """The unsaved results of steps on one node, by step id."""

    def __init__(self) -> None:
        self._steps: OrderedDict[str, UnsavedStep] = OrderedDict()
        self._bytes = 0

    def keep(self, step_id: str, record: StepRecord, items: list[bytes]) -> None:
        """Remember a step's result and its emitted items. Drop the oldest entries if there are too many bytes."""
        self.take(step_id)
        step = UnsavedStep(record, items)
        self._steps[step_id] = step
        self._bytes += step.size
        while self._bytes > BYTES_MAX:
            oldest = next(iter(self._steps))
            self.take(oldest)

    def take(self, step_id: str) -> UnsavedStep | None:
        """Return and forget the result of a step, if it is here."""
        step = self._steps.pop(step_id, None)
        if step is not None:
            self._bytes -= step.size
        return step

"""`BatchSize`: how many pieces of background work fit into one iteration of the event loop. No I/O and no clock.

A fixed number would not do, because a piece may cost microseconds or milliseconds. So each batch is timed, and sizes
the next.
"""

from collections import deque
from typing import Final

SLICE_SECONDS: Final = 0.003
"""The usual time for one batch."""

OTHER_WORK_FRACTION: Final = 0.5
"""A slice grows to this fraction of the loop's other work, so that a busy loop does not starve the background.

It is below 1 because different kinds of background work count as each other's other work, and would grow for ever.
"""

LASTING_PAUSES: Final = 4
"""Other work counts only if so many pauses in a row have it. A stall or a passing request lengthens no slice."""

FIRST_SIZE: Final = 16
SIZE_MAX: Final = 1024


class BatchSize:
    """The limits for the next batch of one kind of work.

    Attributes:
        seconds: The time that it should take.
        count: The number of pieces that will probably fit into that time; at least one.
    """

    def __init__(self, slice_seconds: float = SLICE_SECONDS) -> None:
        self._slice_seconds = slice_seconds
        self.seconds = slice_seconds
        self.count = FIRST_SIZE
        self._other_work = deque([0.0], maxlen=LASTING_PAUSES)

    def note_other_work(self, seconds: float, sharers: int = 1) -> None:
        """Record the time between two batches. `sharers` kinds of work, including this one, take turns."""
        self._other_work.append(seconds)
        self.seconds = max(self._slice_seconds, OTHER_WORK_FRACTION * min(self._other_work) / sharers)

    def note_batch(self, count: int, seconds: float) -> None:
        """Record how long a batch of `count` pieces has taken."""
        # A few quick pieces say little about the next ones, so the size at most doubles.
        largest = min(max(2 * count, self.count), SIZE_MAX)
        fitting = round(count * self.seconds / seconds) if seconds > 0 else largest
        self.count = max(min(fitting, largest), 1)

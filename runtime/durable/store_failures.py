"""`StoreFailures`: counts the failed loads and saves of one node, for its report."""

from __future__ import annotations

from ringcast.clock import monotonic
from ringcast.errors import StaleActivation, StoreError, VersionConflict


class StoreFailures:
    """Tells conflicts, in which another activation won the row, from errors of the store itself."""

    def __init__(self) -> None:
        """Start at zero."""
        self.errors = self.conflicts = 0
        self.last, self.at, self.successes = "", 0.0, 0
        """The last error, its monotonic time, and the number of successful operations before it."""

    @property
    def count(self) -> int:
        """The number of failed operations."""
        return self.errors + self.conflicts

    def add(self, error: StoreError, successes: int) -> None:
        """Count a failed operation."""
        if isinstance(error, StaleActivation | VersionConflict):
            self.conflicts += 1
        else:
            self.errors += 1
            self.last, self.at, self.successes = str(error), monotonic(), successes

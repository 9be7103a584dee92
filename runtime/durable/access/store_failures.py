"""`StoreFailures`: counts the failed loads and saves of one node, for its report."""

from collections.abc import Callable

from ringcast._timing.clock import monotonic
from ringcast.errors import StaleActivation, StoreError, VersionConflict

from ...stores.interfaces import Loss, loss_behind


class StoreFailures:
    """Tells conflicts, in which another activation won the row, from errors of the store itself.

    As a context manager, it counts a `StoreError` that leaves the block.
    """

    def __init__(self, count_successes: Callable[[], int]) -> None:
        """Start at zero. `count_successes` returns the number of successful operations so far."""
        self._count_successes = count_successes
        self.errors = self.conflicts = 0
        self.last, self.at, self.successes = "", 0.0, 0
        """The last error, its monotonic time, and the number of successful operations before it."""
        self.on_loss: Callable[[Loss, StoreError], None] = lambda loss, error: None
        """Called when the store is found to have been replaced or rolled back."""
        self._loss: tuple[Loss, int] | None = None

    @property
    def loss(self) -> Loss | None:
        """Why the node can save nothing. A store that was replaced may come back."""
        loss, successes = self._loss or (None, 0)
        return None if loss == "replaced" and successes != self._count_successes() else loss

    def __enter__(self) -> None:
        """Begin a block."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object, /) -> None:
        """Count the block's error, if it is the store's."""
        if isinstance(error, StoreError):
            self.add(error)

    @property
    def count(self) -> int:
        """The number of failed operations."""
        return self.errors + self.conflicts

    def add(self, error: StoreError) -> None:
        """Count a failed operation."""
        if isinstance(error, StaleActivation | VersionConflict):
            self.conflicts += 1
        else:
            if (loss := loss_behind(error)) is not None and self.loss not in (loss, "rolled back"):
                self._loss = loss, self._count_successes()
                self.on_loss(loss, error)
            self.errors += 1
            self.last = str(error)
            self.at = monotonic()
            self.successes = self._count_successes()

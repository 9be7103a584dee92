"""`Savepoint`: what the turns of a shared commit have changed so far, beside the state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from ..durable_cell import DurableCell


class Savepoint(NamedTuple):
    """The unsaved changes to a row's items, its outbox and its runs. None stands for no change."""

    items: Any = None
    outbox: Any = None
    runs: Any = None

    @classmethod
    def of(cls, cell: DurableCell) -> Savepoint:
        """Copy a cell's changes."""
        if cell.items is None:
            return NO_CHANGES
        outbox, runs = cell.outbox, cell.runs
        return cls(cell.items.draft(), outbox and outbox.draft(), None if runs is None else runs.draft())

    def install(self, cell: DurableCell) -> None:
        """Give a cell these changes instead of its own."""
        for part, draft in zip((cell.items, cell.outbox, cell.runs), self, strict=True):
            if part is not None:
                part.restore(draft)

    def subtract(self, cell: DurableCell) -> None:
        """Take these changes, which were written, out of a cell's own, which had begun with them."""
        for part, draft in ((cell.items, self.items), (cell.outbox, self.outbox)):
            if part is not None and draft is not None:
                part.subtract(draft)


NO_CHANGES = Savepoint()

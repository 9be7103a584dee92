"""`Savepoint`: what the turns of a shared commit have changed so far, beside the state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from .cell import TransactionalCell

SHARED_MAX = 128
"""The most turns that share a commit."""


class Savepoint(NamedTuple):
    """The unsaved changes to a row's items, and those of each participant by its class. None stands for no change."""

    items: Any
    drafts: dict[type, Any]

    @classmethod
    def of(cls, cell: TransactionalCell) -> Savepoint:
        """Copy a cell's changes."""
        if cell.items is None and not cell.participants:
            return NO_CHANGES
        return cls(None if cell.items is None else cell.items.draft(), {type(p): p.draft() for p in cell.participants})

    def install(self, cell: TransactionalCell) -> None:
        """Give a cell these changes instead of its own."""
        if cell.items is not None:
            cell.items.restore(self.items)
        for participant in cell.participants:
            participant.restore(self.drafts.get(type(participant)))

    def subtract(self, cell: TransactionalCell) -> None:
        """Take these changes, which were written, out of a cell's own, which had begun with them."""
        if cell.items is not None and self.items is not None:
            cell.items.subtract(self.items)
        for participant in cell.participants:
            if (draft := self.drafts.get(type(participant))) is not None:
                participant.subtract(draft)


NO_CHANGES = Savepoint(None, {})

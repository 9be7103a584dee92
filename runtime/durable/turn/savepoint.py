"""`Savepoint`: a copy of an actor's unsaved changes, other than those of its state.

When several turns share one commit, each that returns leaves a savepoint. If the next one raises, the actor goes back
to that savepoint instead of the last write. The shared commit holds the encoded state separately.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from .cell import TransactionalCell

SHARED_MAX = 128
"""The most turns that share a commit."""


class Savepoint(NamedTuple):
    """The unsaved changes at one moment. Each part is a *draft*, which only its maker can read.

    Attributes:
        items: The changes to the items of the actor's row, such as its stored collections. None if it has no items.
        drafts: The changes of each participant, such as the outbox, by its class. A missing one has no changes.
    """

    items: Any
    drafts: dict[type, Any]

    @classmethod
    def capture(cls, cell: TransactionalCell) -> Savepoint:
        """Copy the unsaved changes that an actor has now."""
        if cell.items is None and not cell.participants:
            return NO_CHANGES
        items = None if cell.items is None else cell.items.draft()
        drafts: dict[type, Any] = {type(participant): participant.draft() for participant in cell.participants}
        return cls(items, drafts)

    def restore(self, cell: TransactionalCell) -> None:
        """Replace an actor's unsaved changes by those of this savepoint."""
        if cell.items is not None:
            cell.items.restore(self.items)
        for participant in cell.participants:
            participant.restore(self.drafts.get(type(participant)))

    def subtract(self, cell: TransactionalCell) -> None:
        """Take this savepoint's changes, which were written, out of an actor's. Those made after it stay unsaved."""
        if cell.items is not None and self.items is not None:
            cell.items.subtract(self.items)
        for participant in cell.participants:
            draft = self.drafts.get(type(participant))
            if draft is not None:
                participant.subtract(draft)


NO_CHANGES = Savepoint(None, {})

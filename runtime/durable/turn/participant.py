"""The two ports by which a feature takes part in durable turns, which know no feature by name.

A `DurableFeature` exists once on a node. When an activation has claimed its row, each feature may give the cell a
`TurnParticipant`, and it may also do so later, at its first use. A participant holds the feature's changes for one
activation. They are written with the state, in one write, or are undone with it.

Every method has a default that does nothing, so a feature overrides only what it needs.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Any, ClassVar

if TYPE_CHECKING:
    from ...stores import Claimed, Write
    from .cell import TransactionalCell


class WriteStage(enum.IntEnum):
    """The order in which participants add to a write. Within one stage it does not matter."""

    CONTENT = 0
    """Adds to the payload or the items, and may set the first due time."""
    SCHEDULE = 1
    """Sets the due time, given that of the content."""
    DERIVED = 2
    """Adds what follows from the rest of the write."""


class TurnParticipant:
    """One feature's share in the transactions of one activation."""

    __slots__ = ()

    stage: ClassVar[WriteStage] = WriteStage.CONTENT

    def __init_subclass__(cls) -> None:
        own = {"draft", "restore", "roll_back"}.intersection(vars(cls))
        assert not own or own >= {"draft", "restore"}, "a participant that can undo changes needs draft and restore"

    def start(self) -> None:
        """Begin the work that was loaded. The actor has its state by now, and has not run its `on_start`."""

    # ---- a turn ----------------------------------------------------------------------------------

    @property
    def must_wait(self) -> bool:
        """Whether the next save has to await `before_save`."""
        return False

    async def before_save(self) -> None:
        """Read from the store what the next write depends on."""

    def prepare(self) -> bool:
        """Get the changes ready, and return whether they need a write. An exception fails the turn."""
        return False

    def add_to(self, write: Write, state: bytes) -> Write:
        """Return a write with this participant's changes. It is called for every write, which may still fail.

        Args:
            write: Its payload is None if the state need not be stored.
            state: The encoded state.
        """
        return write

    def commit(self) -> None:
        """Note that the store has taken the last write that went through `add_to`."""

    def release(self) -> None:
        """Act on a turn that is saved, whether or not it needed a write."""

    def roll_back(self) -> None:
        """Forget the changes since the last `commit`."""
        self.restore(None)

    def draft(self) -> Any:
        """Return a copy of the changes since the last `commit`. They are set aside while earlier turns are written."""

    def restore(self, draft: Any) -> None:
        """Replace the changes since the last `commit` by a `draft`, or by none if that is None."""

    @property
    def has_garbage(self) -> bool:
        """Whether something waits for a write that no turn may ask for; see `maintenance`."""
        return False

    # ---- turns that share a commit ---------------------------------------------------------------

    def may_share(self, has_new_state: bool) -> bool:
        """Return whether the turn that has ended may be written together with later ones.

        Raise now what would make that write fail, so that the turn fails alone. A participant that returns True while
        it has changes may need `subtract`.
        """
        return not self.prepare()

    def subtract(self, draft: Any) -> None:
        """Take a `draft` that was written out of the present changes, which had begun with it."""


class DurableFeature:
    """One node's share of a feature."""

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed | None:
        """Read what a row that was just claimed holds of this feature, and `join` a participant if it needs one.

        Returns:
            The row as later features are to see it, or None if it must be claimed again.
        """
        return claimed

    def follow(self) -> None:
        """Begin the work for the hosted classes. It is called when the store opens, and when those change."""

    def view_changed(self) -> None:
        """Follow the node's view."""

    def ended(self, cell: TransactionalCell) -> None:
        """Note that an activation ends. This may be called twice."""

    def woken_for_nothing(self, cell: TransactionalCell) -> None:
        """Note that a row was due, and has turned out to hold no work."""

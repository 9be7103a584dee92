"""The two base classes by which a feature, such as reminders or the outbox, takes part in durable turns.

The code of a turn knows no feature by name. A `DurableFeature` exists once on a node. When an activation has claimed
its row, each feature may give it a `TurnParticipant`, and it may also do so later, at its first use. A participant
holds the feature's changes for one activation. They are written with the state, in one write, or are undone with it.

Every method has a default that does nothing, so a feature overrides only what it needs.
"""

import enum
from typing import TYPE_CHECKING, Any, ClassVar

if TYPE_CHECKING:
    from ...stores import Claimed, Write
    from .cell import TransactionalCell


class WriteStage(enum.IntEnum):
    """The order in which participants add to a write. Within one stage it does not matter."""

    CONTENT = 0
    """Adds to the row's payload or its items, and may set a first due time, at which the actor is to be activated."""
    SCHEDULE = 1
    """Sets the row's due time, given the one that the content needs."""
    DERIVED = 2
    """Adds what follows from the rest of the write, such as the entries of an index."""


class TurnParticipant:
    """One feature's share in the transactions of one activation.

    A save calls `before_save` if `must_wait`, then `prepare`, then `add_to` and `commit` if anything needs a write, and
    at last `release`. A turn that fails at any point calls `roll_back` instead of the rest.
    """

    __slots__ = ()

    stage: ClassVar[WriteStage] = WriteStage.CONTENT

    def __init_subclass__(cls) -> None:
        # Turns that share a commit are undone through `draft` and `restore`, so `roll_back` alone is not enough.
        overridden = {"draft", "restore", "roll_back"}.intersection(vars(cls))
        if overridden:
            assert overridden >= {"draft", "restore"}, "a participant that can undo changes needs draft and restore"

    def start(self) -> None:
        """Begin the work that was loaded with the row. The actor has its state, and has not run its `on_start`."""

    # ---- saving a turn ---------------------------------------------------------------------------

    @property
    def must_wait(self) -> bool:
        """Whether the next save has to await `before_save`. Such a save needs a task, and so is slower."""
        return False

    async def before_save(self) -> None:
        """Read from the store what the next write depends on."""

    def prepare(self) -> bool:
        """Get the changes ready, and return whether they need a write. An exception fails the turn."""
        return False

    def add_to(self, write: Write, state: bytes) -> Write:
        """Return `write` with this participant's changes. It is called for every write, which may still fail.

        Args:
            write: The write so far. Its payload is None if the state need not be stored.
            state: The encoded state.
        """
        return write

    def commit(self) -> None:
        """Record that the store has committed the last write that went through `add_to`."""

    def release(self) -> None:
        """Do what had to wait until the turn was saved. It is also called if the turn needed no write."""

    @property
    def has_garbage(self) -> bool:
        """Whether something waits to be written that does not force a write. A maintenance turn then makes one."""
        return False

    # ---- undoing changes -------------------------------------------------------------------------

    def roll_back(self) -> None:
        """Forget the changes since the last `commit`."""
        self.restore(None)

    def draft(self) -> Any:
        """Return a copy of the changes since the last `commit`, in any form that `restore` understands."""

    def restore(self, draft: Any) -> None:
        """Replace the changes since the last `commit` by those of a `draft`, or by none if that is None."""

    # ---- turns that share a commit ---------------------------------------------------------------

    def may_share(self, has_new_state: bool) -> bool:
        """Return whether the turn that has just returned may be written together with later ones.

        By default it may only if this participant has no changes. An override must raise now what would make the shared
        write fail, so that the turn fails alone. If it returns True while it has changes, it may need `subtract`.

        Args:
            has_new_state: Whether the turn has changed the actor's state.
        """
        return not self.prepare()

    def subtract(self, draft: Any) -> None:
        """Forget the changes of a `draft`, which were written while a later turn ran. That turn's changes stay."""

    # ---- the end of the activation ---------------------------------------------------------------

    def break_cycles(self) -> None:
        """Drop what refers back to this object, because its cell has dropped it. It may still refer to the cell."""


class DurableFeature:
    """The part of a feature that exists once on a node."""

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed | None:
        """Read what a row that was just claimed holds of this feature, and have a participant join `cell` if needed.

        Returns:
            The row as later features are to see it, or None if it must be claimed again.
        """
        return claimed

    def follow(self) -> None:
        """Start the background work for the hosted classes. It is called when the store opens, and when they change."""

    def view_changed(self) -> None:
        """React to a new view of the cluster, in which this node may own other actors."""

    def ended(self, cell: TransactionalCell) -> None:
        """React to the end of an activation. This may be called twice for one."""

    def woken_for_nothing(self, cell: TransactionalCell) -> None:
        """React to an actor that was activated because its row was due, and has turned out to have no work."""

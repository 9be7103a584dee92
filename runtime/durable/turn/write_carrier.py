"""`WriteCarrier`: the base class of a participant that carries out one turn's write itself.

Usually the node's store writes a turn. But a handler may open a transaction in the application's own database, with
``context.transaction()``. The turn's write then runs on that connection, so that both commit together.
"""

import abc
from collections.abc import Awaitable

from ringcast.errors import StoreError

from ...stores import Write, Written
from .participant import TurnParticipant

_INTERRUPTED = "_is_interruption"
"""The attribute by which `mark_interruption` marks an error."""


class NotCommitted(Exception):
    """A carrier's write has certainly had no effect, and the activation's claim on its row still holds.

    Its ``__cause__`` is the reason. It never reaches the application, because `WriteCarrier.explain` replaces it.
    """


class WriteCarrier(TurnParticipant, abc.ABC):
    """Holds something outside the store, which commits with the turn's write or is rolled back with the turn.

    It takes part in one turn only. For that time it replaces the store as the `RowClaim.writer` of its activation.
    Both `write` and `abort` end that.
    """

    __slots__ = ()

    @abc.abstractmethod
    async def write(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Commit the turn's write, together with what the carrier holds.

        Args:
            write: The turn's write.
            first: Always None. The store's method of this name takes an attempt that has already begun here.

        Raises:
            NotCommitted: If nothing was written, through no fault of the store.
            StoreError: If the write was fenced, the store has failed, or the outcome is unknown.
        """

    @abc.abstractmethod
    def explain(self, error: BaseException) -> BaseException:
        """Return what a turn that has ended with `error` raises. Call it before `abort`, which loses the evidence."""

    @abc.abstractmethod
    async def abort(self) -> None:
        """Roll back what the carrier holds. A cancellation of the task is raised only afterwards."""


def mark_interruption(error: StoreError) -> StoreError:
    """Mark the error of a turn that a deadlock or an outage of the database has cut short, and return it."""
    error.is_transient = True
    vars(error)[_INTERRUPTED] = True
    return error


def is_interruption(error: BaseException) -> bool:
    """Return whether a deadlock or an outage has cut the turn short, so that its error does not count as a try.

    `StoreError.is_transient` cannot tell, because a handler may also pass on such an error of another actor.
    """
    return isinstance(error, StoreError) and _INTERRUPTED in vars(error)

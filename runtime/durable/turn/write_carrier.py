"""`WriteCarrier`: the port of a participant that carries out one turn's write itself, in place of the node's store."""

from __future__ import annotations

import abc
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from ringcast.errors import StoreError

from .participant import TurnParticipant

if TYPE_CHECKING:
    from ...stores import Write, Written


class NotCommitted(Exception):
    """A carrier's write has certainly had no effect, and the claim on the row still holds.

    Its ``__cause__`` is the reason. It never reaches the application, because `WriteCarrier.explain` replaces it.
    """


class WriteCarrier(TurnParticipant, abc.ABC):
    """Holds something outside the store, which commits with the turn's write or is rolled back with the turn.

    It takes part in one turn only. For that time it is the `RowClaim.writer` of its cell.
    """

    __slots__ = ()

    @abc.abstractmethod
    async def write(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Commit the turn's write, and leave the cell. `first` is None, because such a turn is not saved inline.

        Raises:
            NotCommitted: If nothing was written, through no fault of the store.
            StoreError: If the write was fenced, the store has failed, or the outcome is unknown.
        """

    @abc.abstractmethod
    def explain(self, error: BaseException) -> BaseException:
        """Return what a turn that has ended with `error` raises. Call it before `abort`, which loses the evidence."""

    @abc.abstractmethod
    async def abort(self) -> None:
        """Roll back what it holds, and leave the cell. A cancellation is raised only afterwards."""


_INTERRUPTED = "_is_interruption"


def mark_interruption(error: StoreError) -> StoreError:
    """Mark the error of a turn that a deadlock or an outage has cut short, and return it."""
    error.is_transient = True
    vars(error)[_INTERRUPTED] = True
    return error


def is_interruption(error: BaseException) -> bool:
    """Return whether an error has the mark of `mark_interruption`, so that its turn does not count as a try.

    `StoreError.is_transient` cannot tell, because a handler may also pass on such an error of another actor.
    """
    return isinstance(error, StoreError) and _INTERRUPTED in vars(error)

"""Keeps the rollback of a turn from undoing what another task has changed in the state meanwhile.

A *step* is the code of a task between two suspensions, or the callback of a timer. If one runs while the actor has an
open transaction that it does not belong to, the state is encoded before and after it. Its change is then also applied
to the state to which that transaction would roll back (`merging`).

A change to a part that the turn has changed too rests on something that may never be saved. It is undone at once, and
the task gets a `RuntimeError`. That is spared a turn whose write is under way, which fails only if the store does.
"""

from collections.abc import Callable
from contextvars import Context
from typing import Any

from .maintenance import USE_A_TURN
from .merging import MergeConflict, ThreeWayMerge
from .state_parts import RECORDED_MAX, StateParts
from .transaction import Transaction


class WatchedStep:
    """One step of a task, beside a turn of its actor."""

    __slots__ = ("_before", "_parts", "_transaction")

    def __init__(self, transaction: Transaction) -> None:
        """Record the state, right before the step runs."""
        actor: Any = transaction.cell.actor
        self._transaction = transaction
        self._before = transaction.cell.state.snapshot()
        self._parts = StateParts(actor.state, RECORDED_MAX)
        transaction.watches_tasks = False  # A task that this step starts eagerly is part of it.

    def end(self) -> RuntimeError | None:
        """Protect the step's change, if it has made one. Return the error for its task if it was undone instead."""
        # The step may have ended in the code of a workflow, in whose context the state is not to be used.
        return Context().run(self._end)

    def _end(self) -> RuntimeError | None:
        transaction = self._transaction
        cell = transaction.cell
        transaction.watches_tasks = True
        before = self._before
        after = cell.state.snapshot()
        if before is None or after is None or after == before or cell.transaction is not transaction:
            return None
        try:
            transaction.keep_task_change(self._applier(before, after))
        except MergeConflict as conflict:
            self._undo(before)
            return RuntimeError(
                f"a task or timer of {cell.name} changed self.state{conflict.path} outside a turn, while the running "
                f"turn {transaction.method} has an unsaved change there. Its change is undone: {USE_A_TURN}"
            )
        cell.state.record_task_step()
        return None

    def _applier(self, before: bytes, after: bytes) -> Callable[[bytes], bytes]:
        """Return the function that applies the step's change to an encoded state."""
        cell = self._transaction.cell
        state = cell.state

        def apply(base: bytes) -> bytes:
            if base == before:
                return after
            versions = map(state.decoded, (base, before, after))
            return state.row_format.pack(ThreeWayMerge(cell.store.codec.pack).merged(*versions))

        return apply

    def _undo(self, before: bytes) -> None:
        """Restore the state in place, because the suspended turn may hold parts of it."""
        cell = self._transaction.cell
        actor: Any = cell.actor
        restored = self._parts.restore(cell.state.decoded(before), cell.store.codec.pack)
        if restored is not actor.state:
            actor.state = restored
        if self._parts.has_replaced_any:  # The turn's later changes to such a part would be lost.
            self._transaction.spoiled_by = "a task"

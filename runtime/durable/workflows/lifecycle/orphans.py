"""Tells whether a child workflow has outlived its parent, as it does when the parent's actor is erased."""

from ..history.format import header_key_of
from .parent_wakeups import parent_in
from .runner import WorkflowRunner


async def has_orphan(runner: WorkflowRunner) -> bool:
    """Return whether an actor has a run whose parent has ended or was erased. Raise `StoreError` if it cannot tell.

    It reads the store and does not ask the parent's actor, because a turn of that actor may be waiting for the answer.
    """
    for run in list(runner.table):
        # A child's history names the row of its parent's actor, and as `item` the key of the calling step's record.
        parent = parent_in(run.records)
        if parent is None:
            continue
        header_key = header_key_of(parent.item)  # A run's header exists until that run ends.
        if not await runner.cell.store.find_items(parent.row, [header_key]):
            return True
    return False

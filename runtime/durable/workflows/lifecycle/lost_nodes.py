"""Counts the nodes that were lost while a job was running, so that reports can name a job which may be killing them.

The count of crashes cannot serve. It decides about dead-lettering, and is cleared once a job has run for two minutes,
so that long jobs survive on machines that are often taken away. This count is never cleared, and decides nothing.

A lost node writes nothing. So an activation that ends in good order marks its running job as *released*, and a job that
is resumed without that mark has lost its node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from ..history.status import RunStatus

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from .run import WorkflowRun
    from .run_table import RunTable

REPORTED_AT = 3
"""The number of lost nodes from which a job is reported."""


def stage_resumed_job(table: RunTable, run: WorkflowRun) -> None:
    """Count the node of a running job as lost, unless that has released it."""
    extras = table.extras(run)
    table.stage_extras(run, lost_nodes=extras.lost_nodes + (not extras.is_released), is_released=False)


def stage_released_job(table: RunTable, run: WorkflowRun) -> None:
    """Mark a job whose activation ends in good order, if its next one will resume it."""
    if run.status is RunStatus.RUNNING:
        table.stage_extras(run, is_released=True)


class LostNodeJob(NamedTuple):
    """A job with at least `REPORTED_AT` lost nodes, and its present activation."""

    run: WorkflowRun
    cell: TransactionalCell


class LostNodeJobs:
    """The jobs on one node that are reported. A job that has failed is reported as such instead."""

    def __init__(self) -> None:
        self._cells: dict[WorkflowRun, TransactionalCell] = {}

    def update(self, run: WorkflowRun, cell: TransactionalCell) -> None:
        """Follow a saved run that has not ended."""
        if run.extras.lost_nodes >= REPORTED_AT and run.header.error is None:
            self._cells[run] = cell
        else:
            self.forget(run)

    def forget(self, run: WorkflowRun) -> None:
        """Stop reporting a run, because it or its activation has ended."""
        self._cells.pop(run, None)

    def worst_first(self) -> list[LostNodeJob]:
        """Return the jobs, those with most lost nodes first."""
        jobs = [LostNodeJob(run, cell) for run, cell in self._cells.items()]
        return sorted(jobs, key=lambda job: -job.run.extras.lost_nodes)

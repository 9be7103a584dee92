"""`NodeWorkflows`: what the runs of all actors on one node share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ..rows.row_items import RUNS
from ..turn.participant import Feature
from .handles.listing import RunIndex
from .lifecycle.runner import WorkflowRunner
from .replay.unsaved_steps import UnsavedSteps
from .steps.children import ParentWakeups

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.kinds import Kind
    from ...stores import Claimed
    from ..access.node_store import NodeStore
    from ..outbox.relay import Relay
    from ..reminders.alarms import Alarms
    from ..turn.cell import TransactionalCell
    from .lifecycle.failed_runs import FailedRuns


class NodeWorkflows(Feature):
    """The runs of one node.

    Attributes:
        failed: The failed and the blocked runs, by their actors.
        replays: Whether each run is put away after each step, as a test may ask; see `replay`.
    """

    def __init__(self, host: Host, store: NodeStore, alarms: Alarms, relay: Relay) -> None:
        self.alarms, self.relay = alarms, relay
        self.parents = ParentWakeups(host, store, relay)
        self.index, self.replays = RunIndex(host, store), False
        self.unsaved_steps = UnsavedSteps()
        self.warned_methods: set[tuple[str, str]] = set()
        """The methods, by class and name, of which the node has logged that they change a step's arguments."""
        self.failed: dict[tuple[Kind, Any], FailedRuns] = {}

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed:
        """Read a row's runs."""
        if cell.items is not None and RUNS in cell.items.committed:
            await self.open(cell).load()
        return claimed

    def of(self, cell: TransactionalCell) -> WorkflowRunner | None:
        """Return a cell's runs, if it has had any."""
        return cell.participant(WorkflowRunner)

    def open(self, cell: TransactionalCell) -> WorkflowRunner:
        """Return a cell's runs, or raise `ConfigError` if the store keeps no items."""
        runner = cell.participant(WorkflowRunner)
        return cell.join(WorkflowRunner(self, cell, cell.open_items())) if runner is None else runner

    def forget(self, kind: Kind, key: Any) -> None:
        """Stop listing an actor's failed runs, because its row is read anew or deleted."""
        self.failed.pop((kind, key), None)

    def view_changed(self) -> None:
        """Stop listing the runs of inactive actors, which another node may change. A poll finds their rows again."""
        self.parents.view_changed()
        for aside in [aside for aside in self.failed.values() if aside.due is not None]:
            aside.close(None)

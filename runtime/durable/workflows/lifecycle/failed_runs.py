"""`FailedRuns`: the failed and the blocked runs of one actor, which wait for an operator or a release.

Their row stays due, so each new owner activates the actor and learns of them. When that activation goes idle, the node
goes on listing them, and its polls skip the row for as long as the view stays the same.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CallError

from ..history.run_table import WorkflowRun

if TYPE_CHECKING:
    from ....activation.kinds import Kind
    from ...turn.cell import TransactionalCell
    from ..node_workflows import NodeWorkflows


class FailedRuns:
    """The runs of one activation that are put aside. `NodeWorkflows.failed` has it while there is any.

    Attributes:
        aside: What operators see of each, by its id.
        due: Once the activation has gone idle, the Unix time at which its actor has other work.
    """

    def __init__(self, node: NodeWorkflows, kind: Kind, key: Any) -> None:
        """Start with no run."""
        self.aside: dict[str, dict[str, Any]] = {}
        self.due: float | None = None
        self._node, self._actor = node, (kind, key)

    def note(self, run: WorkflowRun, actor: str, *, is_stored: bool) -> None:
        """List a run if it has trouble, and otherwise no longer."""
        if run.stop_reason is not None and is_stored:
            fields = {
                "actor": actor,
                "method": run.header.method,
                "id": run.id,
                "error": run.stop_reason,
                "target": actor,
            }
            self.aside[run.id] = fields | {"is_put_aside": True, "is_run": True, "tries": 1, "waiting": 0}
            self._node.failed[self._actor] = self
        elif self.aside.pop(run.id, None) is not None and not self.aside:
            self.close(None)

    def close(self, due: float | None) -> None:
        """End with the activation. With the `due` of the actor's other work, go on listing the runs."""
        self.due, listed = due, self._node.failed
        if due is not None and self.aside:
            listed[self._actor] = self
        elif listed.get(self._actor) is self:
            del listed[self._actor]

    def troubles(self) -> Iterator[dict[str, Any]]:
        """Describe the runs as `Outbox.troubles` describes messages."""
        return iter(self.aside.values())

    def holds(self, ids: Collection[str] | None) -> bool:
        """Return whether `resolve` may find anything."""
        return any(ids is None or id in ids for id in self.aside)

    async def resolve(self, ids: Collection[str] | None, *, is_retry: bool) -> tuple[list[str], str | None]:
        """Resume or remove the runs, by default all. Return their ids, or why that was not saved."""
        kind, key = self._actor
        try:
            cell = cast("TransactionalCell", self._node.relay.cell_of(kind, key))
        except CallError as error:
            return [], f"{error.args[0]}; try again"
        chosen: list[WorkflowRun] = []

        async def stage() -> None:
            chosen[:] = self._node.open(cell).stage_verdict(ids, is_retry=is_retry)

        if (why := await cell.maintenance.run(stage)) is not None:
            return [], f"{cell.name}: {why}"
        return [run.id for run in chosen], None

"""`RetryingSteps`: the steps of a node's workflows that have failed, and have tries left.

A step is noted when its record is written or loaded, and stays noted while its actor is idle. This is only in memory.
After a move or a restart, the new owner learns of a step when it activates the actor, at the latest for the next try.
"""

from typing import TYPE_CHECKING, Any

from .failed_runs import RunFailure, can_be_selected, cause_of

if TYPE_CHECKING:
    from ....activation.host import Host
    from ....activation.placement.hosted_classes import HostedClass
    from ...turn.cell import TransactionalCell
    from ..history.records import StepRecord
    from .run import WorkflowRun


class RetryingSteps:
    """Those steps, for the node's report."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._failures: dict[tuple[HostedClass, Any], dict[str, dict[str, RunFailure]]] = {}
        """By the actor's class and key, the run's id, and the step's name."""

    def note(self, cell: TransactionalCell, run: WorkflowRun, record: StepRecord) -> None:
        """Follow a step's latest record."""
        actor = (cell.actor_class, cell.key)
        if record.error and record.is_open and can_be_selected(*actor):
            cause = cause_of(cell.actor_class, run.header.method, record.error)
            at = record.times[-1] / 1000 if record.times else run.header.began
            steps = self._failures.setdefault(actor, {}).setdefault(run.id, {})
            steps[record.name] = RunFailure(cause, run.id, record.error, at)
        elif steps := self._failures.get(actor, {}).get(run.id, {}):
            steps.pop(record.name, None)

    def forget_run(self, cell: TransactionalCell, run: WorkflowRun) -> None:
        """Forget the steps of a run that has ended, has failed or is blocked."""
        runs = self._failures.get((cell.actor_class, cell.key))
        if runs is not None:
            runs.pop(run.id, None)
            if not runs:
                self.forget_actor(cell.actor_class, cell.key)

    def forget_actor(self, actor_class: HostedClass, key: Any) -> None:
        """Forget the steps of all runs of an actor."""
        self._failures.pop((actor_class, key), None)

    def forget_moved(self) -> None:
        """Forget the actors that another node owns, because their runs may end there."""
        host = self._host
        for actor in [one for one in self._failures if host.classes.owner_or_none(*one) != host.node_id]:
            self.forget_actor(*actor)

    def latest_of_each_run(self) -> list[RunFailure]:
        """Return the latest failure of each run that has such a step."""
        self.forget_moved()
        of_runs = (steps for runs in self._failures.values() for steps in runs.values() if steps)
        return [max(steps.values(), key=lambda failure: failure.at) for steps in of_runs]

"""`FailedRuns`: shows operators the failed and the blocked runs of one actor, in ``ringcast state unsent``.

Such runs wait for a retry or a deployment. Their row stays due, so each new owner activates the actor and learns of
them. When that activation goes idle, the node keeps this list, and its polls skip the row until the membership changes.
"""

import contextlib
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from .....actors.messages import concurrency_of
from .....actors.ref import is_spawned
from ....activation.placement.class_names import stored_name
from ..history.format import decode_record
from ..run_queue.declared import queue_of

if TYPE_CHECKING:
    from ....activation.placement.hosted_classes import HostedClass
    from ..node_workflows import NodeWorkflows
    from .run import WorkflowRun


class FailureCause(NamedTuple):
    """What failed runs are grouped by. `queue` has the name and the limit of the handler's queue, if it has one."""

    actor_class: str
    method: str
    exception: str
    queue: tuple[str, int] | None


class RunFailure(NamedTuple):
    """One failed run. `at` is the Unix time of its last recorded activity, since that of the failure is not stored."""

    cause: FailureCause
    run_id: str
    error: str
    at: float


def _queue_and_limit(actor_class: HostedClass, method: str) -> tuple[str, int] | None:
    actor = actor_class.actor
    concurrency = concurrency_of(actor_class.message(method))
    if concurrency is None or concurrency.limit is None:
        return None
    return f"{stored_name(actor)}.{queue_of(actor, method)}", concurrency.limit


def cause_of(actor_class: HostedClass, method: str, error: str) -> FailureCause:
    """Return the group of a handler's error, which has the form ``class: message``."""
    exception, _, _ = error.partition(": ")
    return FailureCause(actor_class.name, method, exception, _queue_and_limit(actor_class, method))


def can_be_selected(actor_class: HostedClass, key: Any) -> bool:
    """Return whether ``ringcast runs`` can find the runs of an actor."""
    return not is_spawned(key) and not actor_class.actor.by_value


def _failure_of(actor_class: HostedClass, run: WorkflowRun, error: str) -> RunFailure:
    records = list(run.records.values())
    with contextlib.suppress(ValueError):  # Damage to a record that is only displayed must not fail the actor.
        records += map(decode_record, run.metadata.failed)
    at = max([run.header.began, *(record.times[-1] / 1000 for record in records if record.times)])
    return RunFailure(cause_of(actor_class, run.header.method, error), run.id, error, at)


class FailedRuns:
    """The failed and the blocked runs of one actor. Operators' commands treat it like an outbox with stuck messages.

    Attributes:
        dead_lettered: What operators see of each run, by its id.
        failures: The failed runs among them, if ``ringcast runs`` can find them.
        due: Once the activation has gone idle, the Unix time at which the actor has other work. None before that.
    """

    def __init__(self, node: NodeWorkflows, actor_class: HostedClass, key: Any) -> None:
        self.dead_lettered: dict[str, dict[str, Any]] = {}
        self.failures: dict[str, RunFailure] = {}
        self.due: float | None = None
        self._node = node
        self._actor = (actor_class, key)

    def update(self, run: WorkflowRun, actor_name: str, *, is_stored: bool) -> None:
        """List a run if it is stored and is failed or blocked, and otherwise take it off the list."""
        actor_class, key = self._actor
        if is_stored and run.header.error is not None and can_be_selected(actor_class, key):
            self.failures[run.id] = _failure_of(actor_class, run, run.header.error)
        else:
            self.failures.pop(run.id, None)
        # A run has a `stop_reason` exactly while it is failed or blocked. The fields are those of a stuck message.
        if is_stored and run.stop_reason is not None:
            self.dead_lettered[run.id] = {
                "actor": actor_name,
                "method": run.header.method,
                "id": run.id,
                "error": run.stop_reason,
                "target": actor_name,
                "is_put_aside": True,
                "is_run": True,
                "is_blocked": run.header.error is None,
                "is_grouped": run.id in self.failures,
                "tries": 1,
                "waiting": 0,
            }
            self._node.failed[self._actor] = self
        elif run.id in self.dead_lettered:
            del self.dead_lettered[run.id]
            if not self.dead_lettered:
                self.close(None)

    def close(self, due: float | None) -> None:
        """Called when the activation ends: take this list off the node, or keep it there for the idle actor.

        A kept list lets operators see the runs, and spares the node from activating the actor only for them.

        Args:
            due: If the actor has merely gone idle, the Unix time of its other work, or infinity if it has none. None if
                it has ended for another reason, or if a new view may have given it to another node.
        """
        self.due = due
        lists = self._node.failed
        if due is not None and self.dead_lettered:
            lists[self._actor] = self
        elif lists.get(self._actor) is self:  # a later activation may have put its own there
            del lists[self._actor]

    def describe_stuck(self) -> Iterator[dict[str, Any]]:
        """Describe the runs, with the same fields as an outbox describes its stuck messages."""
        return iter(self.dead_lettered.values())

    def has_any(self, ids: Collection[str] | None) -> bool:
        """Return whether any run with one of these ids is listed. None stands for all ids."""
        return any(ids is None or run_id in ids for run_id in self.dead_lettered)

    async def retry_or_drop(self, ids: Collection[str] | None, *, is_retry: bool) -> tuple[list[str], str | None]:
        """Retry or drop the runs with these ids, or all. Return their ids, or else why that could not be saved."""
        actor_class, key = self._actor
        return await self._node.resolve_failed(actor_class, key, ids, is_retry=is_retry)

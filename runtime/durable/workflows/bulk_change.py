"""`BulkChange`: retries, cancels or drops a batch of selected runs, on the node that owns their actors.

Time passes between the selection and the change. So each run is compared with the selector again, in the turn that
changes it.
"""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, cast

from ringcast._timing.delays import delays
from ringcast.errors import CallError, RingcastError

from ...stores import with_removal
from .handles.cancelling import stage_cancel
from .handles.requests import status_for_handle
from .handles.retries import stage_retry_of_archived, stage_retry_of_failed
from .history.archive import ArchivedRun, remove_archived
from .history.keys import archive_item
from .history.records import Cancellation
from .history.selector import RunSelector
from .lifecycle.run import WorkflowRun
from .operator_requests import OperatorRequests

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore
    from ..turn.cell import TransactionalCell
    from .lifecycle.runner import WorkflowRunner
    from .node_workflows import NodeWorkflows

ACTORS_AT_ONCE = 16
"""How many actors a batch works on concurrently. Their writes share commits, and leave room for live calls."""

RUN_TIMEOUT = 30.0
"""Seconds that the change of one run waits for its actor."""


class ChangeOutcome(NamedTuple):
    """What has become of one run.

    Attributes:
        kind: ``skipped`` if the run is gone or no longer matches. ``moved`` if another node owns its actor, and nothing
            was changed. After an ``error`` the change may still have been saved, so it must not be sent again.
        detail: The new owner if there is one, or the error.
    """

    kind: Literal["changed", "skipped", "moved", "error"]
    detail: str | None = None


class BulkChange(OperatorRequests):
    """One request, with an ``action``, a ``select`` map, and the options of `OperatorRequests.act`."""

    def __init__(
        self, host: Host, store: NodeStore, node: NodeWorkflows, actor_class: HostedClass, request: Mapping[str, Any]
    ) -> None:
        super().__init__(host, store, node, actor_class)
        self._action: Literal["retry", "cancel", "drop"] = request["action"]
        self._run_selector = RunSelector(**request["select"])
        self._from_step: str | None = request.get("from")
        self._cancellation = Cancellation(children=bool(request.get("children")), force=bool(request.get("force")))

    async def apply(self, runs: list[dict[str, str]]) -> list[ChangeOutcome]:
        """Change runs, each named by its ``row`` and ``unique_id``. Those of one actor are changed in their order."""
        positions_by_row: dict[str, list[int]] = {}
        for position, run in enumerate(runs):
            positions_by_row.setdefault(run["row"], []).append(position)
        timed_out = ChangeOutcome("error", f"its actor has been busy for {RUN_TIMEOUT:.0f} s; see `ringcast why`")
        outcomes = [timed_out] * len(runs)
        limit = asyncio.Semaphore(ACTORS_AT_ONCE)

        async def change_at_actor(positions: list[int]) -> None:
            async with limit:
                for position in positions:
                    try:
                        async with asyncio.timeout(RUN_TIMEOUT):
                            outcomes[position] = await self._change(*await self._key_and_id(runs[position]))
                    except (RingcastError, ValueError) as error:
                        outcomes[position] = ChangeOutcome("error", str(error))
                    except TimeoutError:
                        return  # Each further run of this actor would wait as long.

        await asyncio.gather(*map(change_at_actor, positions_by_row.values()))
        return outcomes

    async def _change(self, key: Any, id: str) -> ChangeOutcome:
        if await self._would_revive(key, id):
            return ChangeOutcome("skipped")
        if self._action == "cancel" and await self._cancel_ahead_of_mailbox(key, id):
            return ChangeOutcome("changed")
        changed: list[tuple[WorkflowRunner, WorkflowRun | ArchivedRun]] = []

        async def stage(runner: WorkflowRunner) -> None:
            run = runner.table.get(id) or await self._archived(runner.cell, id)
            if run is not None and self._is_wanted(run) and await self._stage(runner, run):
                changed.append((runner, run))

        if not await self._node.operator_turn(self._actor_class, key, stage):
            return ChangeOutcome("moved", self._host.classes.owner_or_none(self._actor_class, key))
        if not changed:
            return ChangeOutcome("skipped")
        runner, run = changed[0]
        if isinstance(run, WorkflowRun):
            runner.end_if_forced(run)
            if self._action == "drop" and run.is_forced:
                await self._remove_after_end(key, runner, run)
        return ChangeOutcome("changed")

    async def _would_revive(self, key: Any, id: str) -> bool:
        """Return whether a run is gone, and activating its actor could undo an erasure."""
        if not self._node.would_run_hooks(self._actor_class, key):
            return False
        return await self._details_from_store(key, id, self._host.wall_clock.now(), with_values=False) is None

    def _is_wanted(self, run: WorkflowRun | ArchivedRun) -> bool:
        # A repeated command must not cancel a run twice, because that would interrupt its compensation.
        if self._action == "cancel" and run.header.is_cancelled and not self._cancellation.force:
            return False
        status = str(run.status)
        # The index lists it as blocked, and the replay that this request has started has not got that far yet.
        wants_blocked = "blocked" in self._run_selector.statuses
        if wants_blocked and isinstance(run, WorkflowRun) and status_for_handle(run) == "blocked":
            status = "blocked"
        return self._run_selector.matches_state(status, run.header.error, has_ended=isinstance(run, ArchivedRun))

    async def _cancel_ahead_of_mailbox(self, key: Any, id: str) -> bool:
        """Cancel a run without waiting behind its actor's messages, if there are any. Return whether that was saved."""
        cell = cast("TransactionalCell | None", self._actor_class.cells.get(key))
        if cell is None or cell.is_idle:
            return False
        runner = self._node.find(cell)
        run = None if runner is None else runner.table.get(id)
        return run is not None and self._is_wanted(run) and await self._cancel_if_active(cell, id, self._cancellation)

    async def _stage(self, runner: WorkflowRunner, run: WorkflowRun | ArchivedRun) -> bool:
        """Add the change to the open transaction. Return False if it comes too late, or does not apply to the run."""
        if self._action == "cancel":
            return isinstance(run, WorkflowRun) and stage_cancel(runner, run, self._cancellation)
        if self._action == "drop":
            return await self._stage_drop(runner, run)
        if isinstance(run, WorkflowRun):
            stage_retry_of_failed(runner, run, self._from_step)
        else:
            await stage_retry_of_archived(runner, run, self._from_step)
        return True

    async def _stage_drop(self, runner: WorkflowRunner, run: WorkflowRun | ArchivedRun) -> bool:
        if isinstance(run, ArchivedRun):
            await self._remove_archived(runner, run.id)
        elif run.stop_reason is not None:
            runner.finisher.stage_drop(run)
        else:  # It may be executing, so it has to end first.
            return stage_cancel(runner, run, Cancellation(force=True))
        return True

    async def _remove_after_end(self, key: Any, runner: WorkflowRunner, run: WorkflowRun) -> None:
        """Wait for the end of a run that was cancelled by force, and remove what is kept of it."""
        pauses = delays(0.005, 0.5, self._host.rng)
        while run in runner.table and not runner.is_closed:  # noqa: ASYNC110
            await asyncio.sleep(next(pauses))

        async def remove(current: WorkflowRunner) -> None:
            await self._remove_archived(current, run.id)

        if run in runner.table or not await self._node.operator_turn(self._actor_class, key, remove):
            raise CallError("it is cancelled, but its actor has moved before it was deleted; use --status cancelled")

    async def _remove_archived(self, runner: WorkflowRunner, id: str) -> None:
        """Remove an archived run as its expiry would. Call this in a turn, so that no retry revives it meanwhile."""
        row = runner.cell.row.name
        index = self._node.index.id_of(self._actor_class.actor)
        assert index is not None, "the run was found in that index"
        removing = with_removal(self._store.item_store())
        for summary in (await self._store.find_items(row, [archive_item(id)])).values():
            await remove_archived(self._store, removing, index, row, ArchivedRun.read(id, summary), summary)

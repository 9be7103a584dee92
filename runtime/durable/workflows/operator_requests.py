"""Answers `ringcast runs` and the dashboard at a host of a class. Only a cancellation and a retry activate an actor.

A run is named by the ``class``, the ``row`` and the ``unique_id`` that a listing gives.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import NOT_SENT, CallError, UnknownRun

from ....actors.ref import display
from ..rows.class_names import stored_name
from ..rows.printable import printable
from ..rows.row_format import split_head
from ..rows.row_items import RowItems
from ..rows.row_names import actor_of_row
from .handles.description import describe_steps
from .handles.listing import PAGE, STATUSES, FoundRun
from .handles.requests import stage_cancel, steps_of
from .history.archive import ArchivedRun, find_ended, items_under, stored_records
from .history.keys import CALL, OUTCOME, STEPS, IndexEntry, id_of, is_unique_id, kept_item
from .history.reader import stored_runs
from .history.records import CANCEL, PARENT, Cancellation, RunHeader, StepRecord
from .history.rewind import for_restart
from .history.status import status_of
from .lifecycle.run import WorkflowRun

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.kinds import Kind
    from ..access.node_store import NodeStore
    from ..turn.cell import TransactionalCell
    from .lifecycle.runner import WorkflowRunner
    from .node_workflows import NodeWorkflows

STEPS_SHOWN = 5000
"""The most steps of one run that an operator sees: the latest."""

Answer = dict[str, Any]


class OperatorRequests:
    """An operator's access to the runs of one class."""

    def __init__(self, host: Host, store: NodeStore, node: NodeWorkflows, kind: Kind) -> None:
        """Raise `ValueError` unless `kind` is a durable class that this node has."""
        if not kind.is_durable:
            raise ValueError(f"{kind.name} is not a durable class on node {host.node_id}")
        self._host, self._store, self._node, self._kind = host, store, node, kind

    async def listed(self, request: Mapping[str, Any]) -> Answer:
        """Return the runs of a ``status`` behind the place ``after``, or search a part of them for an ``id``."""
        index, actor, after, status = (
            self._node.index,
            self._kind.actor,
            request.get("after") or "",
            request.get("status"),
        )
        if not re.fullmatch("([0-9a-f]{46})?", after) or (status is not None and status not in STATUSES):
            raise ValueError(f"the status must be one of {', '.join(STATUSES)}, and the cursor one from a listing")
        if (id := request.get("id")) is not None:
            found, after = await index.search(actor, str(id), after)
            return {"runs": list(map(self._row, found)), "after": after}
        page = index.behind(actor, status, after, min(max(int(request["limit"]), 1), PAGE))
        return {"runs": [self._row(one) async for one in page]}

    def _row(self, found: FoundRun) -> Answer:
        place = IndexEntry.of(found.status, found.began, found.unique_id, None, "").place
        described = self._described(found.key, found.unique_id, found.id, found.method, found.status)
        return described | {"began": found.began, "ended": found.ended, "error": found.error, "place": place}

    def _described(self, key: Any, unique_id: str, id: str, method: str, status: str) -> Answer:
        kind = self._kind
        return {
            "class": kind.name,
            "actor": printable(display(kind.name, key)),
            "row": self._store.row_of(kind.actor, key),
            "node": self._host.kinds.owner_or_none(kind, key),
            "method": method,
            "id": printable(id),
            "unique_id": unique_id,
            "status": str(status),
        }

    async def _named(self, request: Mapping[str, Any]) -> tuple[Any, str]:
        """Return the actor's key and the run's unique id."""
        row, id = str(request["row"]), str(request["unique_id"])
        if (actor_of_row(row) or ("",))[0] != stored_name(self._kind.actor) or not is_unique_id(id):
            raise ValueError(f"it names no run of {self._kind.name}")
        await self._store.index_store_for(self._kind.actor)
        return (await self._store.keys_in(self._kind.actor, [row]))[0], id

    def _unknown(self, key: Any, id: str) -> UnknownRun:
        return UnknownRun(f"{display(self._kind.name, key)} has no run {id}, or not any more", certainty=NOT_SENT)

    async def shown(self, request: Mapping[str, Any]) -> Answer:
        """Describe a run with its steps. Only its actor's activation knows of those that are being called."""
        (key, id), store, now = await self._named(request), self._store, self._host.dates.now()

        def answer(
            header: RunHeader, status: str, steps: list[Answer], error: str | None, ended: float | None = None
        ) -> Answer:
            described = self._described(key, id, id_of(id, header.key), header.method, status)
            times = {"began": header.began, "ended": ended, "now": now}
            return described | times | {"failure": error, "step_count": len(steps), "steps": steps[-STEPS_SHOWN:]}

        cell = cast("TransactionalCell | None", self._kind.cells.get(key))
        runner = None if cell is None or not cell.is_sound else self._node.of(cell)
        if runner is not None and (run := runner.table.get(id)) is not None:
            return answer(run.header, run.status, await steps_of(runner, run), run.stop_reason)
        for row in await store.index_store().read_rows(await store.rows_of(self._kind.actor, key), kept_item(id)):
            header = split_head(row.payload)[1]
            for one in [] if header is None else await stored_runs(RowItems(store, row.id, header), id):
                is_blocked = one.damage or getattr(IndexEntry.read(one.metadata.entry), "status", "") == "blocked"
                status = status_of(one.header, has_begun=not one.metadata.is_queued, fits=not is_blocked)
                steps = describe_steps(one.records.values(), one.metadata, has_ended=one.header.error is not None)
                return answer(one.header, status, steps, one.header.error or one.damage)
            if row.item is not None and (ended := ArchivedRun.read(id, row.item)).expires > now:
                steps = describe_steps(await stored_records(store, row.id, id), ended.metadata, has_ended=True)
                return answer(ended.header, ended.status, steps, ended.header.error, ended.ended)
        raise self._unknown(key, id)

    async def act(self, request: Mapping[str, Any], *, is_retry: bool) -> Answer:
        """Cancel a run, perhaps with its ``children``, or retry it, perhaps ``from`` a step. Ask its actor's owner."""
        key, id = await self._named(request)
        cell = cast("TransactionalCell", self._node.relay.cell_of(self._kind, key))

        async def stage() -> None:
            runner, step = self._node.open(cell), request.get("from")
            run = runner.table.get(id)
            kept = (
                [] if run else await find_ended(self._store, cell.row.name, [kept_item(id)], cell.host.dates.latest())
            )
            if runner.is_closed:
                raise ValueError("its activation has ended; try again")
            if run is None and not kept:
                raise self._unknown(key, id)
            if is_retry:
                _retry(runner, run, step) if run is not None else await _revive(runner, kept[0][1], step)
            elif run is None or not stage_cancel(runner, run, Cancellation(bool(request.get("children")))):
                raise ValueError("the run has ended" + f"; `ringcast state drop {id}` removes it" * (run is not None))

        if (why := await cell.maintenance.run(stage)) is not None:
            raise CallError(f"{cell.name}: {why}", certainty=NOT_SENT)
        return {}


def _changes(records: list[StepRecord], steps: list[Answer], step: str | None) -> dict[str, StepRecord | None]:
    if step is not None and all(one["name"] != step for one in steps):
        raise ValueError(f"the run has no step {step!r:.100}; `ringcast runs show` lists them")
    return {} if step is None else for_restart(records, step)


def _retry(runner: WorkflowRunner, run: WorkflowRun, step: str | None) -> None:
    """Have the open transaction resume a run that is put aside. A cancellation of it stands."""
    if run.header.error is None or run.blocked_reason is not None or runner.finisher.is_ending(run):
        raise ValueError(f"the run is {run.status}; only one that has failed or ended can be retried")
    records = list(run.records.values())
    for name, record in _changes(records, describe_steps(records, run.metadata), step).items():
        if record is not None:
            runner.table.stage_record(run, record)
        elif run.records[name].kind != CANCEL:
            runner.table.stage_removal(run, name)
    runner.stage_retry(run)


async def _revive(runner: WorkflowRunner, ended: ArchivedRun, step: str | None) -> None:
    """Have the open transaction take a run out of the archive, and resume it. Its parent has had its outcome."""
    store, row, table, id = runner.cell.store, runner.cell.row.name, runner.table, ended.id
    if step is None and ended.status != "failed":
        raise ValueError(f"the run is {ended.status}; to repeat a part of it, name a step with --from")
    if not ended.is_whole:
        raise ValueError("its arguments and results are not kept: they were too large, or its handler has no keep=")
    if runner.cell.open_items().has_garbage:  # which may have the keys that the run would get
        raise ValueError("its former records are still being deleted; try again")
    records = [one for one in await stored_records(store, row, id) if one.kind != PARENT]
    changes = _changes(records, describe_steps(records, ended.metadata), step)
    records = [one for one in records if one.name not in changes]
    pages = [item async for item, _ in items_under(store, row, kept_item(id, STEPS))]
    call = (await store.find_items(row, [kept_item(id, CALL)]))[kept_item(id, CALL)]
    is_cancelled = any(one.kind == CANCEL for one in records)
    header = RunHeader(*ended.header[:4], is_cancelled=is_cancelled)
    run = WorkflowRun(id, header, call, last_order=int(max((one.order for one in records), default=0)))
    gone = [kept_item(id), kept_item(id, OUTCOME), kept_item(id, CALL), *pages, *ended.key_items]
    table.stage_archive_changes(dict.fromkeys(gone), dict.fromkeys(ended.entries, False))
    table.stage_new(run, is_started=True, events=ended.metadata.events, joined=ended.metadata.joined)
    runner.queues.stage_return(run)
    for record in records:
        table.stage_record(run, record, record.order)
    for record in filter(None, changes.values()):
        table.stage_record(run, record)

"""`JobRequests`: answers the requests of ``ringcast runs`` and the dashboard about the jobs of one function.

They have the form of those about workflows; see `durable.workflows.operator_requests`. A job appears as the only run of
an actor whose key is its id, although no such row exists. Any node with the store can list and show it.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CallError, RingcastError, UnknownRun

from ...actors.job_target import JOB_HANDLER
from ...actors.ref import display
from ..durable.rows.printable import printable
from ..durable.rows.row_names import actor_of_row, row_id
from ..durable.workflows.bulk_change import ChangeOutcome
from ..durable.workflows.handles.run_values import RunValues, StoredValues
from ..durable.workflows.history.keys import is_unique_id
from ..durable.workflows.history.selector import RunSelector
from ..durable.workflows.operator_requests import Answer, limit_in, status_and_place
from ..transport import rpc
from ..workers.jobs.job_line import device_of
from .found_job import FoundJob
from .ledger.keys import JobList, is_job_id
from .ledger.lifecycle import STEP_NAME
from .ledger.records import BLOCKED, CANCELLED, DONE, ENDED, FAILED, QUEUED, WAITING, decode
from .listing import JobListing, ids_of, matches, newest_jobs, place_of

if TYPE_CHECKING:
    from .ledger.owner import JobChange
    from .service import JobService


class JobRequests:
    """An operator's access to the jobs of one function, as `OperatorRequests` is to the runs of workflows."""

    def __init__(self, service: JobService, function: str) -> None:
        """`function` is the stored name."""
        self.name = function
        self.listing = JobListing(service.host, service.store, function)
        self.actor_class = service.oversight.class_of(function)
        self._service = service
        self._host = service.host

    # ---- listing ----

    async def listed(self, request: Mapping[str, Any]) -> Answer:
        _, after = status_and_place(request)
        if "select" in request:
            jobs, next_place = await self.listing.select(
                RunSelector(**request["select"]),
                after,
                is_loose=request.get("is_loose") is True,
                placed_since=request.get("placed_since", 0.0),
            )
            return {
                "runs": [self._listing_row(job) | {"ancestors": _parents(job)} for job in jobs],
                "after": next_place,
            }
        if request.get("id") is not None:
            jobs, next_place = await self.listing.search(str(request["id"]), after)
            return {"runs": list(map(self._listing_row, jobs)), "after": next_place}
        return {"runs": await self.newest_of([self], request)}

    @staticmethod
    async def newest_of(functions: Sequence[JobRequests], request: Mapping[str, Any]) -> list[Answer]:
        """Return what `listed` does for a ``limit``, but among the jobs of several functions."""
        by_name = {one.name: one for one in functions}
        jobs = newest_jobs([one.listing for one in functions], *status_and_place(request), limit_in(request))
        return [by_name[name]._listing_row(job) async for name, job in jobs]

    async def with_id(self, id: str) -> list[Answer]:
        """Return the listing of the job that is stored under an id."""
        return list(map(self._listing_row, await self.listing.with_ids([id])))

    def _listing_row(self, job: FoundJob) -> Answer:
        record = job.record
        has_failed_attempt = record.status in (QUEUED, WAITING) and record.error is not None
        return self._common_fields(job) | {
            "error": record.final_error,
            "place": place_of(record),
            "attempt": record.tries if has_failed_attempt else 0,
            "attempt_error": record.error if has_failed_attempt else None,
            "next_attempt_at": record.due if record.status == WAITING else None,
            "blocked_reason": record.error if record.status == BLOCKED else None,
        }

    def _common_fields(self, job: FoundJob) -> Answer:
        """Return the fields that name a job, and the node that further requests should go to."""
        record = job.record
        id, unique_id = ids_of(record)
        return {
            "class": self.name,
            "actor": printable(display(self.name, record.id)),
            "row": row_id(self.name, record.id),
            "node": self._service.owner_of(self.actor_class) or self._host.node_id,
            "method": JOB_HANDLER,
            "id": printable(id),
            "unique_id": unique_id,
            "status": job.status,
            "began": record.began,
            "ended": record.ended,
        } | ({} if record.task is None else {"task": record.task})

    # ---- one job ----

    async def _named(self, runs: Sequence[Mapping[str, Any]]) -> list[FoundJob | None]:
        """Return the job of each ``row`` and ``unique_id``, or None if it is gone."""
        names: list[tuple[str, str]] = []
        for run in runs:
            function, id = actor_of_row(str(run["row"])) or ("", "")
            if function != self.name or not is_job_id(id) or not is_unique_id(str(run["unique_id"])):
                raise ValueError(f"that is not the id of a run of {self.name}; `ringcast runs list` shows the ids")
            names.append((id, run["unique_id"]))
        jobs = await self.listing.with_ids(id for id, _ in names)
        by_name = {(job.record.id, ids_of(job.record)[1]): job for job in jobs}
        return list(map(by_name.get, names))

    async def _require(self, request: Mapping[str, Any]) -> FoundJob:
        [job] = await self._named([request])
        if job is None:
            what = f"{self.name} has no run {request['unique_id']}: it never existed, or is no longer kept"
            raise UnknownRun(what, certainty=NOT_SENT)
        return job

    async def shown(self, request: Mapping[str, Any]) -> Answer:
        job = await self._require(request)
        record = job.record
        steps = job.steps()
        answer = self._common_fields(job) | {
            "now": self._host.wall_clock.now(),
            "failure": record.error if record.status == BLOCKED else record.final_error,
            "step_count": len(steps),
            "steps": steps,
            "approvals": [],
            "ancestors": _parents(job),
        }
        if device := self.awaited_device(job):
            answer["waits_for_device"] = device
        if request.get("values") is True:
            answer |= await self._values(job)
            if steps and record.status not in ENDED:  # It is that of the last attempt.
                steps[0]["traceback"], answer["traceback"] = answer["traceback"], None
        return answer

    async def _values(self, job: FoundJob) -> dict[str, str | None]:
        items = self.listing.items
        outcome = await items.outcome_of(job.record)
        if outcome is not None and job.status != DONE:
            outcome = decode(outcome)
        stored = StoredValues(await items.call_of(job.record), {}, outcome)
        handler = self.actor_class.actor.messages.get(JOB_HANDLER) if self.actor_class.is_job else None
        return RunValues(stored, handler, self._service.store.codec).of_run()

    def awaited_device(self, job: FoundJob) -> str | None:
        """Return which device a queued job needs, and who has those of this node."""
        need = device_of(self.actor_class) if self.actor_class.is_plain_job and job.status == QUEUED else None
        return None if need is None else f"{need}: {self._host.devices.why_not_ready(need)}"

    def described(self, job: FoundJob) -> Answer:
        """Describe a job briefly, as `handles.description.describe` does a run."""
        record = job.record
        fields = ("name", "kind", "status", "tries", "due", "error")
        steps = [{name: step[name] for name in fields} for step in job.steps()]
        return {
            "id": ids_of(record)[1],
            "method": JOB_HANDLER,
            "status": job.status,
            "began": record.began,
            "is_cancelled": False,
            "error": record.final_error,
            "step_count": len(steps),
            "steps": steps,
        }

    async def open_job(self, key: object) -> FoundJob | None:
        """Return the job at an actor's key, unless it has ended and needs no operator."""
        jobs = await self.listing.with_ids([key] if isinstance(key, str) and is_job_id(key) else [])
        return next((job for job in jobs if job.record.ended is None), None)

    # ---- changing ----

    async def _ask(self, method: rpc.LedgerMethod, *args: Any) -> Any:
        if self._service.owner_of(self.actor_class) is None:
            what = f"no node hosts {self.name}, so its jobs cannot be changed; start a node that can run them"
            raise CallError(what, certainty=NOT_SENT)
        return await self._service.ask(self.actor_class, method, *args)

    async def change(self, jobs: Sequence[FoundJob], change: JobChange) -> list[bool]:
        """Change jobs, and return for each whether that was done. One that has moved on since it was read is left."""
        if not jobs:
            return []
        ids = [job.record.id for job in jobs]
        seen = [(job.record.stamp, job.grant is not None) for job in jobs]
        return list(map(bool, await self._ask(rpc.CHANGE_JOBS, ids, change, seen)))

    async def act(self, request: Mapping[str, Any], *, is_retry: bool) -> Answer:
        job = await self._require(request)
        if is_retry:
            why_not = _why_not_retried(job, request.get("from"))
            if why_not is None and await self.change([job], "retry") == [False]:
                why_not = "the run has just changed; see `ringcast runs show`"
        else:
            change = "force" if request.get("force") else "cancel"
            [is_changed] = await self._ask(rpc.CHANGE_JOBS, [job.record.id], change)
            why_not = None if is_changed else _why_not_cancelled(job)
        if why_not is not None:
            raise CallError(f"{display(self.name, job.record.id)}: {why_not}", certainty=NOT_SENT)
        return {}

    async def decide(self, request: Mapping[str, Any], *, is_approved: bool) -> Answer:
        """Refuse to answer an approval."""
        raise CallError(f"{self.name} is a job, so it has no approval", certainty=NOT_SENT)

    async def change_selected(self, request: Mapping[str, Any]) -> list[ChangeOutcome]:
        """Do what `BulkChange` does for workflows, in one write."""
        selector = RunSelector(**request["select"])
        changes: dict[str, JobChange] = {
            "retry": "retry",
            "cancel": "force" if request.get("force") else "cancel",
            "drop": "erase",
        }
        change = changes[request["action"]]
        outcomes = [ChangeOutcome("skipped")] * len(request["runs"])
        chosen: dict[int, FoundJob] = {}
        for position, job in enumerate(await self._named(request["runs"])):
            if job is None or not matches(selector, job):
                continue
            is_checked = change == "retry" and job.status != WAITING
            if is_checked and (why_not := _why_not_retried(job, request.get("from"))):
                outcomes[position] = ChangeOutcome("error", why_not)
            else:
                chosen[position] = job
        try:
            for position, is_changed in zip(chosen, await self.change(list(chosen.values()), change), strict=True):
                outcomes[position] = ChangeOutcome("changed" if is_changed else "skipped")
        except RingcastError as error:
            for position in chosen:
                outcomes[position] = ChangeOutcome("error", str(error))
        return outcomes

    async def set_paused(self, *, is_paused: bool) -> Answer:
        """Pause or resume the function's queue, and return its counts."""
        await self._ask(rpc.PAUSE_JOBS, is_paused)
        head = await self.listing.head()
        return {"paused": head.is_paused, "running": len(head.grants()), "queued": head.waiting_times.total}

    async def erase(self, key: object) -> tuple[bool, str]:
        """Remove the job at an actor's key. Return whether there was one, and any reason to try again later."""
        if not is_job_id(key):
            return False, ""
        name = display(self.name, key)
        states, _ = await self._ask(rpc.LOOK_UP_JOBS, [key])
        source = FoundJob.of(states[0]).record.source if states else None
        if source and await self._service.store.find_items(source[0], [source[1]]):  # It could come again.
            return False, f"{name}: the message that enqueues it is still stored, and nothing was erased; try again"
        [is_erased] = await self._ask(rpc.CHANGE_JOBS, [key], "erase")
        return bool(states or is_erased), ""


def _parents(job: FoundJob) -> list[str]:
    """Return the unique ids of the runs whose steps have called a job. They begin the keys of those steps' items."""
    return [part for _, item, _ in job.record.parents for part in item.split(":") if is_unique_id(part)][:1]


def _why_not_retried(job: FoundJob, step: str | None) -> str | None:
    record = job.record
    if record.status not in ENDED:
        advice = "; to make its next attempt now, add --status waiting" if record.listed_in is JobList.RETRYING else ""
        return f"the run is {job.status}; only one that has failed or ended can be retried{advice}"
    if record.status == CANCELLED:
        return "the job is cancelled, and a retry does not undo that; to run it, enqueue it again"
    if step not in (None, STEP_NAME):
        return f"the run has no step {step!r:.100}; a job has only {STEP_NAME!r}"
    if step is None and record.status != FAILED:
        return f"the run is {job.status}, and has not failed; to repeat it, add --from {STEP_NAME}"
    if record.call is None and not record.call_pieces:
        return "the run's arguments are no longer kept; @job(keep=…) keeps them"
    return None


def _why_not_cancelled(job: FoundJob) -> str:
    if job.record.listed_in is JobList.FAILED:
        return f"the run has ended; `ringcast runs drop {job.record.id}` removes it"
    return "the run has ended, so there is nothing to cancel"

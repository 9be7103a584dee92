"""Carries out and audits an operator's requests to change a batch of runs, to pause a queue or to start a job."""

from typing import Any, Final

from ringcast.security.audit import audit, audited
from ringcast.security.identity import Identity

from ..reports.reports import Reports

REPAIRS: Final = {
    "change runs": "runs changed",
    "pause queue": "queue paused",
    "resume queue": "queue resumed",
    "start job": "job started",
}
"""The requests, with the event that each leaves in the audit log if it succeeds."""

_EVENTS_OF_RUN: Final = {"retry": "run retried", "cancel": "run cancelled", "drop": "run dropped"}


async def repair(reports: Reports, request: dict[str, Any], address: str, who: Identity | None) -> dict[str, Any]:
    """Answer one of `REPAIRS`, which `who` has sent from `address`."""
    what = request["what"]
    origin = {"node": reports.node.id, "who": who, "address": address, "by": request.get("by")}
    if what == "change runs":
        return await _change_runs(reports, request, origin)
    if what == "start job":
        actor_class = reports.actor_class(request["class"])
        with audited(what, REPAIRS[what], **origin, actor_class=actor_class.name) as results:
            id = await reports.jobs.enqueue_now(actor_class)
            results.update(ids=id)
        return {"id": id}
    class_name = str(request["class"])
    handler = str(request["handler"])
    with audited(what, REPAIRS[what], **origin, job_queue=f"{class_name}.{handler}"):
        is_paused = what == "pause queue"
        if (jobs := reports.job_desk(class_name)) is not None:
            return await jobs.set_paused(is_paused=is_paused)
        summary = await reports.durable.pause_run_queue(class_name, handler, is_paused=is_paused)
    return {"paused": summary.is_paused, "running": summary.running, "queued": summary.queued}


async def _change_runs(reports: Reports, request: dict[str, Any], origin: dict[str, Any]) -> dict[str, Any]:
    what = request["what"]
    runs = request["runs"]
    event = _EVENTS_OF_RUN[request["action"]]
    jobs = reports.job_desk(request["class"])
    name = reports.actor_class(request["class"]).name if jobs is None else jobs.name
    options = {"step": request.get("from"), "force": request.get("force") or None}
    with audited(what, REPAIRS[what], **origin, actor_class=name, change=request["action"]) as results:
        if jobs is None:
            outcomes = await reports.durable.bulk_change(reports.actor_class(name), request).apply(runs)
        else:
            outcomes = await jobs.change_selected(request)
        changed = [run for run, outcome in zip(runs, outcomes, strict=True) if outcome.kind == "changed"]
        for run in changed:
            audit(event, **origin, actor=run["row"], ids=run["unique_id"], **options)
        results.update(count=len(changed))
    return {"outcomes": outcomes}

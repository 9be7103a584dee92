"""The rules of "needs attention" about jobs, runs and their queues. None is grave, so none changes an exit code.

An outage makes many functions fail on many nodes with one exception. So a finding stands for a class of exception in
the whole cluster, and the table of failures has the details.
"""

import shlex
from collections.abc import Iterable, Iterator

from .failures import FailureGroup, failures_in, retry_command, retrying_in
from .finding import Attention, finding
from .run_queues import run_queues_in
from .shapes import FailureRow, NodeReport, RefusedJobsRow, RunQueueRow
from .wording import clipped, counted, duration

HELD_BACK_AFTER = 60.0
"""Seconds for which a limit may keep a job from idle processes before that is reported."""


def of_jobs(reports: list[NodeReport]) -> Iterator[Attention]:
    """Apply all rules about jobs."""
    yield from map(_failed, _by_exception(failures_in(reports)))
    yield from map(_retrying, _by_exception(retrying_in(reports)))
    steps = [row for report in reports for row in report.get("retrying_steps", ())]
    yield from map(_retrying_steps, _by_exception(steps))
    yield from _refused(reports)
    yield from _lost_nodes(reports)
    for queue in sorted(run_queues_in(reports), key=lambda queue: queue["name"]):
        yield from _of_queue(queue)
        yield from _held_back(queue, reports)


def _by_exception[Group: FailureRow](groups: list[Group]) -> list[list[Group]]:
    """Gather the groups of all handlers that have the same class of exception. The most frequent comes first."""
    causes: dict[str, list[Group]] = {}
    for group in groups:
        causes.setdefault(group["exception"], []).append(group)
    return sorted(causes.values(), key=lambda groups: -_total(groups))


def _total(groups: Iterable[FailureRow]) -> int:
    return sum(group["count"] for group in groups)


def _failed(groups: list[FailureGroup]) -> Attention:
    largest, *others = groups
    handlers = clipped(f"{largest['actor_class']}.{largest['method']}")
    command = largest["command"]
    if others:
        handlers += f" and {counted(len(others), 'other handler')}"
        command = retry_command(largest["exception"], ["--dead-lettered"])
    what = f"{counted(_total(groups), 'run')} of {handlers} failed with {clipped(largest['error'])}"
    return finding("failed_runs", what, f"Fix the cause, then run `{command}`.")


def _retrying(groups: list[FailureGroup]) -> Attention:
    largest, *others = groups
    functions = clipped(largest["actor_class"])
    command = largest["command"]
    if others:
        functions += f" and {counted(len(others), 'other function')}"
        command = retry_command(largest["exception"], ["--status", "waiting"])
    total = _total(groups)
    what = f"{counted(total, 'job')} of {functions} {_are(total)} retrying after {clipped(largest['error'])}"
    detail = f"They have attempts left. Once the cause is fixed, `{command}` makes the next one immediately."
    return finding("retrying", what, detail)


def _retrying_steps(rows: list[FailureRow]) -> Attention:
    latest = max(rows, key=lambda row: row["last_at"])
    handlers = clipped(f"{latest['actor_class']}.{latest['method']}")
    if others := len({(row["actor_class"], row["method"]) for row in rows}) - 1:
        handlers += f" and {counted(others, 'other handler')}"
    total = _total(rows)
    what = f"{counted(total, 'run')} of {handlers} {_are(total)} retrying a step after {clipped(latest['error'])}"
    command = f"ringcast runs show {shlex.quote(latest['unique_id'])}"
    return finding("retrying", what, f"The step has tries left. `{command}` shows the latest, with its next try.")


def _refused(reports: list[NodeReport]) -> Iterator[Attention]:
    """Report the jobs that never became runs. `ringcast runs` cannot find them, so the advice is about messages."""
    by_queue: dict[str, list[RefusedJobsRow]] = {}
    for report in reports:
        for row in report["refused_jobs"]:
            by_queue.setdefault(row["name"], []).append(row)
    for name, rows in sorted(by_queue.items()):
        jobs = counted(sum(row["count"] for row in rows), "job")
        if not all(row["is_exact"] for row in rows):
            jobs = f"At least {jobs}"
        what = f"{jobs} could not join the queue {clipped(name)}: {clipped(rows[0]['error'])}"
        detail = (
            "A node has refused them, usually because its code is older than the sender's. They are kept as "
            "dead-lettered messages, which `ringcast state unsent` lists. Finish the deployment, then run "
            "`ringcast state retry --all`."
        )
        yield finding("refused_jobs", what, detail)


def _lost_nodes(reports: list[NodeReport]) -> Iterator[Attention]:
    """Report each job that may be what kills its nodes, the one that has lost most first."""
    rows = {row["id"]: (row, report["id"]) for report in reports for row in report["lost_node_jobs"]}
    for row, node in sorted(rows.values(), key=lambda found: -found[0]["lost_nodes"]):
        id = clipped(row["id"])
        function = clipped(row.get("task", row["name"]))
        what = f"The job {id} of {function} has been running on {counted(row['lost_nodes'], 'lost node')}"
        detail = (
            "It may be what kills them, usually by taking too much memory, or may only have run beside the job that "
            "does. Check why those nodes ended, and their logs. With `NodeConfig(job_memory=…)` such a job fails "
            f"alone, and `ringcast runs cancel {shlex.quote(id)}` ends this one."
        )
        yield finding("lost_nodes", what, detail, node)


def _of_queue(queue: RunQueueRow) -> Iterator[Attention]:
    name = clipped(queue["name"])
    class_name, _, _ = name.rpartition(".")
    blocked_runs = f"--class {shlex.quote(class_name)} --status blocked"
    if queue.get("paused"):
        detail = f"Its jobs wait until you run `ringcast runs resume {shlex.quote(name)}`."
        yield finding("paused", f"The job queue {name} is paused", detail)
    if jobs := queue.get("blocked_without_slot", 0):
        detail = (
            f"`ringcast runs list {blocked_runs}` says why. Deploy code that fits them, "
            f"or run `ringcast runs cancel {blocked_runs}`."
        )
        yield finding("blocked_jobs", f"{counted(jobs, 'job')} of {class_name} {_are(jobs)} blocked", detail)
    if queue["limit"] and queue["blocked"] - jobs >= queue["limit"]:
        what = f"The job queue {name} has stopped, because blocked runs hold all of its slots"
        detail = (
            f"`ringcast runs list {blocked_runs}` lists them. Deploy compatible code, "
            f"or use `ringcast runs cancel {blocked_runs} --force`."
        )
        yield finding("stopped", what, detail)


def _held_back(queue: RunQueueRow, reports: list[NodeReport]) -> Iterator[Attention]:
    """Report a plain function whose jobs wait for slots, although its hosts could run more of them."""
    limit = queue["limit"]
    if limit is None or queue.get("paused") or queue["oldest_wait_seconds"] < HELD_BACK_AFTER:
        return
    blocked_holders = queue["blocked"] - queue.get("blocked_without_slot", 0)
    if queue["running"] < limit or blocked_holders >= limit:
        return  # Its jobs wait for `per_group`, or for blocked ones.
    of_nodes = [report["idle_processes"] for report in reports]
    idle = sum(processes["count"] for processes in of_nodes if queue["name"] in processes["queues"])
    if not idle:
        return
    function, _, _ = queue["name"].rpartition(".")
    what = (
        f"The limit of {limit} keeps {counted(queue['queued'], 'job')} of {clipped(function)} queued, "
        f"while its hosts have {counted(idle, 'idle process', 'idle processes')}"
    )
    detail = (
        f"The oldest has waited for {duration(queue['oldest_wait_seconds'])}, and further workers would not help. "
        "Unless the limit protects another service, use `@job(concurrency=None)`, which has a slot for each process."
    )
    yield finding("held_back", what, detail)


def _are(number: int) -> str:
    return "is" if number == 1 else "are"

"""Combines what the nodes report about job queues and schedules, and puts the queues that matter first.

A queue's owner knows its running and queued jobs. The failed and ended runs of a workflow are counted by the nodes of
their actors, and refused jobs by the nodes of their senders.
"""

from collections.abc import Iterable
from itertools import zip_longest

from .shapes import EndedJobsRow, NodeReport, RunQueueRow, ScheduleRow

CONDITIONS = ("in trouble", "working", "idle")
"""A paused queue counts as in trouble, and one in which jobs have ended recently as working."""


class QueueActivity(RunQueueRow):
    """A queue, with the jobs that have ended in it in the whole cluster."""

    ended: int
    """The sum of `ended_by_minute`."""
    ended_by_minute: list[int]
    failed_by_minute: list[int]
    """As in `EndedJobsRow`. Each is empty if it would have only zeros."""
    median_seconds: float | None
    condition: str
    """One of `CONDITIONS`."""


def run_queues_in(reports: Iterable[NodeReport]) -> list[RunQueueRow]:
    """Return the queues of handlers with ``concurrency=``, the longest first. One that has just moved counts once."""
    latest_last = sorted(reports, key=lambda report: report["at"])
    rows = one_for_each_name(queue for report in latest_last for queue in report["run_queues"])
    queues = {queue["name"]: idle_queue(queue["name"], queue["limit"]) | queue for queue in rows}
    # A queue that has no queued or running job leaves memory, so that no node reports it.
    for report in latest_last:
        for failed in report["failed_jobs"]:
            queue = queues.setdefault(failed["name"], idle_queue(failed["name"], failed["limit"]))
            queue["failed"] = queue.get("failed", 0) + failed["failed"]
        for waiting in report["waiting_jobs"]:
            queue = queues.setdefault(waiting["name"], idle_queue(waiting["name"], waiting["limit"]))
            queue["retrying"] = queue.get("retrying", 0) + waiting["retrying"]
            queue["blocked"] += waiting["blocked"]
            queue["blocked_without_slot"] = queue.get("blocked_without_slot", 0) + waiting["blocked"]
        for wait in report["device_waits"]:
            if "queue" in wait and wait["queue"] in queues:
                queue = queues[wait["queue"]]
                queue["waiting_for_device"] = 0 if queue.get("paused") else queue["queued"]
    # These come last, because the node of a sender does not know the queue's limit.
    for report in latest_last:
        for refused in report["refused_jobs"]:
            queue = queues.setdefault(refused["name"], idle_queue(refused["name"], None))
            queue["refused"] = queue.get("refused", 0) + refused["count"]
    return sorted(queues.values(), key=lambda queue: (-queue["queued"], queue["name"]))


def one_for_each_name(rows: Iterable[RunQueueRow]) -> list[RunQueueRow]:
    """Keep the last row of each queue. A ledger's also counts the jobs that its function's former queue still has."""
    queues: dict[str, RunQueueRow] = {}
    ledgers: dict[str, RunQueueRow] = {}
    for row in rows:
        row = row.copy()
        (ledgers if row.pop("is_ledger", False) else queues)[row["name"]] = row
    for name in ledgers.keys() & queues.keys():
        ledger = ledgers[name]
        ledger["running"] += queues[name]["running"]
        ledger["queued"] += queues[name]["queued"]
        ledger["oldest_wait_seconds"] = max(ledger["oldest_wait_seconds"], queues[name]["oldest_wait_seconds"])
    return list((queues | ledgers).values())


def idle_queue(name: str, limit: int | None) -> RunQueueRow:
    """Return the row of a queue in which nothing runs or waits."""
    return {
        "name": name,
        "limit": limit,
        "running": 0,
        "blocked": 0,
        "queued": 0,
        "oldest_wait_seconds": 0.0,
        "paused": False,
        "failed": 0,
        "retrying": 0,
        "blocked_without_slot": 0,
        "refused": 0,
    }


def by_urgency(queue: QueueActivity) -> tuple[int, int, int, int, int, str]:
    """Return a sort key that puts the queues with most trouble first, and then those with most work."""
    rank = CONDITIONS.index(queue["condition"])
    return rank, -_jobs_in_trouble(queue), -queue["queued"], -queue["running"], -queue["ended"], queue["name"]


def _condition(queue: RunQueueRow, *, has_ended_jobs: bool) -> str:
    if _jobs_in_trouble(queue) or queue.get("paused"):
        return "in trouble"
    return "working" if queue["running"] or queue["queued"] or has_ended_jobs else "idle"


def _jobs_in_trouble(queue: RunQueueRow) -> int:
    return queue["blocked"] + queue.get("failed", 0) + queue.get("retrying", 0) + queue.get("refused", 0)


def queue_activity_in(reports: list[NodeReport]) -> list[QueueActivity]:
    """Return the queues that are in use or in which jobs have ended recently, the most urgent first."""
    queues = {queue["name"]: queue for queue in run_queues_in(reports)}
    ended: dict[str, list[EndedJobsRow]] = {}
    for report in reports:
        for row in report["ended_jobs"]:
            ended.setdefault(row["name"], []).append(row)
            queues.setdefault(row["name"], idle_queue(row["name"], row["limit"]))
    rows = [_activity(queue, ended.get(name, [])) for name, queue in queues.items()]
    return sorted(rows, key=by_urgency)


def present_queues_in(reports: list[NodeReport]) -> list[QueueActivity]:
    """Return the queues of `run_queues_in` in its order, with their ended jobs. `ringcast status` lists these."""
    activity = {queue["name"]: queue for queue in queue_activity_in(reports)}
    return [activity[queue["name"]] for queue in run_queues_in(reports)]


def _activity(queue: RunQueueRow, of_nodes: list[EndedJobsRow]) -> QueueActivity:
    ended_by_minute = _sums(row["ended"] for row in of_nodes)
    return {
        **queue,
        "ended": sum(ended_by_minute),
        "ended_by_minute": ended_by_minute,
        "failed_by_minute": _sums(row.get("failed", []) for row in of_nodes),
        "median_seconds": _median(of_nodes),
        "condition": _condition(queue, has_ended_jobs=bool(of_nodes)),
    }


def _sums(of_nodes: Iterable[list[int]]) -> list[int]:
    """Add up counts by minute. They are aligned at the present minute, which is the last of each list."""
    latest_first = zip_longest(*(reversed(counts) for counts in of_nodes), fillvalue=0)
    return [sum(of_minute) for of_minute in latest_first][::-1]


def _median(of_nodes: list[EndedJobsRow]) -> float | None:
    """Estimate the cluster's median from those of the nodes, each weighted by the number of its jobs."""
    medians = sorted(
        (row["median_seconds"], sum(row["ended"])) for row in of_nodes if row["median_seconds"] is not None
    )
    remaining = sum(jobs for _, jobs in medians) / 2
    for seconds, jobs in medians:
        remaining -= jobs
        if remaining <= 0:
            return seconds
    return None


def schedules_in(reports: Iterable[NodeReport]) -> list[ScheduleRow]:
    """Return the schedules, the next one first. One that has just moved counts once."""
    latest_last = sorted(reports, key=lambda report: report["at"])
    schedules = {row["name"]: row for report in latest_last for row in report["schedules"]}
    return sorted(schedules.values(), key=lambda row: (row["next_at"], row["name"]))

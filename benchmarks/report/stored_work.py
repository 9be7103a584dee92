"""The tables of job queues and of backlogs."""

from benchmarks.harness.comparison import duration, markdown, rate, relative_speed
from benchmarks.jobs import command as job_queues
from benchmarks.overload import backlog
from benchmarks.servers import postgresql_server

BACKLOGS = {
    "messages from `send`": ("send", 100_000),
    "messages from `context.send`": ("context.send", 100_000),
    "due reminders": ("reminders", 100_000),
    "interrupted workflows": ("resume", 10_000),
}
BACKLOG_SECONDS = 10

JOB_ORDER = ("queue", "pgqueuer", "pgqueuer-shared", "async", "celery", "plain", "procrastinate", "workflow", "dbos")
"""A machine's speed drifts, so in each run of the table, a case of ringcast is measured next to its closest peers."""


def jobs(is_quick: bool) -> str:
    titles = job_queues.BURSTS
    peers = job_queues.PEERS
    results = {case: job_queues.measure(case, is_quick) for case in JOB_ORDER}
    our_cases = [case for case in titles if case not in peers]
    lines: list[list[str]] = []
    for what, figure, show in (("insert", "insert", duration), ("end-to-end", "burst", rate)):
        peer_times = [results[peer][figure] for peer in peers]
        for case in our_cases:
            ours = results[case][figure]
            cells = [f"{show(theirs)} ({relative_speed(ours, theirs)})" for theirs in peer_times]
            lines.append([f"{titles[case]}, {what}", show(ours), *cells])
    return markdown(["Workload", "ringcast", *(titles[peer] for peer in peers)], lines)


def backlogs(is_quick: bool) -> str:
    lines: list[list[str]] = []
    with postgresql_server() as server:
        for title, (source, size) in {"None": ("idle", 0), **BACKLOGS}.items():
            count = min(size, 300) if is_quick else size
            result = backlog.measure(server.address, source, count, 1 if is_quick else BACKLOG_SECONDS)
            cells = [f"{result.per_second:,.0f} /s", f"{result.peak_mb:,.0f} MB"]
            lines.append([f"{count:,} {title}" if count else title, *cells, str(result.failed)])
    return markdown(["Backlog", "Workflows completed", "Peak memory", "Failed live calls"], lines)

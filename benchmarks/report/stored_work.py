"""The tables of job queues and of backlogs."""

from benchmarks.harness.comparison import Comparison, comparison_table, markdown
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


def jobs(is_quick: bool) -> str:
    results: dict[str, job_queues.Figures] = {}
    for name in ("short", "dbos", "procrastinate", "groups"):
        case = job_queues.CASES[name]
        results[name] = job_queues.measure(case.shortened() if is_quick else case)

    def compare(title: str, figure: str, ours: str, alternative: str, theirs: str) -> Comparison:
        return Comparison(title, 1e6 / results[ours][figure], alternative, 1e6 / results[theirs][figure])

    comparisons = [
        compare(title, figure, "short", peer, peer.lower())
        for title, figure in (("Running jobs", "drained"), ("Enqueuing jobs", "enqueued"))
        for peer in job_queues.PEERS
    ]
    long_queue = compare("Running jobs, 20,000 queued in 10,000 groups", "drained", "groups", "1,000 queued", "short")
    return comparison_table([*comparisons, long_queue])


def backlogs(is_quick: bool) -> str:
    lines: list[list[str]] = []
    with postgresql_server() as server:
        for title, (source, size) in {"None": ("idle", 0), **BACKLOGS}.items():
            count = min(size, 300) if is_quick else size
            result = backlog.measure(server.address, source, count, 1 if is_quick else BACKLOG_SECONDS)
            cells = [f"{result.per_second:,.0f} /s", f"{result.peak_mb:,.0f} MB", f"{result.p99 * 1e3:,.0f} ms"]
            lines.append([f"{count:,} {title}" if count else title, *cells, str(result.failed)])
    return markdown(["Backlog", "Workflows completed", "Peak memory", "Live calls, p99", "Failed live calls"], lines)

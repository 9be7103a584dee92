"""Groups the failed runs and the retrying jobs by their handler and their exception's class."""

import itertools
import shlex
from collections import Counter
from collections.abc import Iterable

from ..durable.workflows.history.selector import AT_START
from ..durable.workflows.lifecycle.failed_runs import FailureCause, RunFailure
from .shapes import FailedJobsRow, FailureRow, NodeReport
from .wording import clipped


class FailureGroup(FailureRow):
    """The failures of one kind in the whole cluster, with the shell `command` that retries exactly those."""

    command: str


def failures_of_node(failures: Iterable[RunFailure]) -> tuple[list[FailureRow], list[FailedJobsRow]]:
    """Return a node's failures by cause and by queue. Its code bounds the number of both, so neither list is cut."""
    by_cause: dict[FailureCause, list[RunFailure]] = {}
    for failure in failures:
        by_cause.setdefault(failure.cause, []).append(failure)
    rows: list[FailureRow] = []
    by_queue = Counter[tuple[str, int]]()
    for cause, alike in by_cause.items():
        latest = max(alike, key=lambda failure: failure.at)
        rows.append(
            {
                "actor_class": cause.actor_class,
                "method": cause.method,
                "exception": cause.exception,
                "count": len(alike),
                "first_at": min(failure.at for failure in alike),
                "last_at": latest.at,
                "error": clipped(latest.error),
                "unique_id": latest.run_id,
            }
        )
        if cause.queue is not None:
            by_queue[cause.queue] += len(alike)
    return rows, [{"name": name, "limit": limit, "failed": count} for (name, limit), count in by_queue.items()]


def failures_in(reports: Iterable[NodeReport]) -> list[FailureGroup]:
    """Merge the failures of all nodes, and put the most frequent first."""
    rows = [row for report in reports for row in report["failures"]]
    return _merged_groups(rows, ["--dead-lettered"])


def retrying_in(reports: Iterable[NodeReport]) -> list[FailureGroup]:
    """Merge the retrying jobs of all nodes in the same way. A group's command makes their next attempts at once."""
    rows = [row for report in reports for row in report["retrying"]]
    return _merged_groups(rows, ["--status", "waiting"])


def _merged_groups(rows: list[FailureRow], status_options: list[str]) -> list[FailureGroup]:
    groups: dict[tuple[str, str, str], FailureGroup] = {}
    for row in sorted(rows, key=lambda row: -row["last_at"]):
        key = (row["actor_class"], row["method"], row["exception"])
        if key in groups:
            groups[key]["count"] += row["count"]
            groups[key]["first_at"] = min(groups[key]["first_at"], row["first_at"])
        else:
            command = retry_command(row["exception"], status_options, (row["actor_class"], row["method"]))
            groups[key] = {**row, "command": command}
    return sorted(groups.values(), key=lambda group: -group["count"])


def retry_command(exception: str, options: list[str], handler: tuple[str, str] | None = None) -> str:
    """Return the POSIX shell command that retries the runs with a class of exception, of one handler or of all."""
    values: dict[str, str] = {}
    if handler is not None:
        values["--class"], values["--handler"] = handler
    values["--error"] = f"{AT_START}{exception}:"
    words = ["ringcast", "runs", "retry"]
    for option, value in values.items():
        # A terminal acts on a pasted control character even between quotes, so a value ends before the first.
        words += [option, "".join(itertools.takewhile(str.isprintable, value))]
    return shlex.join([*words, *options])

"""The tables of `ringcast status` about jobs. Each shows its most important rows, and counts the rest."""

import time
from collections import Counter
from collections.abc import Sequence

from ..durable.workflows.run_queue.ended_jobs import MINUTES
from ..reports.failures import FailureGroup
from ..reports.run_queues import QueueActivity, by_urgency
from ..reports.runs import date_text
from ..reports.shapes import ScheduleRow
from ..reports.wording import duration
from .inquiry import Answer
from .tables import print_line, print_sentence, show

QUEUES_SHOWN = 20
"""Up to so many queues are all shown. Of more, only so many with work or trouble are."""
FAILURES_SHOWN = 10
SCHEDULES_SHOWN = 10


def show_jobs(status: Answer) -> None:
    """Print the tables that have rows."""
    _show_queues(status["run_queues"])
    _show_errors("failed", status["failures"])
    _show_errors("retrying", status["retrying"])
    _show_schedules(status["schedules"])


def _show_queues(queues: list[QueueActivity]) -> None:
    if not queues:
        return
    queues = sorted(queues, key=by_urgency)
    is_cut = len(queues) > QUEUES_SHOWN
    shown = [queue for queue in queues[:QUEUES_SHOWN] if not is_cut or queue["condition"] != "idle"]
    print_line("")
    if shown:
        _show_queue_table(shown, with_ended=is_cut)
    if is_cut:
        counts = Counter(queue["condition"] for queue in queues[len(shown) :])
        rest = ", ".join(f"{count:,} {condition}" for condition, count in counts.items())
        print_line(f"{'other ' if shown else ''}job queues: {rest}; --json lists all")
    for queue in shown:
        if holders := queue["blocked"] - queue.get("blocked_without_slot", 0):
            what = f"{queue['name']}: blocked runs hold {holders} of its slots, and the log says why."
            print_sentence(f"{what} Deploy compatible code, or use `ringcast runs cancel ID --force`.", "yellow")


def _show_queue_table(queues: list[QueueActivity], *, with_ended: bool) -> None:
    """Print the queues. `with_ended` adds the jobs of the last minutes, which may be why a queue was chosen."""
    optional = {
        "waiting_for_device": "waiting for a device",
        "retrying": "retrying",
        "blocked": "blocked",
        "refused": "refused",
    }
    if with_ended:
        optional["ended"] = f"ended in {MINUTES} min"
    # A column that would have only zeros is left out.
    headings = {field: heading for field, heading in optional.items() if any(queue.get(field) for queue in queues)}
    rows = [
        (
            queue["name"],
            queue["limit"],
            queue["running"],
            queue["queued"],
            duration(queue["oldest_wait_seconds"]) if queue["queued"] else None,
            queue.get("failed"),
            *(queue.get(field) for field in headings),
            "paused" if queue.get("paused") else None,
        )
        for queue in queues
    ]
    show(("job queue", "limit", "running", "queued", "oldest wait", "failed", *headings.values(), ""), rows)


def _show_errors(heading: str, groups: list[FailureGroup]) -> None:
    rows = [(f"{group['actor_class']}.{group['method']}", group["count"], group["error"]) for group in groups]
    _show_first(("handler", heading, "latest error"), rows, FAILURES_SHOWN)


def _show_schedules(schedules: list[ScheduleRow]) -> None:
    now = time.time()
    rows = [
        (one["name"], one["schedule"], date_text(one["next_at"]), _until(one["next_at"] - now)) for one in schedules
    ]
    _show_first(("scheduled job", "schedule", "next time", ""), rows, SCHEDULES_SHOWN)


def _until(seconds: float) -> str:
    if abs(seconds) < 2:  # A report may be a second old.
        return "now"
    return f"in {duration(seconds)}" if seconds > 0 else f"{duration(-seconds)} late"


def _show_first(columns: Sequence[str], rows: Sequence[Sequence[object]], limit: int) -> None:
    if rows:
        print_line("")
        show(columns, rows[:limit])
    if len(rows) > limit:
        print_line(f"and {len(rows) - limit} more; --json lists all")

"""Describes the runs of resumable handlers for operators: in the dashboard, `ringcast why` and `ringcast state`."""

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any

from .shapes import RunRow, StepRow
from .wording import clipped, counted, shell_word

LISTED = 5
"""The oldest runs of an actor that its description has."""

_LAST_DATE = 253_402_300_799.0
"""The end of the year 9999."""


def run_row(described: dict[str, Any]) -> RunRow:
    """Return what `durable.workflows.handles.description.describe` says of a run, with bounded texts and dates."""
    return {
        "id": described["id"],
        "method": clipped(described["method"]),
        "began": _bounded(described["began"]),
        "is_cancelled": described["is_cancelled"],
        "error": described["error"] and clipped(described["error"]),
        "step_count": described["step_count"],
        "steps": [
            {
                "name": clipped(step["name"]),
                "kind": step["kind"],
                "status": step["status"],
                "tries": step["tries"],
                "due": step["due"] and _bounded(step["due"]),
                "error": step["error"] and clipped(step["error"]),
            }
            for step in described["steps"]
        ],
    }


def run_text(run: RunRow) -> str:
    """Return a run's id, handler and condition."""
    part = f", the last {len(run['steps'])} shown" if len(run["steps"]) < run["step_count"] else ""
    text = f"{run['id']}  {run['method']}, since {date_text(run['began'])}, {counted(run['step_count'], 'step')}{part}"
    text += ", cancelled" if run["is_cancelled"] else ""
    if "blocked_reason" in run:
        return f"{text}, blocked: {run['blocked_reason']}"
    return text if run["error"] is None else f"{text}, put aside: {run['error']}"


def step_text(step: StepRow) -> str:
    """Return a step's name, and its outcome or what it waits for."""
    until = "" if step["due"] is None else f" until {date_text(step['due'])}"
    tries = counted(step["tries"], "try", "tries")
    match step["status"], step["kind"]:
        case "waiting", "sleep":
            how = f"sleeps{until}"
        case "waiting", "until":
            how = f"waits for its condition{until}"
        case "waiting", "approval":
            how = f"waits for an approval{until}"
        case "waiting", "child":
            how = "waits for its child"
        case "waiting", _ if step["error"] is None:
            how = "has begun" if step["due"] is None else f"waits for an actor or the store{until}"
        case "waiting", _:
            how = f"has failed {tries}, and waits for the next{until}"
        case "begun", _:
            how = "has begun, and runs only once"
        case "running", _:
            how = f"is running, in try {step['tries']}"
        case status, _:
            how = f"{status} after {tries}" if step["tries"] else status
    return f"{step['name']!r}: {how}" + ("" if step["error"] is None else f": {step['error']}")


def next_commands(run: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield what an operator can do about a run that `RunSearch.shown` describes, each with its shell command."""
    id = shell_word(run["unique_id"])
    yield "To read its output", f"ringcast logs --run {id}"
    for approval in run.get("approvals", ()):
        name: str = approval["name"]
        # With the name, a command that is pasted late cannot answer the run's next approval. But a terminal acts on a
        # control character even between quotes.
        words = f"{id} {'-- ' * name.startswith('-')}{shell_word(name)}" if name.isprintable() else id
        yield f"To approve {name!r}", f"ringcast runs approve {words}"
        yield f"To deny {name!r}", f"ringcast runs deny {words}"
    if run["status"] != "failed":
        return
    if run["ended"] is not None and run.get("ancestors"):
        why = "Its parent starts a new one to try again, so a retry of this one could do the work twice"
        yield f"{why}. To see the parent", f"ringcast runs show {shell_word(run['ancestors'][0])}"
    else:
        yield "To retry it", f"ringcast runs retry {id}"


def _bounded(date: float) -> float:
    return min(max(float(date), 0.0), _LAST_DATE)


def date_text(date: float) -> str:
    """Return a Unix time in UTC."""
    moment = datetime(1970, 1, 1) + timedelta(seconds=int(_bounded(date)))  # Windows converts no year after 3001
    return f"{moment:%Y-%m-%d %H:%M:%S} UTC"

"""Prints the runs of resumable handlers for `ringcast state`."""

from __future__ import annotations

from ..reports.runs import run_row, run_text, step_text
from ..reports.wording import counted
from .inquiry import Answer
from .tables import print_line


def print_runs(found: Answer) -> None:
    """Print the runs in what is stored of an actor, each with its steps."""
    if (runs := found.get("runs")) is None:
        return
    part = f", the oldest {len(runs['first'])}" if len(runs["first"]) < runs["count"] else ""
    print_line(f"{counted(runs['count'], 'run')}{part}")
    for run in map(run_row, runs["first"]):
        print_line(f"  {run_text(run)}")
        for step in run["steps"]:
            print_line(f"    {step_text(step)}")

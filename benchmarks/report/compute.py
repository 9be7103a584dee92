"""The table that compares with Ray, whose programs are in benchmarks/compute."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping

from benchmarks.calls.peers import RAY, ROOT
from benchmarks.compute.workloads import QUICK_VARIABLE
from benchmarks.harness.comparison import duration, markdown, rate, relative_speed

ROWS: list[tuple[str, str, Callable[[float], str]]] = [
    ("Call, one at a time", "call", duration),
    ("Concurrent calls", "calls", rate),
    ("Call to an actor with `isolated=True`, one at a time", "keyword call", duration),
    ("Concurrent calls to an actor with `isolated=True`", "keyword calls", rate),
    ("Start and first call of an actor with `isolated=True`", "keyword start", duration),
    ("Call through `isolate`, one at a time", "isolate call", duration),
    ("Concurrent calls through `isolate`", "isolate calls", rate),
    ("Start and first call through `isolate`", "isolate start", duration),
    ("Small task, one at a time", "task", duration),
    ("Concurrent small tasks", "tasks", rate),
    ("1 MB of text each way", "text", duration),
    ("40 MB array as an argument", "array", duration),
    ("40 MB in ten arrays", "arrays", duration),
    ("`put` of 100 MB, which four tasks read", "put", duration),
    ("A parameter server's step with 40 MB", "parameter server", duration),
    ("Rollouts: 10 MB to four processes", "rollouts", duration),
    ("A frame of 6 MB through three actors", "frames", duration),
    ("A shuffle of 32 MB", "shuffle", duration),
    ("A table of 100 MB in four processes", "table", duration),
]
"""The title, the name of ringcast's workload, and how to show its time."""


def microseconds_of(system: str, is_quick: bool) -> dict[str, float]:
    """Run a system's program, and return the time of each workload."""
    python = RAY.python if system == "ray" else sys.executable
    environment = os.environ | {"PYTHONPATH": str(ROOT), "OMP_NUM_THREADS": "1"}
    if is_quick:
        environment[QUICK_VARIABLE] = "1"
    output = subprocess.check_output([python, "-m", f"benchmarks.compute.with_{system}"], env=environment, text=True)
    times: dict[str, float] = {}
    for line in output.splitlines():
        if line.startswith("{"):
            times |= json.loads(line)
    return times


def table_of(ours: Mapping[str, float], theirs: Mapping[str, float]) -> str:
    lines: list[list[str]] = []
    for title, workload, show in ROWS:
        our_time = ours[workload]
        their_time = theirs[workload.removeprefix("keyword ").removeprefix("isolate ")]  # Ray has one kind of actor.
        lines.append([title, show(our_time), f"{show(their_time)} ({relative_speed(our_time, their_time)})"])
    return markdown(["Workload", "ringcast", "Ray"], lines)


def table(is_quick: bool) -> str:
    return table_of(microseconds_of("ringcast", is_quick), microseconds_of("ray", is_quick))

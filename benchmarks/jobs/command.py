"""Time a job queue on PostgreSQL, compared with DBOS and Procrastinate: ``python -m benchmarks jobs``.

Each job inserts one row through the same asyncpg pool, and 16 run at a time in one process. Each case has a server of
its own. Its backlog is enqueued first, and then up to 3,000 jobs are timed. CPU time includes the database's, and a
busy machine disturbs it less. Missing peers are installed first, and run only in a network namespace that has nothing
but the loopback. The exit code is 1 if a case fails, and does not depend on the goals.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from typing import NamedTuple

from benchmarks.calls.peers import DURABLE_PEERS, ROOT, Peer
from benchmarks.harness import page
from benchmarks.harness.comparison import markdown
from benchmarks.harness.machine import machine
from benchmarks.servers import postgresql_server
from tests import namespaces

CASE_SECONDS = 1200
"""A case that takes longer has failed."""

_DBOS = DURABLE_PEERS["dbos"].version
_FOR_THE_LOAD = ("asyncpg", "psutil", "psycopg[binary,pool]")
PEERS = {
    "DBOS": Peer("dbos-queue", _DBOS, 11, (f"dbos=={_DBOS}", *_FOR_THE_LOAD)),
    "Procrastinate": Peer("procrastinate", "3.10.0", 11, ("procrastinate==3.10.0", *_FOR_THE_LOAD)),
}

Figures = dict[str, float]


class JobCase(NamedTuple):
    system: str
    jobs: int
    groups: int = 1

    def __str__(self) -> str:
        return f"{self.system}, {self.jobs:,} queued" + (f" in {self.groups:,} groups" if self.groups > 1 else "")

    def shortened(self) -> JobCase:
        return JobCase(self.system, max(self.jobs // 50, 300), max(self.groups // 50, 1))


CASES = {
    "dbos": JobCase("DBOS", 1000),
    "procrastinate": JobCase("Procrastinate", 1000),
    "short": JobCase("ringcast", 1000),
    "medium": JobCase("ringcast", 10_000),
    "groups": JobCase("ringcast", 20_000, 10_000),
    "long": JobCase("ringcast", 100_000),
}
PACE_GOALS = [("short", "dbos", 2), ("short", "procrastinate", 1), ("long", "short", 0.8), ("groups", "short", 0.8)]


def measure(case: JobCase) -> Figures:
    python = str(PEERS[case.system].python) if case.system in PEERS else sys.executable
    with postgresql_server() as server:
        assert server.process is not None
        arguments = map(str, (server.address, server.process.pid, case.jobs, case.groups))
        command = [python, "-m", f"benchmarks.jobs.with_{case.system.lower()}", *arguments]
        output = subprocess.check_output(command, cwd=ROOT, timeout=CASE_SECONDS)
    figures: Figures = json.loads(output.splitlines()[-1])
    return figures


def _comparisons(cases: dict[str, JobCase], results: dict[str, Figures]) -> Iterator[list[str]]:
    for one, other, goal in PACE_GOALS:
        if one in results and other in results:
            elapsed, cpu = (results[one][figure] / results[other][figure] for figure in ("drained", "drained_cpu"))
            yield [f"Pace: {cases[one]} / {cases[other]}", f"{elapsed:.2f}; by CPU time {cpu:.2f}", f"at least {goal}"]
    if "long" in results and "medium" in results:
        growth = results["long"]["peak_bytes"] / results["medium"]["peak_bytes"]
        yield [f"Memory: {cases['long']} / {cases['medium']}", f"{growth:.2f}", "at most 1.3"]
    if "long" in results:
        what = f"The free slot that a new tenant gets, behind {cases['long'].jobs:,} jobs"
        yield [what, f"{results['long']['newcomer_slot']:.0f}", "at most 2"]


def _tables(cases: dict[str, JobCase], results: dict[str, Figures]) -> str:
    heads = ["Case", "Jobs run per second", "Per CPU second", "Jobs enqueued per CPU second", "Peak memory"]
    rows: list[list[str]] = []
    for name, figures in results.items():
        paces = (f"{figures[figure]:,.0f}" for figure in ("drained", "drained_cpu", "enqueued_cpu"))
        rows.append([str(cases[name]), *paces, f"{figures['peak_bytes'] / 2**20:.0f} MiB"])
    comparisons = markdown(["Comparison", "Result", "Goal"], list(_comparisons(cases, results)))
    return f"{markdown(heads, rows)}\n\n{comparisons}"


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks jobs", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"of {', '.join(CASES)}; default all")
    parser.add_argument("--quick", action="store_true", help="use queues of at most 2,000 jobs")
    options = parser.parse_args(arguments)
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"no such case: {', '.join(sorted(unknown))}; there are {', '.join(CASES)}")
    cases = {name: CASES[name].shortened() if options.quick else CASES[name] for name in options.cases or CASES}

    for case in cases.values():
        if case.system in PEERS and not PEERS[case.system].python.exists() and not namespaces.is_apart():
            PEERS[case.system].install()
    if (code := namespaces.run_apart([sys.executable, "-m", "benchmarks", "jobs", *arguments])) is not None:
        return code

    results: dict[str, Figures] = {}
    notes: list[str] = []
    has_failed = False
    for name, case in cases.items():
        if peer := PEERS.get(case.system):
            if not (peer.python.exists() and namespaces.is_apart()):
                notes.append(f"{case.system} was left out: it is not installed, or no network namespace can be made.")
                continue
            notes.append(f"{case.system} has version {peer.version}.")
        try:
            results[name] = measure(case)
            print(f"{case}: {results[name]}", file=sys.stderr)
        except subprocess.SubprocessError as error:
            notes.append(f"The case {name} failed with {type(error).__name__}.")
            has_failed = True
    text = f"{_tables(cases, results)}\n\n{page.paragraph(' '.join(notes))}"
    print(text, f"{machine()}.", sep="\n")
    return int(has_failed)

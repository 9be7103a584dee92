"""Time job queues, compared with PgQueuer, Celery, Procrastinate and DBOS: ``python -m benchmarks jobs``.

Each job inserts one row, and 16 run at a time. Each case has servers of its own. Most cases time single inserts, and
then bursts from the first insert to the last job. The cases short, medium, groups and long instead enqueue a whole
backlog first, and time up to 3,000 of its jobs. CPU time includes the servers', and a busy machine disturbs it less.

Missing peers are installed first, and run only in a network namespace that has nothing but the loopback. The exit code
is 1 if a case fails, and does not depend on the goals.
"""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

from benchmarks.calls.peers import DURABLE_PEERS, ROOT, Peer
from benchmarks.harness import page
from benchmarks.harness.comparison import duration, markdown, rate
from benchmarks.harness.machine import machine
from benchmarks.servers import postgresql_server, redis_server
from tests import namespaces

CASE_SECONDS = 1200
"""A case that takes longer has failed."""

_DBOS = DURABLE_PEERS["dbos"].version
_FOR_THE_LOAD = ("asyncpg", "psutil", "psycopg[binary,pool]")
_PGQUEUER = Peer("pgqueuer", "2.5.0", ("pgqueuer==2.5.0", "asyncpg", "psutil"))
PEERS = {
    "pgqueuer": _PGQUEUER,
    "pgqueuer-shared": _PGQUEUER,
    "celery": Peer("celery", "5.7.0", ("celery[redis]==5.7.0", "hiredis", *_FOR_THE_LOAD)),
    "procrastinate": Peer("procrastinate", "3.12.0", ("procrastinate==3.12.0", *_FOR_THE_LOAD)),
    "dbos": Peer("dbos-queue", _DBOS, (f"dbos=={_DBOS}", *_FOR_THE_LOAD)),
}

Figures = dict[str, float]


class LongQueue(NamedTuple):
    jobs: int
    groups: int = 1

    def shortened(self) -> LongQueue:
        return LongQueue(max(self.jobs // 50, 300), max(self.groups // 50, 1))


BURSTS = {
    "queue": "`Queue`",
    "async": "Async `@job`",
    "plain": "Plain `@job`",
    "workflow": "Workflow",
    "pgqueuer": "PgQueuer",
    "pgqueuer-shared": "PgQueuer (same guarantees)",
    "celery": "Celery",
    "procrastinate": "Procrastinate",
    "dbos": "DBOS",
}
LONG_QUEUES = {
    "short": LongQueue(1000),
    "medium": LongQueue(10_000),
    "groups": LongQueue(20_000, 10_000),
    "long": LongQueue(100_000),
}
CASES = [*BURSTS, *LONG_QUEUES]
BURST_GOALS = [
    ("async", "celery", 2.5),
    ("plain", "celery", 2),
    ("async", "pgqueuer-shared", 2),
    ("queue", "pgqueuer", 0.8),
    ("queue", "celery", 3),
    ("workflow", "dbos", 2),
]
PACE_GOALS = [("long", "short", 0.8), ("groups", "short", 0.8)]


def measure(case: str, is_quick: bool) -> Figures:
    with ExitStack() as stack:
        server = stack.enter_context(postgresql_server())
        assert server.process is not None
        environment = {"RINGCAST_LOG": "error", **os.environ, "BENCHMARK_DATABASE": server.address}
        if case == "celery":
            environment["BENCHMARK_BROKER"] = stack.enter_context(redis_server(settings={"appendonly": "no"})).address

        if case in LONG_QUEUES:
            queue = LONG_QUEUES[case].shortened() if is_quick else LONG_QUEUES[case]
            module = "long_queue"
            arguments = [str(server.process.pid), str(queue.jobs), str(queue.groups)]
        else:
            module = f"with_{case.removesuffix('-shared')}" if case in PEERS else "with_ringcast"
            arguments = ["50" if is_quick else "1000", case]
        python = str(PEERS[case].python) if case in PEERS else sys.executable
        command = [python, "-m", f"benchmarks.jobs.{module}", server.address, *arguments]
        output = subprocess.check_output(command, cwd=ROOT, env=environment, timeout=CASE_SECONDS)
    figures: Figures = json.loads(output.splitlines()[-1])
    print(f"  {case}: {figures}", file=sys.stderr)
    return figures


def _comparisons(results: dict[str, Figures]) -> Iterator[list[str]]:
    for one, other, goal in [*BURST_GOALS, *PACE_GOALS]:
        if one not in results or other not in results:
            continue
        if one in BURSTS:  # These figures are times, and the others are rates.
            elapsed, cpu = (results[other][figure] / results[one][figure] for figure in ("burst", "burst_cpu"))
        else:
            elapsed, cpu = (results[one][figure] / results[other][figure] for figure in ("drained", "drained_cpu"))
        yield [f"Speed: {one} / {other}", f"{elapsed:.2f}; by CPU time {cpu:.2f}", f"at least {goal}"]
    if "long" in results and "medium" in results:
        growth = results["long"]["peak_bytes"] / results["medium"]["peak_bytes"]
        yield ["Memory: long / medium", f"{growth:.2f}", "at most 1.3"]
    if "long" in results:
        what = "The free slot that a new tenant gets, once the long backlog has been delivered"
        yield [what, f"{results['long']['newcomer_slot']:.0f}", "at most 2"]


def _tables(results: dict[str, Figures]) -> str:
    bursts: list[list[str]] = []
    long_queues: list[list[str]] = []
    for case, figures in results.items():
        if case in BURSTS:
            cells = [duration(figures["insert"]), rate(figures["burst"]), duration(figures["burst_cpu"])]
            bursts.append([BURSTS[case], *cells])
        else:
            cells = [f"{figures[figure]:,.0f}" for figure in ("drained", "drained_cpu", "enqueued_cpu")]
            long_queues.append([case, *cells, f"{figures['peak_bytes'] / 2**20:.0f} MiB"])
    tables = [
        (["System", "Insert", "Insert to end", "CPU time per job"], bursts),
        (["Backlog", "Jobs run per second", "Per CPU second", "Delivered per CPU second", "Peak memory"], long_queues),
        (["Comparison", "Result", "Goal"], list(_comparisons(results))),
    ]
    return "\n\n".join(markdown(heads, rows) for heads, rows in tables if rows)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks jobs", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"of {', '.join(CASES)}; default all")
    parser.add_argument("--quick", action="store_true", help="use bursts of 50 jobs, and queues of at most 2,000")
    options = parser.parse_args(arguments)
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"no such case: {', '.join(sorted(unknown))}; there are {', '.join(CASES)}")
    cases: list[str] = options.cases or CASES

    for case in cases:
        if case in PEERS and not PEERS[case].python.exists() and not namespaces.is_apart():
            PEERS[case].install()
    if (code := namespaces.run_apart([sys.executable, "-m", "benchmarks", "jobs", *arguments])) is not None:
        return code

    results: dict[str, Figures] = {}
    notes: list[str] = []
    has_failed = False
    for case in cases:
        if peer := PEERS.get(case):
            if not (peer.python.exists() and namespaces.is_apart()):
                notes.append(f"{case} was left out: it is not installed, or no network namespace can be made.")
                continue
            notes.append(f"{case} has version {peer.version}.")
        try:
            results[case] = measure(case, options.quick)
        except subprocess.SubprocessError as error:
            notes.append(f"The case {case} failed with {type(error).__name__}.")
            has_failed = True
    text = f"{_tables(results)}\n\n{page.paragraph(' '.join(notes))}"
    print(text, f"{machine()}.", sep="\n")
    return int(has_failed)

"""The table of a worker's costs on a small plan, whose programs are in benchmarks/footprint."""

import os
import subprocess
import tomllib
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.calls.peers import ROOT
from benchmarks.footprint import connections, environment, workers
from benchmarks.footprint.django_project import CELERY, DJANGO_TASKS_DB, PROCRASTINATE, RINGCAST
from benchmarks.footprint.workers import WorkerCase, WorkerCosts
from benchmarks.harness import page
from benchmarks.harness.comparison import markdown
from tests.released.check import RELEASES, extract

BUSY_LOAD = 1.5
"""A higher load average before the run means that the machine has other work."""

WORKER_ROWS: dict[str, Callable[[WorkerCosts], str]] = {
    "Idle: memory": lambda costs: f"{costs.idle_megabytes:.0f} MB",
    "Idle: CPU time in a minute": lambda costs: f"{costs.idle_cpu_seconds * 1000:,.0f} ms",
    "Idle: statements or Redis commands in a minute": lambda costs: f"{costs.idle_requests:,.0f}",
    "Idle: open connections": lambda costs: str(costs.idle_connections),
    "CPU time of a job after two idle minutes": lambda costs: f"{costs.next_job_cpu_seconds * 1000:,.0f} ms",
    "Memory after four jobs at once": lambda costs: f"{costs.full_megabytes:.0f} MB",
}


def _compile(*folders: Path) -> None:
    """Write the bytecode, as an image has it. A process that compiles a module keeps some of that memory."""
    subprocess.run([environment.DJANGO.python, "-m", "compileall", "-qq", *folders], check=False)


def table(is_quick: bool) -> str:
    load = os.getloadavg()[0]
    python = environment.DJANGO.python
    with TemporaryDirectory() as folder:
        release = extract(RELEASES[-1], Path(folder))
        version = tomllib.loads((release / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"]
        packages = [entry for source in (ROOT, release) for entry in (source / "ringcast").iterdir()]
        _compile(environment.DJANGO.folder / "lib", *packages)
        cases = {
            "ringcast": WorkerCase(RINGCAST, ROOT),
            "With `preload_jobs`": WorkerCase(RINGCAST, ROOT, ("preload_jobs=true",)),
            f"Release {version}": WorkerCase(RINGCAST, release),
            f"Celery {environment.CELERY_VERSION}": WorkerCase(CELERY, ROOT),
            f"django-tasks-db {environment.TASKS_DB_VERSION}": WorkerCase(DJANGO_TASKS_DB, ROOT),
            f"Procrastinate {environment.PROCRASTINATE_VERSION}": WorkerCase(PROCRASTINATE, ROOT),
        }
        measured = workers.measure(python, list(cases.values()), is_quick=is_quick)
        lines = [[title, *map(show, measured)] for title, show in WORKER_ROWS.items()]
        print(markdown(["Cost", *cases], lines), flush=True)
        current, released = connections.measure(python, [ROOT, release], is_quick=is_quick)

    refusals = [f"{costs.refused_logins} of {costs.logins}" for costs in (current, released)]
    rates = [f"{costs.calls / costs.seconds:,.0f} /s" for costs in (current, released)]
    ratio = f"({current.calls / released.calls:.2f}×)"
    lines.append(["Logins refused beside 8 busy nodes, with 20 connections", refusals[0], "", refusals[1], "", "", ""])
    lines.append(["Calls of those nodes", rates[0], "", f"{rates[1]} {ratio}", "", "", ""])
    heads = ["Cost", *cases]
    print(markdown(heads, lines[-2:]), flush=True)

    # The last release is only printed, to show a regression. The manual describes the current one.
    left_out = heads.index(f"Release {version}")
    heads, *lines = ([*row[:left_out], *row[left_out + 1 :]] for row in (heads, *lines))
    text = markdown(heads, lines)
    if load > BUSY_LOAD:
        warning = f"**The machine was busy with other work** (load average {load:.1f}), so the times are only a guide."
        text += f"\n\n{page.paragraph(warning)}"
    return text

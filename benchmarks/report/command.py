"""Measure the tables of the manual, and write them with the chart and the README's figures.

Use an idle machine and an optimized build of Python; the peers are installed for the same build. Each
table runs in a network namespace that has only a loopback interface, and is written as soon as it is complete. A table
that fails stays unchanged, the others are still measured, and the exit code is 1.
"""

import argparse
import inspect
import os
import pkgutil
import shutil
import subprocess
import sys
import sysconfig
import time
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.calls.peers import DURABLE_PEERS, PAGE_PEERS, PEERS, QUIX, RAY, ROOT, Peer
from benchmarks.footprint.environment import DJANGO
from benchmarks.harness import page
from benchmarks.harness.machine import interpreter, machine_without_interpreter
from benchmarks.jobs.command import PEERS as JOB_PEERS
from benchmarks.servers import postgresql_server
from ringcast import __version__, run
from tests import namespaces

from . import headlines
from .headlines import CHART, PAGE, README
from .repetitions import merged

OVERLOAD_PLOT = Path("docs/pictures/goodput.svg")
FURTHER_RESULTS = Path("benchmarks/RESULTS.md")
"""Has the tables that the manual leaves out."""
TABLE_SECONDS = 720
"""A run of a table that takes longer has failed."""


class Table(NamedTuple):
    """A table of the page.

    Attributes:
        function: Takes `is_quick`, and returns the text. It is imported only in the table's own process, because a
            node hosts all imported actor classes.
        software: What else affects the results, and has its version printed.
        runs: How often it is measured, each time in new processes. It must be odd.
        seconds: The time limit of one run.
    """

    function: str
    peers: tuple[Peer, ...] = ()
    software: tuple[str, ...] = ("PostgreSQL", "asyncpg")
    runs: int = 1
    seconds: int = TABLE_SECONDS


TABLES = {
    "actors": Table("staged:actors", (*PEERS.values(), *PAGE_PEERS.values()), ("Erlang/OTP", "pydantic"), runs=5),
    "messages": Table("staged:messages", software=("Erlang/OTP",), runs=3),
    "interfaces": Table("interfaces:table", software=("pydantic", "uvicorn")),
    "failover": Table("failover:table"),
    "cluster": Table("real_clusters:table", software=()),
    "protocol": Table("simulated_clusters:table", software=()),
    "sql": Table("staged:sql", runs=3),
    "dbos": Table("staged:dbos", (DURABLE_PEERS["dbos"],), runs=3),
    "restate": Table("staged:restate", (DURABLE_PEERS["restate"],)),
    "jobs": Table("stored_work:jobs", tuple(dict.fromkeys(JOB_PEERS.values())), runs=5),
    "fleet": Table("fleet:table", (JOB_PEERS["celery"],)),
    "footprint": Table("footprint:table", (DJANGO,), seconds=2 * TABLE_SECONDS),
    "streams": Table("streams:table", (QUIX,), ("PostgreSQL", "asyncpg", "confluent-kafka")),
    "tasks": Table("tasks:table", software=("dask",)),
    "ray": Table("compute:table", (RAY,), ("numpy",), runs=3),
    "nested": Table("nested:table", (PEERS["casty"],), ("PostgreSQL", "asyncpg", "pydantic"), runs=3),
    "web": Table("staged:web", software=("PostgreSQL", "asyncpg", "FastAPI", "uvicorn", "httptools")),
    "queries": Table("queries:table", runs=3),
    "checkpoints": Table("checkpoints:table", software=()),
    "isolation": Table("processes:isolated_objects", software=()),
    "own_node": Table("processes:calls_from_workers", software=()),
    "arrays": Table("processes:large_arrays", (PEERS["xoscar"],), ("numpy",)),
    "latency": Table("latency:table", (JOB_PEERS["pgqueuer"],), ("PostgreSQL", "asyncpg", "FastAPI", "uvicorn")),
    "backlogs": Table("stored_work:backlogs"),
    "overload": Table("overload:plot", software=()),
}


def is_optimized() -> bool:
    return "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")


def _commit() -> str:
    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()

    has_changes = git("status", "--porcelain", "--", "*.py")
    return git("rev-parse", "--short=8", "HEAD") + (" plus uncommitted changes" if has_changes else "")


def _version(software: str) -> str:
    if software == "Erlang/OTP":
        program = 'io:format("~s", [erlang:system_info(otp_release)]), halt().'
        return subprocess.check_output(["erl", "-noshell", "-eval", program], text=True)
    if software != "PostgreSQL":
        return version(software)
    with postgresql_server() as server:
        return subprocess.check_output([server.command[0], "--version"], text=True).split()[2]


def _caption(name: str, is_quick: bool) -> str:
    table = TABLES[name]
    software = [f"ringcast {__version__} at {_commit()}", interpreter()]
    software += [f"{peer.name.removesuffix('-queue')} {peer.version}" for peer in table.peers]
    software += [f"{one} {_version(one)}" for one in table.software]
    command = f"page {name}{' --quick' if is_quick else ''}"
    runs = f" Ratios are the median of {table.runs} runs, and their range." if table.runs > 1 and not is_quick else ""
    return page.paragraph(f"*`{command}`: {', '.join(software)}.{runs}*")


def _describe_machine() -> str:
    build = "the same optimized build" if is_optimized() else "the same build"
    python = f"All Python processes of a table ran {build} of the Python in its caption"
    return page.paragraph(f"{python}, with {machine_without_interpreter()}.")


def _install(peer: Peer) -> None:
    if not peer.has_this_python() and not (peer.install() and peer.has_this_python()):
        raise RuntimeError(f"{peer.name} could not be installed for {sys.executable}")


def _measure(table: Table, is_quick: bool) -> str:
    """Run the table's function in new namespaces, whose processes all end with it."""
    with TemporaryDirectory() as folder:
        result = Path(folder, "result")
        command = [sys.executable, "-m", __name__, table.function, str(result), "quick" if is_quick else "full"]
        code = namespaces.run_apart(["timeout", "--foreground", "--signal=KILL", str(table.seconds), *command])
        if code is None:
            raise RuntimeError("no network namespace can be created; this needs Linux, `unshare` and `ip`")
        if code:
            raise RuntimeError(f"its process ended with code {code}, after an error or the limit of {table.seconds} s")
        return result.read_text(encoding="utf-8")


def _page_with(name: str) -> Path:
    return FURTHER_RESULTS if page.section((ROOT / FURTHER_RESULTS).read_text(encoding="utf-8"), name) else PAGE


def _write(name: str, root: Path, is_quick: bool, machine_text: str) -> None:
    table = TABLES[name]
    for peer in table.peers:
        _install(peer)
    caption = _caption(name, is_quick)
    text = merged([_measure(table, is_quick) for _ in range(1 if is_quick else table.runs)])
    if name == "overload":
        (root / OVERLOAD_PLOT).write_text(text, encoding="utf-8")
        return
    print(text)
    page.replace_section(root / _page_with(name), name, f"{text}\n\n{caption}")
    page.replace_section(root / PAGE, "machine", machine_text)
    headlines.update(root)


def _copy_missing_pages(root: Path) -> None:
    for path in (PAGE, FURTHER_RESULTS, CHART):
        (root / path).parent.mkdir(parents=True, exist_ok=True)
    for path in (README, PAGE, FURTHER_RESULTS):
        if not (root / path).exists():
            shutil.copy(ROOT / path, root / path)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks page", description=__doc__)
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=f"any of {', '.join(TABLES)}; default all")
    parser.add_argument("--quick", action="store_true", help="only check that it works, and write to build/benchmarks")
    parser.add_argument("--output", type=Path, help="write copies of the pages into this folder")
    options = parser.parse_args(arguments)
    if unknown := set(options.tables) - set(TABLES):
        parser.error(f"no such table: {', '.join(sorted(unknown))}; there are {', '.join(TABLES)}")
    if not options.quick and not is_optimized():
        parser.error("this Python was not configured with --enable-optimizations; see benchmarks/README.md")
    root = options.output or (ROOT / "build/benchmarks" if options.quick else ROOT)
    _copy_missing_pages(root)

    machine_text = _describe_machine()  # before the tables raise the load average
    outcomes: list[str] = []
    has_failed = False
    for name in options.tables or TABLES:
        print(f"\nMeasuring {name}", flush=True)
        began = time.monotonic()
        try:
            _write(name, root, options.quick, machine_text)
            outcome = "written"
        except Exception as error:  # Whatever went wrong, the remaining tables are still worth measuring.
            outcome = f"FAILED: {error}"
            has_failed = True
        outcomes.append(f"{name:12}{time.monotonic() - began:4.0f} s  {outcome}")
        print(outcomes[-1], flush=True)
    print(f"\nResults in {root / PAGE} and {root / FURTHER_RESULTS}:", *outcomes, sep="\n")
    return int(has_failed)


def _run_function(function: str, result: str, mode: str) -> None:
    os.environ.setdefault("RINGCAST_LOG", "error")
    text = pkgutil.resolve_name(f"benchmarks.report.{function}")(mode == "quick")
    Path(result).write_text(run(text) if inspect.iscoroutine(text) else text, encoding="utf-8")


if __name__ == "__main__":
    _run_function(*sys.argv[1:])

"""Time calls that are saved before their reply, beside SQL, DBOS and Restate: ``python -m benchmarks durable``.

Each row has processes and a PostgreSQL server of its own. Its two sides take turns in short rounds; each figure is the
median of its rounds, and each ratio the median of the rounds' ratios. Missing peers are installed first. The run then
moves into namespaces that have only the loopback, because Restate's server would call its maker. The exit code is 1 if
a row fails, for example by a wrong total. A peer that is left out shows only in the output.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Mapping
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.calls.peers import DURABLE_PEERS, PEERS, Peer
from benchmarks.calls.rows import Row
from benchmarks.harness import page
from benchmarks.harness.comparison import markdown
from benchmarks.harness.machine import machine
from ringcast import __version__
from tests import namespaces

from .rows import ROWS
from .stage import DurableStage

HEADS = ["Work", "ringcast", "Beside", "Ratio"]
ROW_SECONDS = 300
"""A row that takes longer has failed."""


async def measure(rows: Mapping[str, Row], options: argparse.Namespace) -> tuple[list[list[str]], list[str], bool]:
    """Return the table's lines, a note on each thing that was not measured, and whether a row failed."""
    lines: list[list[str]] = []
    absent: dict[str, str] = {}
    failures: list[str] = []
    for title, row in rows.items():
        began = time.monotonic()
        met = ""
        with TemporaryDirectory() as folder:
            stage = DurableStage(Path(folder), 0.2 if options.quick else 1)
            try:
                async with stage, asyncio.timeout(ROW_SECONDS):
                    rounds = options.rounds or (1 if options.quick else 5)
                    costs = await stage.measure(row.works, min(rounds, row.rounds or rounds), absent)
                _, *cells, goal, verdict = row.cells(costs, is_cpu=options.cpu)
                if verdict == "not measured":
                    cells[-1] = verdict
                elif goal:
                    met = f"goal {goal}, met: {verdict}"
            except (RuntimeError, TimeoutError) as error:
                failures.append(f"{row.name} failed: {str(error) or f'it took more than {ROW_SECONDS} s'}.")
                cells = [*row.cells({})[1:3], "failed"]
        lines.append([title, *cells])
        print(
            f"{row.name}, in {time.monotonic() - began:.0f} s:", *filter(None, [*cells, met]), sep="  ", file=sys.stderr
        )
    return lines, [*(f"{name} was left out: {reason}." for name, reason in absent.items()), *failures], bool(failures)


def _peers_of(rows: Mapping[str, Row]) -> list[Peer]:
    systems = {work.system for row in rows.values() for work in row.works}
    return [peer for name, peer in (PEERS | DURABLE_PEERS).items() if name in systems]


def main(arguments: list[str]) -> int:
    names = " ".join(row.name for row in ROWS.values())
    parser = argparse.ArgumentParser(prog="python -m benchmarks durable", description=__doc__, epilog=f"Rows: {names}")
    parser.add_argument("rows", nargs="*", metavar="ROW", help="a row's name or a word of it; default all")
    parser.add_argument("--rounds", type=int, help="turns of each side (default 5)")
    parser.add_argument("--quick", action="store_true", help="one short round, with a fifth of the keys")
    parser.add_argument("--cpu", action="store_true", help="compare the CPU time of all processes, with the database's")
    parser.add_argument("--page", type=Path, help="also write the table, or the named rows, into this Markdown file")
    options = parser.parse_args(arguments)
    if unknown := [word for word in options.rows if not any(row.is_chosen_by(word) for row in ROWS.values())]:
        parser.error(f"no such row: {' '.join(unknown)}; there are {names}")
    if options.rounds is not None and options.rounds < 1:
        parser.error("--rounds takes 1 or more")
    if options.page and (options.quick or options.cpu):
        parser.error("--page shows elapsed times of full rounds: leave out --quick and --cpu")

    rows = {title: row for title, row in ROWS.items() if not options.rows or any(map(row.is_chosen_by, options.rows))}
    peers = [peer for peer in _peers_of(rows) if peer.python.exists() or (not namespaces.is_apart() and peer.install())]
    if (code := namespaces.run_apart([sys.executable, "-m", "benchmarks", "durable", *arguments])) is not None:
        return code
    lines, notes, has_failed = asyncio.run(measure(rows, options))
    software = [f"ringcast {__version__}", *(peer.describe() for peer in peers), f"asyncpg {version('asyncpg')}"]
    measured = " ".join(["Measured:", "; ".join(software) + ".", *notes])
    text = f"{markdown(HEADS, lines)}\n\n{page.paragraph(measured)}"
    print(text, f"{machine()}.", sep="\n")
    if options.page:
        # Named rows get a section of their own, so that no table mixes runs.
        page.put(options.page, " ".join(["durable", *options.rows]), text, ["durable", *arguments])
    return int(has_failed)

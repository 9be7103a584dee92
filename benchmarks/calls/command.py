"""Time the calls that applications make, each beside its baseline and any goal: ``python -m benchmarks calls``.

The works that are compared take turns in short rounds. Each figure is the median of its rounds, and each ratio the
median of the rounds' ratios. The exit code is 1 if a measurement fails. A missed goal, or a peer that is not installed,
shows only in the table.
"""

import argparse
import asyncio
import sys
from collections.abc import Sequence
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.harness import page
from benchmarks.harness.comparison import markdown
from benchmarks.harness.machine import machine
from ringcast import __version__

from .peers import PEERS
from .rows import LEGEND, RELEASE, ROWS, Cost, Costs, Work
from .stage import Stage

HEADS = ["row", "ringcast", "beside", "ratio", "goal", "met"]


async def measure(works: Sequence[Work], rounds: int, scale: float) -> tuple[Costs, list[str], bool]:
    """Return the costs, a note on each thing that was not measured, and whether a measurement failed."""
    costs: dict[Work, list[Cost]] = {}
    absent: dict[str, str] = {}
    failures: list[str] = []
    with TemporaryDirectory() as folder:
        for setting in dict.fromkeys(work.setting for work in works):
            print(f"measuring: {setting}", file=sys.stderr, flush=True)
            stage = Stage(Path(folder), scale)
            try:
                async with stage:
                    costs |= await stage.measure([work for work in works if work.setting == setting], rounds, absent)
            except RuntimeError as error:
                failures.append(f"The {setting} rows failed: {error}.")
    return costs, [*(f"{name} was left out: {reason}." for name, reason in absent.items()), *failures], bool(failures)


def _aligned(lines: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(map(str.ljust, line, widths, strict=True)).rstrip() for line in lines)


def _software() -> str:
    parser = "httptools" if find_spec("httptools") else "h11"
    web = f"FastAPI {version('fastapi')}, uvicorn {version('uvicorn')} with {parser}, asyncpg {version('asyncpg')}"
    return f"Measured: ringcast {__version__}; {'; '.join(peer.describe() for peer in PEERS.values())}; {web}."


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks calls",
        description=__doc__,
        epilog=LEGEND,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("rows", nargs="*", metavar="ROW", help="a row's name or a word of it; default all")
    parser.add_argument("--rounds", type=int, default=21, help="turns of each work (default %(default)s)")
    parser.add_argument("--scale", type=float, default=1.0, help="share of each round's time, and of keys and streams")
    parser.add_argument("--cpu", action="store_true", help="compare CPU time, which a busy machine disturbs less")
    parser.add_argument("--page", type=Path, help="also write the table into this Markdown file")
    options = parser.parse_args(arguments)
    if unknown := [word for word in options.rows if not any(row.is_chosen_by(word) for row in ROWS)]:
        parser.error(f"no such row: {' '.join(unknown)}; there are {' '.join(row.name for row in ROWS)}")
    if options.rounds < 1 or not options.scale > 0:
        parser.error("--rounds takes 1 or more, and --scale more than 0")
    if options.page and options.rows:
        parser.error("--page shows one whole run: name no rows")
    if options.page and not all(peer.python.exists() for peer in PEERS.values()):
        parser.error("--page needs the peers: run `python -m benchmarks peers` first")

    rows = [row for row in ROWS if not options.rows or any(map(row.is_chosen_by, options.rows))]
    works = list(dict.fromkeys(work for row in rows for work in row.works))
    costs, notes, has_failed = asyncio.run(measure(works, options.rounds, options.scale))
    lines = [row.cells(costs, is_cpu=options.cpu) for row in rows]
    table = _aligned([HEADS, *lines])
    print(table, LEGEND, "\n".join([f"Medians of {options.rounds} rounds. {machine()}.", *notes]), sep="\n\n")
    if options.page:
        if any(work not in costs for work in works if work.system != RELEASE):
            print(f"{options.page} is unchanged, because some of its rows were not measured", file=sys.stderr)
            return 1
        text = f"{markdown(HEADS, lines)}\n\n```text\n{LEGEND}\n```\n\n{page.paragraph(_software())}"
        page.put(options.page, "calls", text, ["calls", *arguments])
    return int(has_failed)

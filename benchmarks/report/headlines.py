"""Derives the README's table and the chart from the tables of the benchmarks page."""

import re
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import page

from .chart import bars

README = Path("README.md")
PAGE = Path("docs/reference/benchmarks.md")
CHART = Path("docs/pictures/benchmarks.svg")

SOURCES = {
    "Local call": [("actors", "Local call")],
    "Remote call, one at a time": [("actors", "Remote call, one at a time"), ("ray", "Call, one at a time")],
    "Concurrent remote calls": [("actors", "Concurrent remote calls"), ("ray", "Concurrent calls")],
    "Remote calls with 50 pydantic models": [("nested", "Remote calls with 50 models each way")],
    "Remote call with a 40 MB array": [("ray", "40 MB array as an argument")],
    "Concurrent calls to an actor with its own process": [("ray", "Concurrent calls to an actor with `isolated=True`")],
    "Put 100 MB, and read it in four tasks": [("ray", "`put` of 100 MB, which four tasks read")],
    "Tell between two idle actors": [("messages", "Tell between two idle actors")],
    "Spawn, call and stop a child": [("messages", "Spawn, call and stop, on a lone node")],
    "Failover when a node is killed": [("failover", "One of three nodes is killed")],
    "Failover when one of two stops responding, without a database": [
        ("failover", 'One of two nodes stops responding, with `split_brain="continue"`')
    ],
    "Durable calls to one actor": [("sql", "One key")],
    "Durable calls to one actor, sharing commits": [("sql", "One key, with `shares_commit`")],
    "Durable calls to 10,000 actors": [("sql", "10,000 keys")],
    "Ten-step workflows in the caller's process": [("dbos", "Concurrent ten-step workflows")],
    "Ten-step workflows in another process": [("restate", "Concurrent ten-step workflows")],
    "Async jobs, end-to-end": [("jobs", "Async `@job`, end-to-end")],
    "Queue items, end-to-end": [("jobs", "`Queue`, end-to-end")],
}
"""For each headline, its tables, each with the title of its rows there. The first has ringcast's own figure."""

NOT_IN_README = {
    "Local call",
    "Remote call, one at a time",
    "Remote calls with 50 pydantic models",
    "Concurrent calls to an actor with its own process",
    "Put 100 MB, and read it in four tasks",
    "Failover when a node is killed",
    "Failover when one of two stops responding, without a database",
    "Durable calls to one actor",
    "Durable calls to one actor, sharing commits",
    "Durable calls to 10,000 actors",
    "Ten-step workflows in the caller's process",
    "Ten-step workflows in another process",
    "Queue items, end-to-end",
}
"""The README leaves these out. It has at most five rows, which must include the page's worst loss."""


class Headline(NamedTuple):
    """ringcast's own figure, and its relative speed by the name of each alternative."""

    title: str
    figure: str
    ratios: dict[str, str]


def read(text: str) -> list[Headline]:
    """Return the headlines of the tables that the page has.

    Raises:
        LookupError: If one of these tables lacks a headline's row.
    """
    headlines: list[Headline] = []
    for title, sources in SOURCES.items():
        rows = [row for table, row_title in sources for row in _rows(text, table, row_title)]
        ratios: dict[str, str] = {}
        for row in rows:
            ratios |= _ratios(row)
        if rows:
            headlines.append(Headline(title, [*rows[0].values()][1], ratios))
    return headlines


def _rows(text: str, table: str, title: str) -> list[dict[str, str]]:
    """Return a table's rows with a title, each with its cells by their heads."""
    lines = [line[2:-2].split(" | ") for line in page.section(text, table).splitlines() if line.startswith("|")]
    rows = [dict(zip(lines[0], line, strict=True)) for line in lines if line[0] == title]
    if lines and not rows:
        raise LookupError(f"the table {table} has no row {title!r}: measure it again")
    return rows


def _ratios(row: dict[str, str]) -> dict[str, str]:
    """A row either names its one alternative, or has a column for each, with the ratio in parentheses."""
    if "Compared with" in row:
        name = row["Compared with"].partition(":")[0]
        median, _, _ = row["Relative speed"].partition(";")  # A range may follow.
        return {"plain SQL" if name == "one `UPDATE`" else name: median}
    return {name: found[1] for name, cell in row.items() if (found := re.search(r"\((\S+×)[;)]", cell))}


def readme_table(headlines: list[Headline]) -> str:
    lines = ["| Workload | ringcast | ringcast's relative speed |", "| --- | ---: | --- |"]
    for title, figure, ratios in headlines:
        if title in NOT_IN_README:
            continue
        lines.append(f"| {title} | {figure} | {', '.join(f'{ratio} {name}' for name, ratio in ratios.items())} |")
    return "\n".join(lines) if headlines else ""


def update(root: Path) -> None:
    """Rewrite the README's table and the chart in the checkout at `root`."""
    headlines = read((root / PAGE).read_text(encoding="utf-8"))
    page.replace_section(root / README, "headlines", readme_table(headlines))
    if groups := {one.title: one.ratios for one in headlines if one.ratios}:
        (root / CHART).write_text(bars(groups), encoding="utf-8")
        image = f"![A bar chart of the main ratios in the tables below](../pictures/{CHART.name})"
        page.replace_section(root / PAGE, "chart", image)

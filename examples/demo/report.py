"""The measurements of census.py, and the table that shows them."""

import platform
from dataclasses import dataclass, field
from typing import Any

from rich.console import Console
from rich.table import Table

from .actors import SHARDS


@dataclass
class Report:
    """The results of the census; durations are seconds.

    `found_each_other_after` counts from when all processes had started and began to join, the
    pauses from the kill to the first answer of a key that the killed node owned, `seconds` all
    that lies between the first file and the last shard. `messages` are asks that were answered.
    Each activation of a shard claims its row; those after its first are restarts. `replays` are
    merges that had been saved and were asked again: answered from the store.
    """

    python: str = platform.python_version()
    nodes: int = 0
    found_each_other_after: float = 0.0
    files: int = 0
    files_skipped: int = 0
    identifiers: int = 0
    different: int = 0
    most_used: dict[str, int] = field(default_factory=dict[str, int])
    seconds: float = 0.0
    messages: int = 0
    messages_per_second: int = 0
    calls_failed: int = 0
    work: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    keys_probed: int = 0
    pause_longest: float | None = None
    pause_median: float | None = None
    shards: int = SHARDS
    claims: int = 0
    restarts: int = 0
    merges: int = 0
    replays: int = 0
    view: int = 0
    exact_match: bool = False


def show(report: Report, console: Console) -> None:
    table = Table.grid(padding=(0, 2))
    table.add_column(justify="right", style="bold")
    table.add_column()
    skipped = f", {report.files_skipped} of which are not valid Python" if report.files_skipped else ""
    found = f"{report.nodes} found each other in {report.found_each_other_after:.2f} s"
    table.add_row("nodes", f"{found}; view {report.view} at the end")
    table.add_row("files", f"{report.files:,} of Python {report.python}'s library{skipped}")
    table.add_row("identifiers", f"{report.identifiers:,}, {report.different:,} different")
    table.add_row("most used", ", ".join(f"{name} {n:,}" for name, n in report.most_used.items()))
    rate = f"{report.messages:,} in {report.seconds:.1f} s, {report.messages_per_second:,} a second"
    table.add_row("messages", f"{rate}, each with its answer")
    for child in report.work:
        killed = child["killed_after"]
        end = "" if killed is None else f", [red]killed after {killed:.1f} s[/red]"
        table.add_row("work", f"{child['files']:,} files on node {child['node']}{end}")
    if report.pause_longest is not None:
        pause = f"longest {report.pause_longest:.2f} s, median {report.pause_median:.2f} s"
        table.add_row("pause", f"{pause}, at {report.keys_probed} keys of what was killed")
    table.add_row("failed calls", f"{report.calls_failed:,}, each tried again" if report.calls_failed else "none")
    saved = f"{report.merges:,} merges saved by {report.shards} durable actors"
    again = f"{report.claims} claims, {report.restarts} restarts elsewhere, {report.replays:,} keys replayed"
    table.add_row("durable", f"{saved}; {again}")
    table.add_row("exact match", "[green]yes[/green]" if report.exact_match else "[red]no[/red]")
    console.print(table)

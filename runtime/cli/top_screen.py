"""The tables of `ringcast top`, and which of them is shown in which order."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple, cast

from rich.console import Console, ConsoleOptions, Group, RenderableType
from rich.text import Text

from ..logs.printable import on_one_line
from ..reports.overview import Overview
from ..reports.usage import COUNTS
from ..reports.wording import counted, duration, messages_wait, percent
from .tables import Figure, state_cell, table


def _count(number: float) -> Figure:
    return Figure(f"{number:,.0f}")


def _percent(fraction: float) -> Figure:
    return Figure(percent(fraction))


def _seconds(seconds: float | None) -> Figure:
    return Figure("-" if seconds is None else duration(seconds))


def _host(host: str | None) -> str:
    return host or ""


def _millis(millis: float | None) -> Figure:
    return _seconds(None if millis is None else millis / 1000)


class Column(NamedTuple):
    """A heading, the field of the overview's rows below it, and how to format that."""

    heading: str
    field: str
    cell: Callable[[Any], object] = _count


def _usage(heading: str, kind: str) -> tuple[Column, ...]:
    return Column(heading, "name", str), *(Column(name.replace("_", " "), name) for name in COUNTS[kind])


TABLES: Mapping[str, tuple[Column, ...]] = {
    "nodes": (
        Column("node", "id", str),
        Column("host", "host", _host),
        Column("address", "address", str),
        Column("state", "state", state_cell),
        Column("up", "up_s", _seconds),
        Column("keys", "share", _percent),
        Column("actors", "actors"),
        Column("msg/s", "rate"),
        Column("busy", "busy", _percent),
        Column("stall", "lag_ms", _millis),
    ),
    "classes": (
        Column("class", "name", str),
        Column("loop time", "loop_share", _percent),
        Column("actors", "actors"),
        Column("msg/s", "rate"),
        Column("handler", "handler_ms", _millis),
        Column("waiting", "waiting"),
        Column("failures", "failures"),
    ),
    "queues": (
        Column("actor", "actor", str),
        Column("on node", "node", str),
        Column("state", "state", state_cell),
        Column("waiting", "waiting"),
        Column("wait", "wait_s", _seconds),
    ),
    "run_queues": (
        Column("job queue", "name", str),
        Column("running", "running"),
        Column("queued", "queued"),
        Column("oldest wait", "oldest_wait_seconds", _seconds),
        Column("failed", "failed"),
        Column("retrying", "retrying"),
        Column("ended", "ended"),
        Column("median", "median_seconds", _seconds),
    ),
    "work_queues": _usage("queue", "queues"),
    "locks": _usage("lock", "locks"),
    "topics": _usage("topic", "topics"),
    "tasks": _usage("task", "tasks"),
}
"""The columns for each list of the overview."""

OPTIONAL = ("up", "failures", "address", "host", "on node", "median", "ended")
PAGES = {
    "n": ("nodes",),
    "c": ("nodes", "classes"),
    "q": ("run_queues", "work_queues", "locks", "queues"),
    "t": ("topics", "tasks"),
}
"""The tables that each key shows. `s` sorts the last one that has rows."""
HELP = "n nodes  c classes  q queues  t tasks and topics  s sort  Esc exit"
FINDINGS_SHOWN = 3
PRINTED_ROWS = {"queues": 10, "run_queues": 51}
"""The most lines of some tables when all are printed once."""


class Screen:
    """A renderable for the latest overview."""

    def __init__(self, overview: Overview) -> None:
        """Start with nodes above classes, in the overview's own order."""
        self.overview = overview
        self.trouble: str | None = None
        """Why the overview is out of date, if it is."""
        self._page = "c"
        self._sorted_by: dict[str, int] = {}

    def press(self, key: str) -> None:
        """Handle a key."""
        if key in PAGES:
            self._page = key
        elif key == "s":
            for name in self._shown()[-1:]:
                self._sorted_by[name] = (self._sorted_by.get(name, -1) + 1) % len(TABLES[name])

    def everything(self, width: int) -> Group:
        """Return all tables that have rows, to be printed once."""
        parts: list[RenderableType] = [*self._head(len(self.overview["causes"]["attention"]))]
        for name in filter(self._rows, TABLES):
            parts += self._table(name, width, PRINTED_ROWS.get(name, len(self._rows(name)) + 1))
        return Group(*parts)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[RenderableType]:
        """Draw the current page, dividing the terminal's height among its tables."""
        head = list(self._head(FINDINGS_SHOWN))
        shown = self._shown()
        yield from head
        room = console.height - len(head) - 2 * len(shown) - 2
        for at, name in enumerate(shown):
            height = max(room // (len(shown) - at), 2)
            room -= min(height, len(self._rows(name)) + bool(self.overview["omitted"][name]))
            yield from self._table(name, options.max_width, height)
        if not shown:
            yield Text("\nNone at the moment.")
        yield from ("", _line(HELP, "dim"))

    def _shown(self) -> list[str]:
        return [name for name in PAGES[self._page] if self._rows(name)]

    def _rows(self, name: str) -> list[dict[str, Any]]:
        return cast("list[dict[str, Any]]", self.overview.get(name))

    def _head(self, findings: int) -> Iterator[Text]:
        overview = self.overview
        totals = self.overview["totals"]
        yield _line(f"cluster {overview['cluster']}: {overview['causes']['summary']}", "bold")
        if self.trouble is not None:
            yield _line(f"out of date, trying again: {self.trouble}", "bold red")
        figures = [f"{totals['rate']:,.0f} msg/s", messages_wait(int(totals["waiting"]))]
        figures.append(counted(int(totals["actors"]), "actor"))
        if overview["dead_total"] or not overview["failed_total"]:  # A zero would seem to deny the dead-lettered runs.
            figures.append(counted(overview["dead_total"], "dead letter"))
        if overview["failed_total"]:
            figures.append(counted(overview["failed_total"], "failed run"))
        if overview["retrying_total"]:
            figures.append(counted(overview["retrying_total"], "retrying job"))
        yield _line(", ".join(figures))
        for one in overview["causes"]["attention"][:findings]:
            yield _line(f"! {one['what']}", "red" if one["grave"] else "yellow")

    def _table(self, name: str, width: int, height: int) -> Iterator[RenderableType]:
        columns = TABLES[name]
        rows = self._rows(name)
        headings = [column.heading for column in columns]
        total = len(rows) + self.overview["omitted"][name]
        if (at := self._sorted_by.get(name)) is not None:
            field = columns[at].field
            is_text = columns[at].cell in (str, state_cell)
            rows = sorted(rows, key=lambda row: row[field] if is_text else -(row[field] or 0))
            headings[at] += "↑" if is_text else "↓"
        rows = rows if total <= height else rows[: height - 1]
        cells = [[_cell(column, row) for column in columns] for row in rows]
        yield from ("", table(headings, cells, width, OPTIONAL, wraps=False))
        if total > len(rows):
            yield _line(f"and {total - len(rows):,} more", "dim")


def _cell(column: Column, row: Mapping[str, Any]) -> object:
    is_unknown = row.get("reason") and not row[column.field]  # a node without a report
    return Figure("-") if is_unknown else column.cell(row[column.field])


def _line(text: str, style: str = "") -> Text:
    return Text(on_one_line(text), style, no_wrap=True, overflow="ellipsis")

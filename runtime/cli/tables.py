"""Human-readable output: lines and tables. Tables are wrapped only on a terminal.

Text from nodes is escaped (`logs.printable`) and never interpreted as markup.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from ..logs.printable import on_lines, on_one_line

_UNBOUNDED = 1000
"""Output width when stdout is not a terminal, large enough that cells are not wrapped."""


def show(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table. Booleans appear as yes or no, None is blank, and integer columns are right-aligned."""
    cells = [list(row) for row in rows]
    table = Table(box=None, pad_edge=False)
    for number, name in enumerate(columns):
        numeric = bool(cells) and all(type(row[number]) in (int, type(None)) for row in cells)
        table.add_column(name, justify="right" if numeric else "left", overflow="fold")
    for row in cells:
        table.add_row(*map(_text, row))
    _console().print(table)


def print_line(line: str, *, bad: bool = False) -> None:
    """Print a line, in red on a terminal if `bad` is set."""
    _console().print(Text(on_lines(line), style="red" if bad else ""), soft_wrap=True)


def _text(value: object) -> Text:
    match value:
        case None:
            return Text("")
        case bool():
            return Text("yes" if value else "no", style="" if value else "red")
        case _:
            return Text(on_one_line(str(value)))


def _console() -> Console:
    console = Console(markup=False, highlight=False, emoji=False)
    return console if console.is_terminal else Console(width=_UNBOUNDED, markup=False, highlight=False)

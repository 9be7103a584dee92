"""Human-readable output: lines and tables. Tables are wrapped only on a terminal.

Text from nodes is escaped (`logs.printable`) and never interpreted as markup.
"""

import textwrap
from collections.abc import Iterable, Mapping, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from ..logs.printable import on_lines, on_one_line

_UNBOUNDED = 1000
"""Output width when stdout is not a terminal, large enough that cells are not wrapped."""
_GAP = 2
_CALM_STATES = ("ready", "active", "keyed")


class Figure(str):
    """A formatted number, which is right-aligned like an int."""

    __slots__ = ()


def show(columns: Sequence[str], rows: Iterable[Sequence[object]], optional: Sequence[str] = ()) -> None:
    """Print a table; see `table`."""
    out = console()
    out.print(table(columns, list(rows), out.width, optional))


def table(
    columns: Sequence[str], rows: Sequence[Sequence[object]], width: int, optional: Sequence[str], *, wraps: bool = True
) -> Table:
    """Build a table. Booleans appear as yes or no, None is blank, and numbers are right-aligned.

    If it is wider than `width`, the `optional` columns are left out in their order. Then the widest cells are wrapped,
    or cut if `wraps` is false.
    """
    cells = [[_text(value) for value in row] for row in rows]
    widths = {at: max([len(name), *(row[at].cell_len for row in cells)]) for at, name in enumerate(columns)}
    for name in optional:
        if name in columns and sum(widths.values()) + _GAP * (len(widths) - 1) > width:
            del widths[columns.index(name)]
    built = Table(box=None, pad_edge=False)
    for at in widths:
        numeric = bool(rows) and all(type(row[at]) in (int, Figure, type(None)) for row in rows)
        built.add_column(columns[at], justify="right" if numeric else "left", overflow="fold" if wraps else "ellipsis")
    for row in cells:
        for cell in row:
            cell.no_wrap = not wraps
        built.add_row(*(row[at] for at in widths))
    return built


def state_cell(state: str) -> Text:
    """Return the state of a node or an actor, highlighted if it is unusual."""
    return Text(on_one_line(state), "" if state in _CALM_STATES else "yellow")


def show_labelled(lines: Sequence[Sequence[str]]) -> None:
    """Print pairs of a label and a sentence, with the sentences aligned."""
    width = max((len(label) for label, _ in lines), default=0)
    for label, sentence in lines:
        print_sentence(sentence, lead=f"  {label:{width}}  ")


def print_sentence(text: str, style: str = "", *, lead: str = "") -> None:
    """Print `lead` and text. On a terminal the text is wrapped between words, and indented like its first line."""
    out = console()
    lines = textwrap.wrap(on_one_line(text), max(out.width - len(lead), 20), break_on_hyphens=False)
    out.print(Text(lead + f"\n{' ' * len(lead)}".join(lines), style), soft_wrap=True)


def print_unanswered(members: Iterable[Mapping[str, str]]) -> None:
    """Print the result of `inquiry.unanswered`."""
    for entry in members:
        print_line(f"{entry['node']} ({entry['address']}): {entry['reason']}", bad=True)


def print_line(line: str, *, bad: bool = False) -> None:
    """Print a line, in red on a terminal if `bad` is set."""
    console().print(Text(on_lines(line), style="red" if bad else ""), soft_wrap=True)


def _text(value: object) -> Text:
    match value:
        case None:
            return Text("")
        case Text():
            return value
        case bool():
            return Text("yes" if value else "no", style="" if value else "red")
        case _:
            return Text(on_one_line(str(value)))


def console() -> Console:
    """Return a console for stdout that interprets no markup."""
    out = Console(markup=False, highlight=False, emoji=False)
    return out if out.is_terminal else Console(width=_UNBOUNDED, markup=False, highlight=False)

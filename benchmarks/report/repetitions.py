"""Merges the tables of several runs into one, which has the median of each figure and ratio, and the ratio's range.

Rounds within one process agree far better than two processes do, so the README's tables are measured several times.
"""

import re
from collections.abc import Callable, Sequence

_RATIO = re.compile(r"[\d,.]+×")
_FIGURE = re.compile(r"([\d,.]+) (µs|ms|s|/s|bytes)(?= \(|$)")
_MICROSECONDS = {"ms": 1e3, "s": 1e6}


def merged(tables: Sequence[str]) -> str:
    """Return one table for an odd number of Markdown tables that differ only in their figures and ratios."""
    if len(tables) == 1:
        return tables[0]
    lines: list[str] = []
    for versions in zip(*(table.splitlines() for table in tables), strict=True):
        rows = [line.removeprefix("| ").removesuffix(" |").split(" | ") for line in versions]
        cells = [_merged_cell(column) for column in zip(*rows, strict=True)]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def _merged_cell(cells: Sequence[str]) -> str:
    cell = cells[0]
    figures = _sorted_matches(_FIGURE, cells, _value_of_figure)
    if figures:
        cell = _FIGURE.sub(figures[len(figures) // 2], cell)
    ratios = _sorted_matches(_RATIO, cells, _value_of_ratio)
    if ratios:
        spread = f"{ratios[0]} to {ratios[-1]}".replace("×", "")
        cell = _RATIO.sub(f"{ratios[len(ratios) // 2]}; {spread}", cell)
    return cell


def _sorted_matches(pattern: re.Pattern[str], cells: Sequence[str], value_of: Callable[[str], float]) -> list[str]:
    return sorted((found[0] for found in map(pattern.search, cells) if found), key=value_of)


def _value_of_figure(figure: str) -> float:
    number, unit = figure.split()
    return float(number.replace(",", "")) * _MICROSECONDS.get(unit, 1)


def _value_of_ratio(ratio: str) -> float:
    return float(ratio.removesuffix("×").replace(",", ""))

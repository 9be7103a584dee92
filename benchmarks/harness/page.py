"""Implements ``--page``: each command replaces its own section of a Markdown file of results."""

from __future__ import annotations

import re
import shlex
import textwrap
from collections.abc import Sequence
from pathlib import Path

from benchmarks.harness.machine import machine

__all__ = ["paragraph", "put", "put_rows"]


def paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_long_words=False, break_on_hyphens=False)


def put(page: Path, section: str, text: str, command: list[str]) -> None:
    """Replace a section, between its two marks, by `text`; on a page that has none, add it at the end."""
    begin, end = f"<!-- begin {section} -->", f"<!-- end {section} -->"
    made = paragraph(f"`python -m benchmarks {shlex.join(command)}` wrote this. {machine()}.")
    body = f"{begin}\n{text.strip()}\n\n{made}\n{end}"
    old = page.read_text() if page.exists() else "# Benchmark results\n"
    marked = re.compile(f"{re.escape(begin)}.*?{re.escape(end)}", re.DOTALL)
    if marked.search(old):
        page.write_text(marked.sub(lambda _: body, old, count=1))
    else:
        page.write_text(f"{old.rstrip()}\n\n{body}\n")


def put_rows(page: Path, section: str, rows: Sequence[Sequence[str]], measured: str, command: list[str]) -> None:
    """Replace some rows of a section's table, found by their first cells, and say below it which run they are from.

    Raises:
        LookupError: If the page lacks the section, or one of the rows.
    """
    before, begin, rest = page.read_text().partition(f"<!-- begin {section} -->")
    body, end, after = rest.partition(f"<!-- end {section} -->")
    lines = body.split("\n")
    for row in rows:
        places = [place for place, line in enumerate(lines) if line.startswith(f"| {row[0]} |")]
        if not places:
            raise LookupError(f"{page} has no row {row[0]!r}: write the whole table first")
        lines[places[0]] = f"| {' | '.join(row)} |"

    # The note of an earlier run of the same command is about rows that are gone now.
    origin = f"`python -m benchmarks {shlex.join(command)}` replaced the rows that it names."
    paragraphs = [one for one in "\n".join(lines).strip().split("\n\n") if origin not in " ".join(one.split())]
    paragraphs.append(paragraph(f"{origin} {measured} {machine()}."))
    body = "\n\n".join(paragraphs)
    page.write_text(f"{before}{begin}\n{body}\n{end}{after}")

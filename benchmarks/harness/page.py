"""Implements ``--page``: each command replaces its own section of a Markdown file of results."""

from __future__ import annotations

import re
import shlex
import textwrap
from pathlib import Path

from benchmarks.harness.machine import machine

__all__ = ["paragraph", "put"]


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

"""Implements ``--page``: each command replaces its own section of a Markdown file of results."""

import shlex
import textwrap
from pathlib import Path

from benchmarks.harness.machine import machine

__all__ = ["paragraph", "put", "replace_section", "section"]


def paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_long_words=False, break_on_hyphens=False)


def section(text: str, name: str) -> str:
    """Return what is between a section's two marks, or nothing if the page lacks them."""
    return text.partition(f"<!-- begin {name} -->")[2].partition(f"<!-- end {name} -->")[0].strip()


def replace_section(page: Path, name: str, text: str) -> None:
    """Replace what is between a section's two marks. If the page lacks them, add the section at its end."""
    begin = f"<!-- begin {name} -->"
    end = f"<!-- end {name} -->"
    old = page.read_text(encoding="utf-8") if page.exists() else "# Benchmark results\n"
    if begin not in old:
        old = f"{old.rstrip()}\n\n{begin}{end}\n"
    new = f"{old[: old.index(begin)]}{begin}\n{text}\n{old[old.index(end) :]}"
    page.write_text(new, encoding="utf-8")


def put(page: Path, name: str, text: str, command: list[str]) -> None:
    """Replace a section by `text`, followed by the command and the machine that produced it."""
    origin = paragraph(f"`python -m benchmarks {shlex.join(command)}` wrote this. {machine()}.")
    replace_section(page, name, f"{text.strip()}\n\n{origin}")

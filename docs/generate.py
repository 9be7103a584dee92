"""Writes the manual's generated pages: ``python -m docs.generate``. They are committed, and a test compares them."""

import re
from pathlib import Path

from . import signatures

DOCS = Path(__file__).resolve().parent
NOT_INSTALLED = ("internals/", "../examples/")

INTRODUCTION = """\
# ringcast

> ringcast runs actors, background jobs and workflows inside your own Python processes, and keeps them running when a
> machine fails. It needs no broker.

Each guide shows how to use one feature, and ends with its rules.
"""


def llms_txt() -> str:
    """Return the table of contents in the format of llms.txt: flat lists of links, under headings."""
    parts = [INTRODUCTION]
    for section in (DOCS / "README.md").read_text("utf-8").split("\n## ")[1:]:
        heading, _, body = section.partition("\n")
        items = re.findall(r"^ *\* (\[.+?\]\((.+?)\).*)", body, re.MULTILINE)
        lines = [f"- {item}\n" for item, target in items if not target.startswith(NOT_INSTALLED)]
        if lines:
            parts.append(f"## {heading}\n\n{''.join(lines)}")
    return "\n".join(parts)


def pages() -> dict[Path, str]:
    """Return the text that each generated file should have."""
    return {DOCS / "llms.txt": llms_txt(), DOCS / "reference/signatures.md": signatures.page()}


if __name__ == "__main__":
    for file, text in pages().items():
        file.write_text(text, "utf-8", newline="\n")

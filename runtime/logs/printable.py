"""Text of others, as it may stand in a log or on a terminal.

A client chooses keys, a peer its labels, and both what errors say. Printed as they come, such texts could end a line
and forge the next one, or hold commands that a terminal obeys. So whatever is no printable character is shown as
its escape, as `repr` has it; and where a text may have several lines, the later ones begin with a mark that no line of
our own has.
"""

from __future__ import annotations

import json

HARMLESS = frozenset("\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{IDEOGRAPHIC SPACE}\u200c\u200d")
"""Spaces and joiners that texts of many languages hold, and emoji; Python does not call them printable."""

MARK = "  | "
"""Begins each line of a text after its first."""


def on_one_line(text: str) -> str:
    """Return the text with escapes for line breaks, and for what a terminal would act on."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one in HARMLESS else repr(one)[1:-1] for one in text)


def on_lines(text: str) -> str:
    """Return the text with its own lines, each marked after the first."""
    return f"\n{MARK}".join(map(on_one_line, text.split("\n")))


def as_json(document: object) -> str:
    """Return a JSON document on one line; what is not printable in it is escaped, as JSON allows."""
    text = json.dumps(document, ensure_ascii=False, default=str)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in text)

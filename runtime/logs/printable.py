"""Escapes untrusted text for logs and terminals.

Clients and peers control keys, labels and error messages. Printed raw, such text could forge a log line or contain
terminal control sequences. Unprintable characters are therefore escaped as by `repr`. In multi-line text, continuation
lines start with `MARK`, which no line written by ringcast does.
"""

import json
import re

HARMLESS = frozenset("\N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}\N{IDEOGRAPHIC SPACE}\u200c\u200d")
"""Spaces and joiners that are common in many languages and in emoji, but fail `str.isprintable`."""

MARK = "  | "
"""The prefix of continuation lines."""

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def without_colours(text: str) -> str:
    """Remove the colours that a log's formatter has added for a terminal."""
    return _COLOUR.sub("", text)


def on_one_line(text: str) -> str:
    """Escape line breaks and other unprintable characters."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one in HARMLESS else repr(one)[1:-1] for one in text)


def on_lines(text: str) -> str:
    """Escape each line of the text, and prefix continuation lines with `MARK`."""
    return f"\n{MARK}".join(map(on_one_line, text.split("\n")))


def as_json(document: object) -> str:
    """Serialise a document as one line of JSON, with unprintable characters escaped."""
    text = json.dumps(document, ensure_ascii=False, default=str)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else json.dumps(one)[1:-1] for one in text)

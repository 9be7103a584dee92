"""Formats numbers, durations and untrusted text for sentences and tables."""

import re
import shlex
from collections.abc import Sequence

from ..logs.printable import on_one_line

TEXT_MAX = 300
NAME_MAX = 5000
"""The length of an actor's name. It fits the longest key, even if each of its bytes is written as an escape."""


def clipped(text: str) -> str:
    """Return text as one printable line of bounded length."""
    return on_one_line(text if len(text) <= TEXT_MAX else text[: TEXT_MAX - 1] + "…")


def whole_name(actor: str) -> str:
    """Return an actor's name as one printable line. Unlike a `clipped` one, it can be looked up."""
    return on_one_line(actor[:NAME_MAX])


def shell_word(text: str) -> str:
    """Quote text for a POSIX shell. An actor's name has single quotes, and reads better between double ones."""
    is_plain = set(text).isdisjoint('"$`\\!')
    return f'"{text}"' if "'" in text and is_plain else shlex.quote(text)


def with_options(command: str, options: Sequence[str]) -> str:
    """Put options into a command, before its arguments. The dashboard's script does the same."""
    return re.sub(r"^ringcast (runs )?\S+", lambda name: f"{name[0]} {shlex.join(options)}", command)


def counted(number: int, one: str, many: str | None = None) -> str:
    """Return ``1 actor`` or ``1,200 actors``."""
    return f"{number:,} {one if number == 1 else many or one + 's'}"


def listed(names: Sequence[str], most: int) -> str:
    """Return ``a, b, c``, or ``a, b and 200 more`` if there are more than `most`."""
    text = ", ".join(names[:most])
    return text if len(names) <= most else f"{text} and {len(names) - most:,} more"


def messages_wait(number: int) -> str:
    """Return ``1 message waits`` or ``70 messages wait``."""
    return counted(number, "message waits", "messages wait")


def duration(seconds: float) -> str:
    """Return a duration in a unit that suits its size."""
    for least, size, unit in ((172_800, 86_400, "d"), (5400, 3600, "h"), (90, 60, "min"), (10, 1, "s")):
        if seconds >= least:
            return f"{seconds / size:.0f} {unit}"
    if seconds >= 1:
        return f"{seconds:.1f} s"
    return f"{seconds * 1e6:.0f} µs" if 0 < seconds < 0.001 else f"{seconds * 1e3:.0f} ms"


def percent(fraction: float) -> str:
    """Return a fraction in whole percent."""
    return "<1%" if 0 < fraction < 0.005 else f"{fraction:.0%}"

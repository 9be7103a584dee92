"""How settings are shown: in errors, logs, tables and the output of `ringcast doctor`, which people pass on.

An address is shown without its user, its password and its options. A path is shown, unless it is none: people, and
tools that fill in values, give the secret itself where the path of its file belongs. So what reads like a key or a
certificate, or is too random for a name, is described and not repeated.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from itertools import pairwise
from pathlib import PurePath
from typing import cast

__all__ = ["holds_secret", "shown", "shown_address"]

_SHORTEST = 32
"""Characters: the shortest text that can be a secret, see `secret`."""

_RESTLESS = 0.2
"""Names change between letters, capitals and digits a few times; random text at a third of its places and more."""


_MARKS = re.compile(r"rc1\.\d+\.\S|-----BEGIN |\n")
"""What stands in the files of secrets, and in no name."""


def shown(value: object) -> str:
    """Return how a setting's value is written in a message, with quotes around a text."""
    if isinstance(value, (bytes, bytearray)):
        return f"<{len(value)} bytes, not shown>"
    if isinstance(value, (str, PurePath)):
        text = str(value)
        if holds_secret(text):
            return f"<{len(text)} characters, not shown: they may be a secret>"
        return repr(shown_address(text))
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(shown, cast('Iterable[object]', value)))}]"
    if value is None or isinstance(value, (bool, int, float)):
        return repr(value)
    if "@" in (text := str(value)) or holds_secret(text):  # other libraries have types for addresses
        return f"<{type(value).__name__}, not shown: it may hold a password>"
    return repr(value)


def shown_address(text: str) -> str:
    """Return an address, or a list of them, without users, passwords and options."""
    if _MARKS.search(text):
        return f"<{len(text)} characters>"
    if "://" not in text and "@" not in text:
        return re.sub(r"(?i)((?:pass\w*|pwd|secret|token)\s*=\s*)('[^']*'|\S+)", r"\1…", text)
    # What is before the last @ may hold any character: a password is often not escaped as it should be.
    scheme, colon, rest = text.partition("://")
    if scheme in ("sqlite", "file"):  # a path, which has no user, and any characters
        return text
    if not colon or "@" in scheme:
        scheme, colon, rest = "", "", text
    place = rest.rpartition("@")[2]
    bare, mark, _ = place.partition("?")
    return f"{scheme}{colon}{bare.partition('#')[0]}{'?…' if mark else ''}"


def holds_secret(text: str) -> bool:
    """Return whether a text that was given as a path, a name or an address may be a secret itself."""
    text = text.strip()
    if _MARKS.search(text):
        return True
    if len(text) < _SHORTEST or "://" in text or os.path.exists(text):
        return False
    folder, _, name = text.rpartition("/")
    if folder.strip("/.~") and os.path.isdir(os.path.expanduser(folder)):
        return False
    if not folder and not re.search(r"\.[A-Za-z]{1,12}$", name):
        return True  # a passphrase, or words with dashes: names of files are shorter, or have an ending
    return any(_is_random(run) for run in re.findall(r"[A-Za-z0-9+/=_-]{20,}", text))


def _is_random(run: str) -> bool:
    kinds = [(sign.isdigit(), sign.isupper()) for sign in run if sign.isalnum()]
    changes = sum(one != other for one, other in pairwise(kinds))
    return len(kinds) >= 20 and changes > _RESTLESS * len(kinds)

"""Redacts settings for errors, logs, tables and `ringcast doctor`, because users share such output.

Addresses lose their user, password and query. Paths are shown, but users and tools sometimes pass a secret in place of
its path. So a value that looks like a key, a certificate or random text is replaced by a description.
"""

import os
import re
from collections.abc import Iterable
from itertools import pairwise
from pathlib import PurePath
from typing import cast

_SHORTEST = 32
"""The minimum length of a secret in characters, see `secret`."""

_RANDOM_CHANGE_RATE = 0.2
"""Text counts as random if more than this share of adjacent characters differ in kind (lower case, upper case, digit).

Names change kind only a few times; random text does so at a third of its positions or more.
"""


_MARKS = re.compile(r"rc1\.\d+\.\S|-----BEGIN |\n")
"""Markers that occur in secret files but never in names."""


def shown(value: object) -> str:
    """Return a `repr` of a setting's value with possible secrets removed."""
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
    if "@" in (text := str(value)) or holds_secret(text):  # URL objects of other libraries
        return f"<{type(value).__name__}, not shown: it may hold a password>"
    return repr(value)


def shown_address(text: str) -> str:
    """Return an address, or a list of them, without users, passwords and options."""
    if _MARKS.search(text):
        return f"<{len(text)} characters>"
    if "://" not in text and "@" not in text:
        return re.sub(r"(?i)((?:pass\w*|pwd|secret|token)\s*=\s*)('[^']*'|\S+)", r"\1…", text)
    # Allow any character before the last @: passwords are often not escaped properly.
    scheme, colon, rest = text.partition("://")
    if scheme in ("sqlite", "file"):  # a path has no user, and may contain any character
        return text
    if not colon or "@" in scheme:
        scheme = ""
        colon = ""
        rest = text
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
    folder, _, name = text.replace(os.sep, "/").rpartition("/")
    if folder.strip("/.~") and os.path.isdir(os.path.expanduser(folder)):
        return False
    if not folder and not re.search(r"\.[A-Za-z]{1,12}$", name):
        return True  # probably a passphrase: file names are shorter or have an extension
    return any(_is_random(run) for run in re.findall(r"[A-Za-z0-9+/=_-]{20,}", text))


def _is_random(run: str) -> bool:
    kinds = [(sign.isdigit(), sign.isupper()) for sign in run if sign.isalnum()]
    changes = sum(one != other for one, other in pairwise(kinds))
    return len(kinds) >= 20 and changes > _RANDOM_CHANGE_RATE * len(kinds)

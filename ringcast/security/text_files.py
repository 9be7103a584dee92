"""Normalises the text of secret and certificate files.

Editors and shells add byte order marks, Windows line endings, trailing whitespace or quotes, or change the encoding.
None of these should change the secret. A secret may also be raw random bytes, so data is modified only if it is
certainly text.
"""

from __future__ import annotations

import codecs
import re

__all__ = ["normalised", "unquoted"]

_WIDE = "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"
_COLOUR = re.compile(rb"\x1b\[[0-9;]*m")
_BLANK = " \t\v\f\u00a0\u200b\u2060\ufeff"


def normalised(data: bytes) -> bytes:
    """Convert text to UTF-8 with stripped lines and Unix line endings. Return binary data unchanged."""
    text = _to_utf8(data).removeprefix(codecs.BOM_UTF8)
    if not (_is_marked(text) or _is_ascii_text(text)):
        return data
    text = _COLOUR.sub(b"", text).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    lines = [line.strip(_BLANK) for line in text.decode("utf-8", "surrogateescape").split("\n")]
    if _is_marked(text):  # PEM parsers reject blank lines
        lines = [*filter(None, lines), ""]
    return "\n".join(lines).encode("utf-8", "surrogateescape")


def unquoted(text: str) -> str:
    """Strip surrounding whitespace and one pair of enclosing quotes."""
    text = text.strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" and text[0] not in text[1:-1]:
        return text[1:-1].strip()
    return text


def _to_utf8(data: bytes) -> bytes:
    """Convert UTF-16 or UTF-32 text to UTF-8. Return other data unchanged."""
    for encoding in reversed(_WIDE):  # UTF-32 first: its byte order mark starts with that of UTF-16
        try:
            text = data.decode(encoding).removeprefix("\ufeff").encode()
        except UnicodeError:
            continue
        if _is_marked(text) or (text and _is_ascii_text(text)):
            return text
    return data


def _is_marked(text: bytes) -> bool:
    """Return whether the text has a marker of the files that ringcast writes, which random bytes do not contain."""
    return re.search(rb"rc1\.\d{9,12}\.|-----BEGIN [A-Z]", text) is not None


def _is_ascii_text(text: bytes) -> bool:
    return text.isascii() and all(byte >= 32 or byte in b"\t\r\n\x1b" for byte in text)

"""What a text file says, however an editor, a shell or a platform has saved it.

Secrets and certificates are short texts that people copy by hand. On the way they get a byte order mark, Windows
line ends, another encoding, blanks at the ends of lines, or quotes. None of that is part of what was meant. A secret
may also be plain random bytes, which are kept to the last bit: so nothing is changed unless it is text for certain.
"""

from __future__ import annotations

import codecs
import re

__all__ = ["said", "unquoted"]

_MARKS = "rc1.", "-----BEGIN "
"""What stands in each file that ringcast writes, and in no random bytes."""

_WIDE = "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"
_COLOUR = re.compile(rb"\x1b\[[0-9;]*m")
_BLANK = " \t\v\f\u00a0\u200b\u2060\ufeff"


def said(data: bytes) -> bytes:
    """Return the text in UTF-8, with ``\\n`` between its lines and no blanks around them; other bytes as they are."""
    text = _narrow(data).removeprefix(codecs.BOM_UTF8)
    if not (_is_marked(text) or _is_ascii_text(text)):
        return data
    text = _COLOUR.sub(b"", text).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    lines = [line.strip(_BLANK) for line in text.decode("utf-8", "surrogateescape").split("\n")]
    if _is_marked(text):  # a certificate is read by others, who take no blank line in it
        lines = [*filter(None, lines), ""]
    return "\n".join(lines).encode("utf-8", "surrogateescape")


def unquoted(text: str) -> str:
    """Return the text without blanks around it, and without one pair of quotes that holds all of it."""
    text = text.strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" and text[0] not in text[1:-1]:
        return text[1:-1].strip()
    return text


def _narrow(data: bytes) -> bytes:
    """Return text of two or four bytes a character in UTF-8."""
    for encoding in reversed(_WIDE):  # the mark of UTF-16 is the beginning of that of UTF-32
        try:
            text = data.decode(encoding).removeprefix("\ufeff").encode()
        except UnicodeError:
            continue
        if _is_marked(text) or (text and _is_ascii_text(text)):
            return text
    return data


def _is_marked(text: bytes) -> bool:
    return re.search(rb"rc1\.\d{9,12}\.|-----BEGIN [A-Z]", text) is not None


def _is_ascii_text(text: bytes) -> bool:
    return text.isascii() and all(byte >= 32 or byte in b"\t\r\n\x1b" for byte in text)

"""The keys that earlier releases made of a secret's file.

Release 0.1 took a file as it was, with its quotes, byte order mark and inner CRLFs. Credentials that it has signed with
that key stay valid. Releases 0.2 to 0.11 also read UTF-16 and UTF-32, and ignored colour codes and invisible spaces.
Such a file is now refused, and `convert_file` rewrites it.
"""

import base64
import codecs
import re

_WIDE = "utf-32-be", "utf-32-le", "utf-16-be", "utf-16-le"
"""UTF-32 comes first, because its byte order mark starts with that of UTF-16."""

_COLOUR = re.compile(rb"\x1b\[[0-9;]*m")
_BLANK = " \t\v\f\u00a0\u200b\u2060\ufeff"
_KEPT = "# Also accepted until the next rotation, for credentials from before this file was converted: "


def verbatim_material(data: bytes) -> bytes | None:
    """Return the single key that 0.1 made of a file, or of the one that it was converted from. None for key lines."""
    if kept := re.search(_KEPT.encode() + rb"((?:[0-9A-F]{2})+)", data):
        return base64.b16decode(kept[1])
    if not _is_ascii_text(data) or b"\x1b" in data:
        return data
    has_key_lines = any(line.strip().startswith(b"rc1.") for line in data.split(b"\n"))
    return None if has_key_lines else data.strip()


def verbatim_comment(material: bytes) -> str:
    """Return the line by which a converted file keeps the result of `verbatim_material`."""
    return f"{_KEPT}{base64.b16encode(material).decode()}\n"


def converted(data: bytes) -> bytes | None:
    """Return the text that 0.2 to 0.11 read from a file, or None if they took it for a binary key."""
    text = _to_utf8(data).removeprefix(codecs.BOM_UTF8)
    if not (_is_marked(text) or _is_ascii_text(text)):
        return None
    text = _COLOUR.sub(b"", text).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    lines = [line.strip(_BLANK) for line in text.decode("utf-8", "replace").split("\n")]
    if _is_marked(text):
        lines = [*filter(None, lines), ""]
    return "\n".join(lines).encode()


def _to_utf8(data: bytes) -> bytes:
    for encoding in _WIDE:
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

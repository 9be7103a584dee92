"""A secret of each kind, saved in many ways. `secret_files.json` has the keys that release 0.11 reads from each.

This module uses only what that release has, so running it with that release on the path prints the record again.
"""

from __future__ import annotations

import base64
import codecs
import hashlib
import json
from collections.abc import Callable

from ringcast.errors import ConfigError
from ringcast.security.secret import Key, Secret

_RANDOM = hashlib.sha512(b"ringcast").digest()
_KEYS = Key(_RANDOM[:32], 1_795_344_000), Key(_RANDOM[32:], 1_795_344_001)

TEXTS = {
    "two keys": Secret(_KEYS).render(),
    "a key's line": f"{_KEYS[0].line()}\n",
    "a line without a date": f"{Key(_RANDOM[:32]).line()}\n",
    "hexadecimal": f"{_RANDOM[:32].hex()}\n",
    "base64 on two lines": base64.encodebytes(_RANDOM).decode(),
}

PLAIN: dict[str, Callable[[str], bytes]] = {
    "as it is": str.encode,
    "with a byte order mark": lambda text: text.encode("utf-8-sig"),
    "with Windows line ends": lambda text: text.replace("\n", "\r\n").encode(),
    "with both": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "with old Mac line ends": lambda text: text.replace("\n", "\r").encode(),
    "with blank lines": lambda text: ("\n\n" + text.replace("\n", "\n\n") + " \n").encode(),
    "indented, with blanks behind": lambda text: text.replace("\n", " \t\n    ").encode(),
    "with a note in another language": lambda text: f"# cl\u00e9\u00a0: prod\n{text}".encode(),
    "without an end": lambda text: text.rstrip().encode(),
    "in quotes": lambda text: "".join(f'"{line}"\n' for line in text.splitlines()).encode(),
}
"""These need no conversion."""

OTHER: dict[str, Callable[[str], bytes]] = {
    "by PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "as UTF-16 the other way round": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "as UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "as UTF-32": lambda text: text.encode("utf-32"),
    "as UTF-32 without a mark": lambda text: text.encode("utf-32-be"),
    "with a note in Windows-1252": lambda text: f"# Schl\u00fcssel\n{text}".encode("cp1252"),
    "with two marks": lambda text: f"\ufeff{text}".encode("utf-8-sig"),
    "in colour": lambda text: f"\x1b[32m{text}\x1b[0m".encode(),
    "with a space that does not break": lambda text: text.replace("\n", "\u00a0\n").encode(),
    "with a space of no width": lambda text: f"\u200b{text}".encode(),
    "with a form feed": lambda text: f"{text}\f".encode(),
    "with a NUL": lambda text: f"{text}\0".encode(),
}

FILES = {f"{kind}, {how}": save(text) for kind, text in TEXTS.items() for how, save in (PLAIN | OTHER).items()} | {
    f"binary, after {start!r}": start + _RANDOM + b"\r\n"
    for start in (b"", b" ", b"\r\n", b"#", b"\0\0", codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF32_BE)
}


def accepted_keys(data: bytes) -> str:
    """Return the ids of the keys in a file, the signing one first. Return nothing if it is refused."""
    try:
        return " ".join(key.id for key in Secret.parse(data, "it").accepted)
    except ConfigError:
        return ""


if __name__ == "__main__":
    print(json.dumps({name: accepted_keys(data) for name, data in FILES.items()}, indent=1))

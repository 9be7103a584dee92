"""Reads the files of secrets, credentials, certificates and tokens, which are UTF-8 text or a raw binary key.

A byte order mark, the kind of line ends and blanks around a line change nothing. Text in any other form is refused,
because it would pass for a binary key, and so silently be another secret.
"""

import re
import shlex
import sys
from pathlib import Path

from ringcast.errors import ConfigError
from ringcast.legacy.secret_files import converted

_MARK = re.compile(r"rc1\.\d{9,12}\.|-----BEGIN [A-Z]", re.ASCII)
"""Occurs in the files that ringcast writes, and not in random bytes."""


def normalised(data: bytes, what: str, path: Path | None = None, *, is_token: bool = False) -> bytes:
    """Return text with stripped lines and Unix line ends, and a binary key unchanged.

    Args:
        data: The content of a file, or an argument.
        what: The source's name in error messages.
        path: The file, if there is one.
        is_token: Whether it is an HTTP token, whose text a conversion must not replace by a line of a key.

    Raises:
        ConfigError: If the data is text, but not plain UTF-8.
    """
    if (text := _plain_text(data)) is not None:
        return text.encode()
    if converted(data) is None:
        return data
    command = [sys.executable, "-m", "ringcast.legacy.convert_file", *(["--token"] if is_token else [])]
    how = "Write it to a private FILE, convert that" if path is None else "Convert it in place"
    raise ConfigError(
        f"{what} is not plain UTF-8 text: it is in another encoding, such as UTF-16, or has invisible characters. "
        f"{how} with `{shlex.join([*command, str(path or 'FILE')])}`, which keeps its keys"
    )


def _plain_text(data: bytes) -> str | None:
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return None
    lines = [line.strip(" \t") for line in re.split(r"\r\n?|\n", text)]
    if _MARK.search(text) is None:  # A key of the user's own making, in which each character counts.
        return "\n".join(lines) if text.isascii() and all(map(_is_visible, lines)) else None
    if not all(_is_visible(line) or line.startswith("#") for line in lines):
        return None
    return "".join(f"{line}\n" for line in lines if line)  # PEM parsers reject blank lines.


def _is_visible(line: str) -> bool:
    return line.replace("\t", " ").isprintable()

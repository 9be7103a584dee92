"""The file format of ``ringcast checkpoints backup``. No I/O.

A backup is ASCII text: a header, one line of JSON for each checkpoint, and the SHA-256 digest of those lines. Values
keep their stored form, in base64, so neither a backup nor a restore needs the application's classes.
"""

import base64
import hashlib
import json
import re
from collections.abc import Iterable
from typing import NamedTuple

from .table import TOTAL_BYTES_MAX, VALUE_BYTES_MAX

BACKUP_BYTES_MAX = 8 * TOTAL_BYTES_MAX
"""Leaves room for base64, the actors' names, and a table that merges have taken past its limit."""

CHECKPOINT_NAME = re.compile("[0-9a-f]{32}")

_HEADER = "ringcast checkpoints, format 1"
_WRITER_MAX = 1 << 62


class SavedCheckpoint(NamedTuple):
    """One checkpoint in a backup.

    Attributes:
        name: The checkpoint's name, which is a hash.
        actor: The name of its actor, if that is known.
        writer: The `CheckpointTerm.writer` that a restore has to exceed.
        value: The encoded value.
    """

    name: str
    actor: str | None
    writer: int
    value: bytes


def encode_backup(checkpoints: Iterable[SavedCheckpoint]) -> str:
    """Return the content of a backup file."""
    lines = [_HEADER]
    for saved in checkpoints:
        lines.append(json.dumps([saved.name, saved.actor, saved.writer, base64.b64encode(saved.value).decode()]))
    return "\n".join([*lines, _digest_of(lines), ""])


def decode_backup(data: bytes) -> list[SavedCheckpoint]:
    """Return the checkpoints in a backup file. Raise `ValueError` unless all of it is intact."""
    # An editor or a copy through the clipboard may have added a byte order mark or white space.
    text = data.decode("utf-8-sig", errors="replace")
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    if lines[:1] != [_HEADER]:
        raise ValueError("it is not a backup of checkpoints, is damaged, or comes from a later release of ringcast")
    if lines[-1] != _digest_of(lines[:-1]):
        raise ValueError("it is damaged or incomplete")
    return [_decode_line(line) for line in lines[1:-1]]


def _decode_line(line: str) -> SavedCheckpoint:
    match json.loads(line):
        # The name becomes part of a file's name on each holder.
        case [str(name), str() | None as actor, int(writer), str(encoded)] if CHECKPOINT_NAME.fullmatch(name):
            value = base64.b64decode(encoded, validate=True)
            if writer < _WRITER_MAX and len(value) <= VALUE_BYTES_MAX:
                return SavedCheckpoint(name, actor, writer, value)
        case _:
            pass
    raise ValueError("it contains an invalid checkpoint")


def _digest_of(lines: list[str]) -> str:
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()

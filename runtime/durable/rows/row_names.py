"""Conversion between an actor's class and key and the name of its row.

Names are JSON, which is readable and unambiguous: ``["bank.Account","ann"]``. Key parts without a JSON type are tagged.
A key too long for a database index is replaced by a digest and cannot be recovered.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any
from uuid import UUID

from ....actors.keys import plain_key

_quoted, _text = json.encoder.encode_basestring_ascii, json.encoder.encode_basestring
"""Give the same as `json.dumps` for a text, with and without ``ensure_ascii``, in a fifth of the time."""

ROW_BYTES_MAX = 1500
"""Maximum bytes of a row name. PostgreSQL indexes at most 2,700 for the name and a reply key together."""

REPLY_BYTES_MAX = 1000

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def row_id(class_name: str, key: Any) -> str:
    """Return the name of an actor's row.

    Args:
        class_name: The class name used in rows.
        key: A key that `check_key` accepts, or the key of a spawned actor.
    """
    written = key if type(key) is int else _text(key) if type(key) is str else _encode(_plain(plain_key(key)))
    text = f"[{_text(class_name)},{written}]"  # a list is much slower
    try:
        if len(text.encode()) <= ROW_BYTES_MAX:
            return text
    except UnicodeEncodeError:  # a lone surrogate, which no store takes
        text = json.dumps([class_name, _plain(plain_key(key))], separators=(",", ":"))
        if len(text) <= ROW_BYTES_MAX:
            return text
    digest = hashlib.blake2b(text.encode(), digest_size=32).hexdigest()
    return json.dumps([class_name, {"digest": digest}], separators=(",", ":"))


def row_prefix(class_name: str) -> str:
    """Return the text with which the names of a class's rows begin."""
    return row_id(class_name, 0).removesuffix("0]")


def actor_of_row(id: str) -> tuple[str, Any] | None:
    """Return a row's class name and key; None if the name holds a digest or is malformed."""
    try:
        class_name, key = json.loads(id)
        return str(class_name), _key(key)
    except (TypeError, ValueError):
        return None


def class_of_row(id: str) -> str:
    """Return a row's class name, even if its key cannot be recovered. A malformed name is returned whole."""
    try:
        return str(json.loads(id)[0])
    except (TypeError, ValueError, LookupError):
        return id


def tuple_key(text: str) -> Any:
    """Parse a tuple key as it is written in a row's name, or raise `ValueError`."""
    if not isinstance(parts := json.loads(text), list):
        raise ValueError("the name is not a JSON array")
    return _key(parts)


def reply_key(method: str, key: str) -> str:
    """Return the storage key of a reply, built from the method and the caller's idempotency key."""
    text = f"{method} {_quoted(key)}"  # a method's name holds no blank
    if len(text) <= REPLY_BYTES_MAX:
        return text
    return f"{method} {hashlib.blake2b(text.encode(), digest_size=32).hexdigest()}"


def _plain(key: Any) -> Any:
    if isinstance(key, tuple):
        return [_plain(part) for part in key]  # pyright: ignore[reportUnknownVariableType]
    if isinstance(key, bytes):
        return {"bytes": key.hex()}
    if isinstance(key, UUID):
        return {"uuid": key.hex}
    return str(key) if isinstance(key, str) else int(key)


def _key(plain: Any) -> Any:
    match plain:
        case list():
            return tuple(_key(part) for part in plain)  # pyright: ignore[reportUnknownVariableType]
        case {"bytes": str(text)}:
            return bytes.fromhex(text)
        case {"uuid": str(text)}:
            return UUID(text)
        case str() | int():
            return plain
        case _:
            raise ValueError(f"{plain!r} cannot be part of a key")

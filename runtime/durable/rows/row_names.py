"""Conversion between an actor's class and key and the name of its row.

Names are JSON, which is readable and unambiguous: ``["bank.Account","ann"]``. Key parts without a JSON type are tagged.
A key too long for a database index is replaced by a digest and cannot be recovered.
"""

import hashlib
import json
from typing import Any
from uuid import UUID

from ....actors.keys import plain_key

# These give the same as `json.dumps` for a string, with and without ``ensure_ascii``, in a fifth of the time.
_quote_as_ascii = json.encoder.encode_basestring_ascii
_quote = json.encoder.encode_basestring

ROW_BYTES_MAX = 1500
"""Maximum bytes of a row name. PostgreSQL indexes at most 2,700 for the name and a reply key together."""

REPLY_BYTES_MAX = 1000
"""Maximum bytes of a reply key."""

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def row_id(class_name: str, key: Any) -> str:
    """Return the name of an actor's row.

    Args:
        class_name: The class name used in rows.
        key: A key that `check_key` accepts, or the key of a spawned actor.
    """
    key_json: int | str
    if type(key) is int:
        key_json = key
    elif type(key) is str:
        key_json = _quote(key)
    else:
        key_json = _encode(_key_to_json(plain_key(key)))
    name = f"[{_quote(class_name)},{key_json}]"  # Encoding a list would be much slower.

    try:
        if len(name.encode()) <= ROW_BYTES_MAX:
            return name
    except UnicodeEncodeError:  # No store accepts a lone surrogate, so escape all that is not ASCII.
        name = json.dumps([class_name, _key_to_json(plain_key(key))], separators=(",", ":"))
        if len(name) <= ROW_BYTES_MAX:
            return name
    return json.dumps([class_name, {"digest": _digest(name)}], separators=(",", ":"))


def row_prefix(class_name: str) -> str:
    """Return the text with which the names of a class's rows begin."""
    return row_id(class_name, 0).removesuffix("0]")


def row_prefixes(class_name: str) -> list[str]:
    """Return `row_prefix`, and that of the rows with a digest or a lone surrogate if theirs differs, being ASCII."""
    return list(dict.fromkeys([row_prefix(class_name), f"[{_quote_as_ascii(class_name)},"]))


def actor_of_row(id: str) -> tuple[str, Any] | None:
    """Return a row's class name and key; None if the name holds a digest or is malformed."""
    try:
        class_name, key = json.loads(id)
        return str(class_name), _key_from_json(key)
    except TypeError, ValueError:
        return None


def class_of_row(id: str) -> str:
    """Return a row's class name, even if its key cannot be recovered. A malformed name is returned whole."""
    try:
        return str(json.loads(id)[0])
    except TypeError, ValueError, LookupError:
        return id


def tuple_key(text: str) -> Any:
    """Parse a tuple key as it is written in a row's name, or raise `ValueError`."""
    parts = json.loads(text)
    if not isinstance(parts, list):
        raise ValueError("a stored row's name is malformed: its tuple key is not a JSON array")
    return _key_from_json(parts)


def reply_key(method: str, key: str) -> str:
    """Return the storage key of a reply, built from the method and the caller's idempotency key."""
    text = f"{method} {_quote_as_ascii(key)}"  # This is unambiguous, because a method's name has no space.
    if len(text) <= REPLY_BYTES_MAX:
        return text
    return f"{method} {_digest(text)}"


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=32).hexdigest()


def _key_to_json(key: Any) -> Any:
    if isinstance(key, tuple):
        return [_key_to_json(part) for part in key]  # pyright: ignore[reportUnknownVariableType]
    if isinstance(key, bytes):
        return {"bytes": key.hex()}
    if isinstance(key, UUID):
        return {"uuid": key.hex}
    return str(key) if isinstance(key, str) else int(key)


def _key_from_json(data: Any) -> Any:
    match data:
        case list():
            return tuple(_key_from_json(part) for part in data)  # pyright: ignore[reportUnknownVariableType]
        case {"bytes": str(text)}:
            return bytes.fromhex(text)
        case {"uuid": str(text)}:
            return UUID(text)
        case str() | int():
            return data
        case _:
            raise ValueError(f"a stored row's name is malformed: {data!r} cannot be part of a key")

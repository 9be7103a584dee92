"""The form in which values travel to and from workers.

An argument or a result is passed around as a *payload*, whose type says what it is:

    None, bool, int, float, str   the value itself, so that a chunk of numbers is serialized in one step
    bytes                         a serialized value
    list                          [bytes or the handle of a file, handles of the kept values that it refers to…]
    dict                          {"error": a failure in wire form, …}; only as a result
"""

from typing import Any, NamedTuple

type Payload = Any

type Classes = dict[type, tuple[int, bytes]]
"""A cache of classes that have been pickled by value."""

NUMBERS = frozenset({type(None), bool, int, float})
"""The types that are always their own payload."""

PAYLOAD_BYTES = 64
"""The memory counted for a payload in addition to its content."""

ERROR_BYTES = 4096
"""The memory counted for an exception with its traceback."""

FILE_BYTES = 1 << 16
"""A serialized value of this size or more becomes a file."""

CHUNK_BYTES = 1 << 20
"""The most bytes of arguments or of results that a chunk of tasks should have."""


def handles_in(payload: Payload) -> list[str]:
    """Return the handles of the files that are needed to load a payload."""
    if payload.__class__ is not list:
        return []
    return [part for part in payload if type(part) is str]


def file_in(payload: Payload) -> str | None:
    """Return the handle of a payload's own file, if it has one."""
    if payload.__class__ is list and type(payload[0]) is str:
        return payload[0]
    return None


def kept_in(payload: Payload) -> list[str]:
    """Return the handles of the kept values that a payload refers to."""
    if payload.__class__ is not list:
        return []
    handles: list[str] = payload[1:]
    return handles


class Proxy(NamedTuple):
    """Among the holds of a task, a manager's proxy in its arguments. It works only on the submitter's node."""

    value: object

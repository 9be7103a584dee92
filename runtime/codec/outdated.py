"""Stand-ins that `migrate` receives for stored records whose class is gone or has other fields now.

They cannot be stored. A `migrate` that overlooks one therefore fails, instead of turning a record into a dict for good.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any, NoReturn

from ringcast.errors import CodecError

from ...actors.naming import find_class
from .extensions import Code
from .records import content_of, put_together_record, restore_attributes, unknown_in


class Outdated:
    """A stored record as plain data, with the reason why it could not be rebuilt."""

    reason: str

    def refuse(self) -> NoReturn:
        """Raise the `CodecError` for an attempt to pack this stand-in."""
        raise CodecError(f"`migrate` has not converted {self!r:.100}: {self.reason}")


class _Fields(Outdated, dict[str, Any]):
    def __hash__(self) -> int:  # type: ignore[override]  # a frozen record may be a dict key or in a set
        return id(self)


class _Items(Outdated, tuple[Any, ...]):
    pass


class _MemberName(Outdated, str):
    pass


class _FlagValue(Outdated, int):
    pass


_PLAIN: dict[type, Any] = {dict: _Fields, list: _Items, tuple: _Items, str: _MemberName, int: _FlagValue}
"""Stand-ins for what a serializer has written."""


def outdated(code: int, parts: Any, error: CodecError) -> object:
    """Return the stand-in for a record that failed to decode with `error`. For most other values, raise `error`."""
    value: Outdated
    match code:
        case Code.FIELD | Code.REGISTERED | Code.ADAPTED if parts[-1].__class__ in _PLAIN:
            value = _PLAIN[parts[-1].__class__](parts[-1])
        case Code.DATACLASS | Code.STRUCT:
            value = _Fields(parts[1])
        case Code.MODEL:
            value = _Fields(parts[1]["__dict__"] | (parts[1].get("__pydantic_extra__") or {}))
        case Code.NAMEDTUPLE | Code.EXCEPTION:
            value = _Items(parts[1][0])
        case Code.ENUM if isinstance(parts[1], str):
            value = _MemberName(parts[1])
        case Code.ENUM if isinstance(parts[1], int):
            value = _FlagValue(parts[1])
        case _:
            raise error
    value.reason = str(error)
    return value


def renamed(classes: Iterable[type], code: int, parts: Any, error: CodecError) -> object:
    """Rebuild a record whose class is gone as the only one of `classes` that it fits; otherwise raise `error`."""
    name, content, *extras = parts
    fitting: list[object] = []
    for cls in classes if find_class(name) is None else ():
        with contextlib.suppress(Exception):
            if (content_of(cls) or [None])[0] == code and not unknown_in(code, cls, content):
                fitting.append(put_together_record(code, cls, content))
    if len(fitting) != 1:
        raise error
    if extras and "attributes" in extras[0]:
        restore_attributes(fitting[0], extras[0]["attributes"])
    return fitting[0]

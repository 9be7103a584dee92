"""Stand-ins that `migrate` receives for stored records whose class is gone or has other fields now.

They cannot be stored. A `migrate` that overlooks one therefore fails, instead of turning a record into a dict for good.
"""

import contextlib
import re
from collections.abc import Iterable
from typing import Any, NoReturn

from ringcast.errors import CodecError

from ...actors.naming import find_class
from .extensions import Code
from .recasting import BY_NAME, recast
from .record_kind import RecordKind, restore_attributes
from .records import kind_of


class Outdated:
    """A stored record as plain data, with the reason why it could not be rebuilt."""

    reason: str

    def refuse(self) -> NoReturn:
        """Raise the `CodecError` for an attempt to pack this stand-in."""
        raise CodecError(f"`migrate` has not converted a stored record: {self.reason}")


class StoredFields(Outdated, dict[str, Any]):
    """The fields of a stored record.

    Attributes:
        class_name: The name of the class that it was stored as, without its module; None if that is unknown.
    """

    class_name: str | None = None

    def __hash__(self) -> int:  # type: ignore[override]
        """Hash by identity: a frozen record may be a dict key or in a set."""
        return id(self)


class _Items(Outdated, tuple[Any, ...]):
    pass


class _MemberName(Outdated, str):
    pass


class _FlagValue(Outdated, int):
    pass


_PLAIN: dict[type, Any] = {dict: StoredFields, list: _Items, tuple: _Items, str: _MemberName, int: _FlagValue}
"""Stand-ins for what a serializer has written."""


def short_name(name: str) -> str:
    """Return the last part of a wire name, which is the class's ``__name__`` unless `named` has given another."""
    return re.split("[:.]", name.partition("[")[0])[-1]


def fields_of(fields: dict[str, Any], class_name: str | None) -> StoredFields:
    """Return the stand-in for a record with these fields."""
    found = StoredFields(fields)
    found.class_name = class_name
    found.reason = "these are the fields of a record"
    return found


def outdated(code: int, parts: Any, error: CodecError) -> object:
    """Return the stand-in for a record that failed to decode with `error`. For most other values, raise `error`."""
    value: Outdated
    match code:
        case Code.FIELD | Code.REGISTERED | Code.ADAPTED if parts[-1].__class__ in _PLAIN:
            value = _PLAIN[parts[-1].__class__](parts[-1])
        case Code.DATACLASS | Code.STRUCT:
            value = fields_of(parts[1], short_name(parts[0]))
        case Code.MODEL:
            value = fields_of(parts[1]["__dict__"] | (parts[1].get("__pydantic_extra__") or {}), short_name(parts[0]))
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
    """Rebuild a record whose class has moved as the only one of `classes` that it fits; otherwise raise `error`.

    A class of another ``__name__`` may mean something else, and is refused.
    """
    name, content, *extras = parts
    fitting: list[object] = []
    for cls in classes if find_class(name) is None else ():
        with contextlib.suppress(Exception):
            if (kind := kind_of(cls)) and (kind.code == code or _has_changed_library(kind, code, name)):
                own = content if kind.code == code else recast(content, kind)
                if not kind.unknown_in(own):
                    fitting.append(kind.restore(kind.corrected(own, extras[0] if extras else {})))
    if len(fitting) != 1 or short_name(type(fitting[0]).__name__) != short_name(name):
        raise error
    if extras and "attributes" in extras[0]:
        restore_attributes(fitting[0], extras[0]["attributes"])
    return fitting[0]


def _has_changed_library(kind: RecordKind, code: int, name: str) -> bool:
    return {kind.code, code} <= BY_NAME and kind.cls.__name__ == short_name(name)

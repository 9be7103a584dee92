"""Stand-ins that `migrate` receives for stored records whose class is gone or has other fields now.

They cannot be stored. A `migrate` that overlooks one therefore fails, instead of turning a record into a dict for good.
"""

from __future__ import annotations

from typing import Any, NoReturn

from ringcast.errors import CodecError

from .extensions import Code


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


def outdated(code: int, parts: Any, error: CodecError) -> Outdated:
    """Return the stand-in for a record that failed to decode with `error`. For any other value, raise `error`."""
    value: Outdated
    match code:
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

"""The `Context.log` of an isolated actor. Its node writes the lines, so they look like those of any other actor."""

import sys
from collections.abc import Callable, MutableMapping
from typing import Any, NoReturn, cast

import structlog

from ...workers.packing.packer import Packer
from ..actor_protocol import LOG

_PLAIN_TYPES = (str, bytes, int, float, bool, type(None))
_DEPTH_MAX = 8


def forwarding_logger(packer: Packer, send: Callable[[tuple[Any, ...]], None]) -> Any:
    """Return a structlog logger that sends its events to the node."""

    def forward(_: object, level: str, fields: MutableMapping[str, Any]) -> NoReturn:
        error = _exception_in(fields.pop("exc_info", None))
        send((LOG, level, _plain(dict(fields)), None if error is None else packer.dump_error(error)))
        raise structlog.DropEvent

    return structlog.make_filtering_bound_logger(0)(None, [forward], {})  # type: ignore[call-arg]


def _exception_in(exc_info: Any) -> BaseException | None:
    if isinstance(exc_info, BaseException):
        return exc_info
    if isinstance(exc_info, tuple):
        return cast("BaseException | None", exc_info[1])
    return sys.exception() if exc_info else None


def _plain(value: Any, depth: int = _DEPTH_MAX) -> object:
    """Return a value with text in place of its objects, for which the node would have to import their libraries."""
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]
    if kind in _PLAIN_TYPES:
        return value
    if isinstance(value, float):  # such as NumPy's, which JSON shows as a number
        return float(value)
    if depth and isinstance(value, dict):
        items = cast("dict[object, object]", value).items()
        return {name if type(name) in _PLAIN_TYPES else str(name): _plain(part, depth - 1) for name, part in items}
    if depth and kind in (list, tuple):
        parts = [_plain(part, depth - 1) for part in value]
        return parts if kind is list else tuple(parts)
    return _Shown(value)


class _Shown:
    """Looks like an object to the log's renderers: that of JSON uses `str`, and that of the console `repr`."""

    def __init__(self, value: object) -> None:
        self._str = str(value)
        self._repr = repr(value)

    def __str__(self) -> str:
        return self._str

    def __repr__(self) -> str:
        return self._repr

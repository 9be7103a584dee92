"""Structlog processors that escape log events for console and JSON output.

Keys, names, reasons and exception messages are untrusted. Escaping them (`printable`) prevents forged events and
terminal control sequences.
"""

import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TextIO, cast

from ringcast.interpreter.standard_library import change_message

from .printable import MARK, on_lines, on_one_line

if TYPE_CHECKING:
    import structlog

_MAX_DEPTH = 20
"""Maximum nesting depth of lists and dicts in JSON output; deeper values become strings."""

_SCALARS = (bool, int, float, type(None))

_QUOTES: dict[str, Callable[[str], str]] = {
    "exception": on_lines,
    "stack": lambda text: "\n".join(map(on_one_line, text.split("\n"))),
}
"""Escape functions for multi-line fields: a formatted traceback, and a stack, which holds only code locations."""


class _Escaped:
    """Wraps escaped text so that `repr` returns it unchanged."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


def quote_for_console(logger: object, method: str, event: structlog.typing.EventDict) -> Mapping[str, Any]:
    """Escape an event for the console, except ``exc_info``, which `print_traceback` handles."""
    shown = dict[str, Any]()
    for name, value in event.items():
        if name in _QUOTES or name == "event":
            value = _QUOTES.get(name, on_one_line)(str(value))
        elif isinstance(value, str):
            value = value if value.isprintable() else _Escaped(repr(value))
        elif name != "exc_info" and not isinstance(value, _SCALARS):
            value = _Escaped(on_one_line(repr(value)))
        shown[on_one_line(str(name))] = value
    return shown


def quote_for_json(logger: object, method: str, event: structlog.typing.EventDict) -> Mapping[str, Any]:
    """Escape an event for JSON output, including exception text, because log viewers may print the values raw."""
    return {on_one_line(str(name)): _quoted(value, _QUOTES.get(name, on_one_line)) for name, value in event.items()}


def _quoted(value: Any, quote: Callable[[str], str], depth: int = 0) -> Any:
    if isinstance(value, _SCALARS):
        return value
    if isinstance(value, dict) and depth < _MAX_DEPTH:
        parts = cast("dict[object, object]", value)
        return {on_one_line(str(name)): _quoted(part, quote, depth + 1) for name, part in parts.items()}
    if isinstance(value, (list, tuple)) and depth < _MAX_DEPTH:
        return [_quoted(part, quote, depth + 1) for part in cast("Sequence[object]", value)]
    return quote(str(cast("object", value)))


def exc_info_of(given: object) -> Any:
    """Return the triple that an event's ``exc_info`` stands for, or None."""
    if isinstance(given, tuple):
        given = cast("tuple[object, ...]", given)[1]
    elif not isinstance(given, BaseException) and given:
        given = sys.exception()
    return (type(given), given, given.__traceback__) if isinstance(given, BaseException) else None


def print_traceback(out: TextIO, raised: Any) -> None:
    """Print a traceback with the names, messages and notes of its exceptions escaped."""
    kind, error, frames = raised
    printed = traceback.TracebackException(kind, error, frames, compact=True)
    rest = [printed]
    while rest:
        one = rest.pop()
        _quote_texts(one)
        rest += [near for near in (one.__cause__, one.__context__, *(one.exceptions or ())) if near is not None]
    out.write("\n" + "".join(printed.format()).rstrip("\n"))


def _quote_texts(one: Any) -> None:
    """Escape the text of a `TracebackException` in place; the class has no hook for this."""
    change_message(one, on_lines)
    one.exc_type_qualname = one.exc_type_qualname and on_one_line(one.exc_type_qualname)
    one.exc_type_module = on_one_line(str(one.exc_type_module))
    notes: Any = one.__notes__
    if notes is not None:
        each = cast("list[object]", notes if isinstance(notes, list) else [notes])
        one.__notes__ = [MARK + on_lines(str(note)) for note in each]
    for name in ("text", "msg", "filename"):  # of a SyntaxError
        if isinstance(value := getattr(one, name, None), str):
            setattr(one, name, on_one_line(value.rstrip("\n")))

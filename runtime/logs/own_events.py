"""Keeps structlog's events for ``ringcast logs``.

Most of them reach no `logging` handler, yet they quote the application's errors and values. So they are kept as the
filters and formatters of the logger ``ringcast`` would leave them.
"""

import contextlib
import logging
from collections.abc import Callable, Mapping
from io import StringIO
from typing import Any

from .filtering import Verdicts, ask_filters
from .keeping import LineKeeper, current_keeper, kept_by
from .printable import without_colours
from .quoting import exc_info_of, print_traceback
from .records import outlets_of

_SHOWN_APART = ("event", "level", "timestamp", "exc_info", "node", "actor")
"""The fields of an event that do not follow its text as ``name=value``."""


def keep_event(method: str, event: Mapping[str, Any], shown: Callable[[object], str]) -> None:
    """Keep an event that is about to be rendered. `shown` makes a text of a value, as the renderer will."""
    with contextlib.suppress(Exception):  # The `__str__` of a field may raise.
        keeper = current_keeper(event)
        if keeper is None:
            return
        title = str(event.get("event"))
        text = StringIO()
        text.write(title)
        for name, value in event.items():
            if name not in _SHOWN_APART or (name == "node" and value != keeper.origin.node):
                word = value if isinstance(value, str) else shown(value)
                text.write(f" {name}={word!r}" if len(word.split()) != 1 else f" {name}={word}")
        if raised := exc_info_of(event.get("exc_info")):
            print_traceback(text, raised)
        # The title of one of the application's own events may be any text.
        is_by_node = "node" in event and "trace" not in event
        keep_filtered(keeper, _level_of(method), text.getvalue(), event, otherwise=title if is_by_node else None)


def keep_rendered(method: str, line: str | bytes, fields: Mapping[str, Any]) -> None:
    """Keep an event as the application's own processors have rendered it."""
    with contextlib.suppress(Exception):  # They may have returned anything.
        if (keeper := current_keeper(fields)) is not None:
            text = without_colours(line if isinstance(line, str) else line.decode(errors="backslashreplace"))
            keep_filtered(keeper, _level_of(method), text, fields, otherwise=text)


def keep_filtered(
    keeper: LineKeeper, level: int, text: str, fields: Mapping[str, Any], *, otherwise: str | None
) -> None:
    """Keep what the filters and formatters would leave of a text, or `otherwise` if they cannot be asked."""
    try:
        with kept_by(None):  # A filter may log.
            left = _filtered(level, text, fields)
    except Exception:
        left = otherwise
    if left is not None:
        keeper.keep(level, left)


def _filtered(level: int, text: str, fields: Mapping[str, Any]) -> str | None:
    logger = logging.getLogger("ringcast")
    handlers = list(outlets_of(logger))
    if not handlers and not logger.filters:
        return text
    record = logger.makeRecord(logger.name, level, __file__, 0, text, (), None, extra={"ringcast": dict(fields)})
    taken = ask_filters(logger, record)
    if taken is None:
        return None
    verdicts = Verdicts(taken)
    for handler in handlers:
        verdicts.ask(handler, taken)
    return None if verdicts.has_objection() else verdicts.text()


def _level_of(method: str) -> int:
    return logging.ERROR if method == "exception" else logging.getLevelNamesMapping().get(method.upper(), logging.INFO)

"""Passes errors on to the standard `logging` module, where applications and error trackers collect them."""

import importlib
import logging
import sys
from collections.abc import Mapping
from io import StringIO
from typing import Any

from .printable import on_one_line
from .quoting import exc_info_of, print_traceback
from .redaction import ProcessedError
from .reporters import handlers_of, reporting_to, with_guarded_handlers
from .sentry import active_sdk

LEVELS = {"warning": logging.WARNING, "error": logging.ERROR, "exception": logging.ERROR, "critical": logging.CRITICAL}

_SUBJECTS = ("actor", "method", "handler", "task", "node", "error", "why", "reason")
"""The fields that are part of a record's message. All fields are in its attribute ``ringcast``."""

logging.getLogger("ringcast").addHandler(logging.NullHandler())  # or `logging` would print each error once more


def relay(name: str, method: str, event: str, fields: Mapping[str, Any]) -> bool:
    """Log an event of level warning or above; return whether a handler has printed it to stderr.

    Args:
        name: The logger's name.
        method: ``warning``, ``error``, ``exception`` or ``critical``.
        event: The fixed text of the event.
        fields: Its values, perhaps with ``exc_info``.
    """
    logger = logging.getLogger(name)
    level = LEVELS[method]
    if not logger.isEnabledFor(level):
        return False
    record = _record(logger, level, event, {"exc_info": method == "exception", **fields})
    raised = record.exc_info
    handlers = [one for one in handlers_of(logger) if one.level <= level and not isinstance(one, logging.NullHandler)]
    if handlers and raised is not None:  # formatters use this text, in which a caller's input cannot forge a line
        print_traceback(printed := StringIO(), raised)
        record.exc_text = printed.getvalue().lstrip("\n")
    with_guarded_handlers(logger).handle(record)
    if not logger.filter(record):
        return False
    if level >= logging.ERROR and _sentry_ignores_records():
        _make_sentry_event(record)
    return any(getattr(one, "stream", None) is sys.stderr and one.filter(record) for one in handlers)


def relay_past_handlers(
    name: str, method: str, event: str, fields: Mapping[str, Any], processed: ProcessedError
) -> None:
    """Tell only Sentry of an error that structlog has given to the handlers, unless a processor has redacted it.

    `processed` is what the handlers have got. The other arguments are those of `relay`.
    """
    # Version 2 ignores records only if the application has asked for that. An event from here would overrule it, and
    # contain what its structlog processors have removed.
    if not _sentry_ignores_records() or active_sdk().VERSION.startswith("2."):
        return
    values = {"exc_info": method == "exception", **fields}
    raised = exc_info_of(values["exc_info"])
    intact_fields = processed.intact_fields(event, None if raised is None else raised[1], values)
    if intact_fields is None:
        return
    logger = logging.getLogger(name)
    level = LEVELS[method]
    record = _record(logger, level, event, intact_fields)
    if level >= logging.ERROR and logger.isEnabledFor(level) and logger.filter(record):
        _make_sentry_event(record)


def would_relay(name: str, event: str, fields: Mapping[str, Any]) -> bool:
    """Return whether the level and the filters of a logger would let an error pass."""
    logger = logging.getLogger(name)
    return logger.isEnabledFor(logging.ERROR) and bool(logger.filter(_record(logger, logging.ERROR, event, fields)))


def relay_to_sentry(name: str, event: str, fields: Mapping[str, Any]) -> None:
    """Make a Sentry event of an error that another process logs."""
    _make_sentry_event(_record(logging.getLogger(name), logging.ERROR, event, fields))


def _record(logger: logging.Logger, level: int, event: str, fields: Mapping[str, Any]) -> logging.LogRecord:
    values = dict(fields)
    raised = exc_info_of(values.pop("exc_info", None))
    names = [name for name in _SUBJECTS if values.get(name)]
    if "task" in names and "method" not in names:
        names.remove("task")  # This is an actor's asyncio task, not a job's.
    subjects = ", ".join(f"{name}={on_one_line(str(values[name]))}" for name in names)
    # Error trackers group records by the message without its arguments.
    text, args = (
        (on_one_line(event).replace("%", "%%") + " (%s)", (subjects,)) if subjects else (on_one_line(event), ())
    )
    return logger.makeRecord(logger.name, level, __file__, 0, text, args, raised, extra={"ringcast": values})


def _sentry_ignores_records() -> bool:
    """Return whether the application uses Sentry, and that makes no event of a log record by itself.

    From version 3, its SDK turns records into events only on request. But the runtime has caught these exceptions in
    the application's place, so they would otherwise never show as crashes.
    """
    sentry = active_sdk()
    if sentry is None:
        return False
    integration = sentry.get_client().get_integration("logging")
    return integration is None or getattr(integration, "_event_handler", True) is None


def _make_sentry_event(record: logging.LogRecord) -> None:
    with reporting_to("Sentry"):
        importlib.import_module("sentry_sdk.integrations.logging").EventHandler().handle(record)

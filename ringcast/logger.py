"""Lazy structlog loggers.

Importing structlog takes about 0.1 s, so its import and configuration are deferred until the first log event. A
starting node calls `load` while it waits to discover peers.

Events go through the application's structlog configuration if there is one, and otherwise through ringcast's own.
Errors also go to the `logging` module, unless structlog sends them there. So do the warnings of `relaying_warnings`.

A node's warnings, and the errors that its store causes, follow the rule in `repeated_lines`.
"""

import contextlib
import importlib
import random
import sys
import time
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import partial, partialmethod
from threading import Lock
from types import MappingProxyType
from typing import Any, NamedTuple, Self

from ringcast._timing.repeated_lines import repeated_lines
from ringcast.errors import StoreError

__all__ = [
    "Logger",
    "before_first",
    "event_fields",
    "get_logger",
    "load",
    "recent_warnings",
    "set_default_config",
    "set_keeper",
    "set_relay",
]

_waiting: list[Callable[[], None]] = []
_default_config: Callable[[], dict[str, Any]] | None = None
_relay: Callable[[Any, LoggedError], None] | None = None
_keeper: Callable[[str, str | bytes, Mapping[str, Any]], None] | None = None
_configuring = Lock()
"""Keeps one thread from logging while another is configuring structlog."""

event_fields: ContextVar[Mapping[str, Any]] = ContextVar("ringcast_event_fields", default=MappingProxyType({}))
"""Those of the warning or error that is being written. They tell its node and its actor once it is only a text."""

WARNINGS_KEPT = 50
_KEPT_LEVELS = {"warning": "warning", "error": "error", "exception": "error", "critical": "critical"}


class LoggedError(NamedTuple):
    """A call of `method`, such as ``error`` or ``exception``, on the logger with the name `logger`."""

    logger: str
    method: str
    event: Any
    args: tuple[Any, ...]
    fields: dict[str, Any]
    bound_fields: dict[str, Any]


class LoggedWarning(NamedTuple):
    """The last of `times` equal events of level warning or above."""

    at: float
    level: str
    event: str
    actor: str | None
    why: str
    times: int
    kind: str = ""
    """The handler and the exception's class. Events that differ in these are not equal."""


_warnings: dict[tuple[object, str, str | None, str], LoggedWarning] = {}
"""By node, event, actor and kind, oldest first. They are kept here because the application may configure structlog."""


class Logger:
    """A proxy that creates a bound structlog logger on first use."""

    __slots__ = ("_bound", "_follows_application", "_name", "_relays_warnings", "_values")

    def __init__(self, name: str, values: dict[str, Any]) -> None:
        self._name = name
        self._values = values
        self._bound: Any = None
        self._follows_application = False
        self._relays_warnings = False

    def bind(self, **values: Any) -> Self:
        """Return a logger with these values bound in addition."""
        return type(self)(self._name, {**self._values, **values})

    def relaying_warnings(self) -> Self:
        """Return a logger whose warnings go to the `logging` module too, for the few that may precede a crash."""
        logger = self.bind()
        logger._relays_warnings = True
        return logger

    def __getattr__(self, name: str) -> Any:
        """Delegate ``info``, ``warning`` and all other attributes to the structlog logger."""
        if self._bound is None:
            load()
        import structlog

        is_configured = structlog.is_configured()
        if self._bound is None or is_configured != self._follows_application:
            if is_configured or _default_config is None:
                logger = structlog.get_logger(self._name)
            else:
                config = _default_config()
                logger = structlog.wrap_logger(config.pop("logger_factory")(), **config)
            bound = logger.bind(**self._values)
            output = getattr(bound, "_logger", None)
            if isinstance(output, (structlog.PrintLogger, structlog.WriteLogger, structlog.BytesLogger)):
                bound._logger = _BestEffort(output, self._values)
            self._bound = bound
            self._follows_application = is_configured
        return partial(self._log, name) if name in _KEPT_LEVELS else getattr(self._bound, name)

    def _log(self, method: str, /, event: Any = None, *args: Any, **fields: Any) -> None:
        """Log an event of level warning or above."""
        values = {**self._values, **fields}
        write = partial(self._write, method, event, args, fields)
        if "trace" in self._values:  # what the application logs by `context.log`
            write()
        else:
            _keep(method, event, values)
            write_sparingly(self._name, method, event, values, write)

    def _write(self, method: str, event: Any, args: tuple[Any, ...], fields: dict[str, Any], **more: Any) -> None:
        fields = fields | more
        token = event_fields.set(self._values | fields)
        try:
            if (method == "warning" and not self._relays_warnings) or _relay is None:
                getattr(self._bound, method)(event, *args, **fields)
            else:
                _relay(self._bound, LoggedError(self._name, method, event, args, fields, self._values))
        finally:
            event_fields.reset(token)


def write_sparingly(name: str, method: str, event: Any, values: dict[str, Any], write: Callable[..., None]) -> None:
    """Call `write` now, or later with the field ``skipped``, or not at all; see `repeated_lines`.

    Always written are errors that are not the store's, lines that have passed the rule already and so have ``skipped``,
    and those of discovery, which logs each change of its state once.
    """
    is_sparing = method == "warning" or (method == "error" and isinstance(values.get("exc_info"), StoreError))
    if is_sparing and name == "ringcast" and "node" in values and "skipped" not in values:
        kind = event, _kind(values)
        repeated_lines.offer(values["node"], kind, lambda skipped: write(skipped=skipped) if skipped else write())
    else:
        write()


def _kind(values: dict[str, Any]) -> str:
    """Return the handler and the exception's class, if an event has them."""
    error = values.get("exc_info")
    return f"{values.get('handler') or ''} {type(error).__name__ if isinstance(error, BaseException) else ''}".strip()


def _keep(method: str, event: str, values: dict[str, Any]) -> None:
    """Keep the text of an event for reports."""
    actor = str(values["actor"])[:1000] if values.get("actor") else None
    handler = values.get("handler")
    why = _cause(values)
    kind = _kind(values)
    earlier = _warnings.pop(key := (values.get("node"), event, actor, kind), None)
    times = 1 if earlier is None else earlier.times + 1
    why = f"{handler}: {why}" if handler else why
    _warnings[key] = LoggedWarning(time.time(), _KEPT_LEVELS[method], event, actor, why[:1000], times, kind)
    for oldest in list(_warnings)[:-WARNINGS_KEPT]:
        _warnings.pop(oldest, None)


class _BestEffort:
    """Wraps one of structlog's file loggers, and drops the lines that it cannot write."""

    def __init__(self, output: Any, values: dict[str, Any]) -> None:
        self._output = output
        self._values = values

    def _write(self, method: str, message: str | bytes) -> None:
        if _keeper is not None:
            _keeper(method, message, self._values)
        with contextlib.suppress(OSError, ValueError):
            self._output.msg(message)

    debug = partialmethod(_write, "debug")
    info = msg = partialmethod(_write, "info")
    warning = partialmethod(_write, "warning")
    error = exception = partialmethod(_write, "error")
    critical = partialmethod(_write, "critical")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._output, name)


def set_default_config(config: Callable[[], dict[str, Any]]) -> None:
    """Set the function that returns ringcast's own configuration, as arguments of `structlog.configure`."""
    global _default_config
    _default_config = config


def set_relay(relay: Callable[[Any, LoggedError], None]) -> None:
    """Have errors written by ``relay(bound structlog logger, error)``."""
    global _relay
    _relay = relay


def set_keeper(keep: Callable[[str, str | bytes, Mapping[str, Any]], None]) -> None:
    """Call ``keep(method, line, bound fields)`` for each event that the application's structlog writes to a file."""
    global _keeper
    _keeper = keep


def _cause(values: dict[str, Any]) -> str:
    cause = next((values[name] for name in ("why", "error", "reason", "exc_info", "where") if name in values), "")
    try:
        return f"{type(cause).__name__}: {cause}" if isinstance(cause, BaseException) else str(cause)
    except Exception:  # the application's `__str__` failed
        return type(cause).__name__


def recent_warnings(node: str) -> list[LoggedWarning]:
    """Return the kept warnings of a node, latest first."""
    return [warning for key, warning in reversed(_warnings.copy().items()) if key[0] == node]


def get_logger(name: str) -> Any:
    """Return the structlog logger of this name."""
    return Logger(name, {})


def before_first(configure: Callable[[], None]) -> None:
    """Run `configure` before the first log event, or now if structlog is already imported."""
    _waiting.append(configure)
    if "structlog" in sys.modules:
        load()


def load() -> None:
    """Import structlog and run any pending configuration."""
    if "rich.style" not in sys.modules:  # structlog imports it, which draws from the application's generator
        importlib.import_module("rich.color")  # the slow part, during which other threads may draw
        state = random.getstate()
        importlib.import_module("rich.style")
        random.setstate(state)
    importlib.import_module("structlog")
    with _configuring:
        while _waiting:
            _waiting.pop()()

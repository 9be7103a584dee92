"""Lazy structlog loggers.

Importing structlog takes about 0.1 s, so its import and configuration are deferred until the first log event. A
starting node calls `load` while it waits to discover peers.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from threading import Lock
from typing import Any, Self

__all__ = ["Logger", "before_first", "get_logger", "load"]

_waiting: list[Callable[[], None]] = []
_configuring = Lock()
"""Keeps one thread from logging while another is configuring structlog."""


class Logger:
    """A proxy that creates a bound structlog logger on first use."""

    __slots__ = ("_bound", "_name", "_values")

    def __init__(self, name: str, values: dict[str, Any]) -> None:
        """Store the logger's name and bound values."""
        self._name = name
        self._values = values
        self._bound: Any = None

    def bind(self, **values: Any) -> Self:
        """Return a logger with these values bound in addition."""
        return type(self)(self._name, {**self._values, **values})

    def __getattr__(self, name: str) -> Any:
        """Delegate ``info``, ``warning`` and all other attributes to the structlog logger."""
        bound = self._bound
        if bound is None:
            load()
            import structlog

            bound = self._bound = structlog.get_logger(self._name).bind(**self._values)
        return getattr(bound, name)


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
    import structlog  # noqa: F401 (it is in `sys.modules` from here on)

    with _configuring:
        while _waiting:
            _waiting.pop()()

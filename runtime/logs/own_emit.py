"""Observes what a handler with an ``emit`` of its own writes, because it may redact there and not in a formatter.

While the handler works, its stream is replaced by one that also takes a copy. A handler without a stream may print, so
the standard streams are replaced for it. That is only done on the main thread, as nothing else orders the replacements.
"""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
from collections.abc import Generator
from typing import Any

_HIDE_NOTHING = frozenset({"logging", "rich", "sentry_sdk", "opentelemetry", "_pytest"})
"""The packages whose handlers pass a message on as their formatters leave it."""


class _CopyingStream:
    """Stands in for a stream, and adds the text that one thread writes to a list."""

    def __init__(self, stream: Any, written: list[str]) -> None:
        self._stream = stream
        self._written = written
        self._thread = threading.get_ident()

    def write(self, text: str | bytes) -> Any:
        if threading.get_ident() == self._thread:
            self._written.append(text.decode(errors="replace") if isinstance(text, bytes) else str(text))
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def has_own_emit(cls: type[logging.Handler]) -> bool:
    """Return whether the handlers of a class may write something else than their formatter has returned."""
    return str(getattr(cls.emit, "__module__", "")).partition(".")[0] not in _HIDE_NOTHING


@contextlib.contextmanager
def observing_writes(handler: logging.Handler, written: list[str]) -> Generator[None]:
    """Add to `written` what a handler writes during the block."""
    with contextlib.ExitStack() as stack:
        if vars(handler).get("stream") is not None:
            handler.acquire()  # Other threads may use the handler too.
            stack.callback(handler.release)
            stack.enter_context(_copying(handler, "stream", written))
        elif threading.current_thread() is threading.main_thread():
            for name in ("stdout", "stderr"):
                if getattr(sys, name) is not None:
                    stack.enter_context(_copying(sys, name, written))
        yield


@contextlib.contextmanager
def _copying(owner: object, name: str, written: list[str]) -> Generator[None]:
    stream = getattr(owner, name)
    copying = _CopyingStream(stream, written)
    setattr(owner, name, copying)
    try:
        yield
    finally:
        if getattr(owner, name) is copying:  # The handler may have opened another file meanwhile.
            setattr(owner, name, stream)

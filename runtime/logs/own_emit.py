"""Observes what a handler with an ``emit`` of its own writes, because it may redact there and not in a formatter.

While the handler works, its stream is replaced by one that also takes a copy. A handler without a stream may print, so
the standard streams are replaced for it. That is only done on the main thread, as nothing else orders the replacements.

What a handler sends elsewhere cannot be copied. There its calls are watched for the usual ways to redact; see `Edits`.
"""

import contextlib
import logging
import re
import sys
import threading
from collections.abc import Generator, Mapping
from typing import Any

from ringcast.interpreter.call_events import watching_calls

from .redaction import letters_and_digits

_GET_MESSAGE = logging.LogRecord.getMessage
_SEEN_OTHERWISE = logging.Filterer.filter, logging.Handler.format
_QUOTING = sys.stdlib_module_names - {"re"} | {"ringcast"}
"""The packages that replace text only to quote or wrap it. `re` does so for its caller."""

_HIDE_NOTHING = frozenset({"logging", "rich", "sentry_sdk", "opentelemetry", "_pytest", "django"})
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


class Edits:
    """What a handler without a stream has done to a record's text.

    Attributes:
        messages: The messages that it has taken from the record, or from a copy.
        patterns: The regular expressions whose matches it has replaced.
        replaced_in: The texts on which it has called ``replace``. Python does not show with which arguments.
    """

    def __init__(self, record: logging.LogRecord) -> None:
        self._created = record.created
        self.messages: list[str] = []
        self.patterns: list[re.Pattern[Any]] = []
        self.replaced_in: list[str] = []

    def note_built_in(self, method: Any, caller: str) -> None:
        """Note that a module calls a built-in method."""
        name = getattr(method, "__name__", "")
        if name in ("replace", "sub", "subn") and caller not in _QUOTING:
            match method.__self__:
                case re.Pattern() as pattern:  # pyright: ignore[reportUnknownVariableType]
                    self.patterns.append(pattern)  # pyright: ignore[reportUnknownArgumentType]
                case str(text):
                    self.replaced_in.append(text)
                case bytes(text):
                    self.replaced_in.append(text.decode(errors="replace"))
                case _:
                    pass

    def note_message(self, record: logging.LogRecord, message: object) -> None:
        """Note the result of `LogRecord.getMessage`. The handler's libraries may log too."""
        if record.created == self._created and isinstance(message, str):
            self.messages.append(message)

    def applied_to(self, text: str, record: logging.LogRecord, handler: logging.Handler) -> str:
        """Return a record's text without what the handler may have removed."""
        message = record.getMessage()
        if any(_overlap(edited, message, text, record) for edited in self.replaced_in):
            where = f"{record.filename}:{record.lineno}"
            return f"*** ({where}; {type(handler).__name__} edits this text in emit: do that in a filter to see it)"

        for taken in self.messages:
            for word in message.split():
                if word not in taken:
                    text = text.replace(word, "***")
        for pattern in dict.fromkeys(self.patterns):
            if isinstance(pattern.pattern, str):
                text = pattern.sub(_masked, text)
            else:
                text = pattern.sub(b"***", text.encode(errors="replace")).decode(errors="replace")
        return text


def _overlap(edited: str, message: str, text: str, record: logging.LogRecord) -> bool:
    """Return whether a text of the handler has the record's message, its template, its exception or an argument."""
    arguments = record.args.values() if isinstance(record.args, Mapping) else record.args or ()
    if any(isinstance(argument, str) and argument == edited for argument in arguments):
        return True
    parts = map(letters_and_digits, (message, str(record.msg), text.rpartition("\n")[2]))
    edited = letters_and_digits(edited)
    return any(part and part in edited for part in parts)


def _masked(match: re.Match[str]) -> str:
    """Hide a match, unless it is only space and punctuation, which a handler replaces to quote a text."""
    return "***" if letters_and_digits(match[0]) else match[0]


def has_own_emit(cls: type[logging.Handler]) -> bool:
    """Return whether the handlers of a class may write something else than their formatter has returned."""
    return str(getattr(cls.emit, "__module__", "")).partition(".")[0] not in _HIDE_NOTHING


@contextlib.contextmanager
def observing_writes(handler: logging.Handler, written: list[str], edits: Edits) -> Generator[None]:
    """Add to `written` what a handler writes during the block. If it has no stream, also note its `edits`."""
    with contextlib.ExitStack() as stack:
        if vars(handler).get("stream") is not None:
            handler.acquire()  # Other threads may use the handler too.
            stack.callback(handler.release)
            stack.enter_context(_copying(handler, "stream", written))
        else:
            for name in ("stdout", "stderr") if threading.current_thread() is threading.main_thread() else ():
                if getattr(sys, name) is not None:
                    stack.enter_context(_copying(sys, name, written))
            stack.enter_context(watching_calls(edits.note_built_in, _SEEN_OTHERWISE, _GET_MESSAGE, edits.note_message))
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

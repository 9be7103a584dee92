"""Finds out what an application's structlog processors have left of an error, so that Sentry gets no more than that.

A processor may redact anywhere, even while it renders the line. So this compares texts: a part of the error is *intact*
if its letters and digits are in the log, in their order and without a gap. Quoting, escapes, colours and line breaks
make no difference. A part that cannot be found counts as redacted.
"""

import logging
import re
from collections.abc import Iterator, Mapping
from traceback import format_exception
from typing import Any, cast

from .printable import without_colours
from .reporters import handlers_of

_CAUSE_FIELDS = ("error", "why", "reason")
"""The fields that repeat an exception's text. If one is redacted, the exception holds the same secret."""

_ESCAPED_CHARACTER = re.compile(r"\\+(?:x([0-9a-f]{2})|u([0-9a-f]{4}))")
_ESCAPED_SPACE_OR_PUNCTUATION = re.compile(r"\\+[bfnrt]|[\W_]")


class ProcessedError(logging.Filter):
    """The last filter of the logger to which structlog writes. It keeps the record of one error, and lets it pass."""

    def __init__(self, logger: logging.Logger) -> None:
        super().__init__()
        self._logger = logger
        self._record: logging.LogRecord | None = None
        """None if a processor or an earlier filter has dropped the error."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Keep the record."""
        self._record = record
        return True

    def intact_fields(
        self, event: str, error: BaseException | None, fields: Mapping[str, Any]
    ) -> dict[str, Any] | None:
        """Return the fields that are intact, or None if the error was dropped or its own text was redacted.

        `error` is the exception that the field ``exc_info`` stands for. The result has it under that name, if the log
        has all of its text.
        """
        if self._record is None:
            return None
        lines = [letters_and_digits(line) for line in self._logged_lines(self._record)]

        def is_intact(text: str) -> bool:
            wanted = letters_and_digits(text)
            return all(wanted in line for line in lines)

        causes = [str(fields[name]) for name in _CAUSE_FIELDS if fields.get(name)]
        if not all(is_intact(text) for text in (event, *causes)):
            return None
        # A short value could be anywhere by chance, so it must follow its name. Renderers use `str` or `repr`.
        intact = {
            name: value
            for name, value in fields.items()
            if is_intact(f"{name} {value}") or is_intact(f"{name} {value!r}")
        }
        if all(is_intact(text) for text in _texts_of(error, set())):
            return intact | {"exc_info": error}
        # If no processor renders tracebacks, `exc_info` is logged like any field. Nothing was redacted then, but the
        # exception has text that no processor has seen.
        return intact | {"exc_info": None} if "exc_info" in intact else None

    def _logged_lines(self, record: logging.LogRecord) -> list[str]:
        """Return the record's text behind each handler that has processors of its own, or else the record's own."""
        from structlog.stdlib import ProcessorFormatter  # deferred: see ringcast.logger

        formatters = [handler.formatter for handler in handlers_of(self._logger) if handler.level <= record.levelno]
        # Such processors already run once for each handler, so they do not mind another call.
        lines = [formatter.format(record) for formatter in formatters if isinstance(formatter, ProcessorFormatter)]
        if lines:
            return lines
        traceback = "".join(format_exception(*record.exc_info)) if record.exc_info else ""
        # structlog's `render_to_log_kwargs` makes the fields attributes of the record.
        return [f"{record.getMessage()} {vars(record)} {traceback}"]


def _texts_of(error: BaseException | None, seen: set[int]) -> Iterator[str]:
    """Yield the text of an exception, and of all others that Sentry would show with it."""
    if error is None or id(error) in seen:
        return
    seen.add(id(error))
    # A traceback shows the place of a syntax error apart from its message.
    yield str(error.msg if isinstance(error, SyntaxError) and error.lineno else error)
    yield from map(str, getattr(error, "__notes__", ()))
    yield from _texts_of(error.__cause__ if error.__suppress_context__ else error.__context__, seen)
    if isinstance(error, BaseExceptionGroup):
        for member in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from _texts_of(member, seen)


def letters_and_digits(text: str) -> str:
    """Return a text without all that a renderer may add or change."""
    text = _ESCAPED_CHARACTER.sub(lambda match: chr(int(match[1] or match[2], 16)), text)
    text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")  # JSON escapes some letters as pairs.
    text = without_colours(text)
    return _ESCAPED_SPACE_OR_PUNCTUATION.sub("", text).casefold()

"""Works out what the application's filters and formatters leave of a record, for ``ringcast logs``.

A record is dropped if a filter objects to its content. One that only selects by level or by logger does not object.
Its text is the message and the traceback, unless a formatter or a handler's ``emit`` has changed those. Then it is what
that has written.

Some records reach a handler later or never. Copies of its filters are asked about those, because a filter may count
what it sees, and would then drop other records than it does without ringcast.
"""

import contextlib
import copy
import functools
import logging
import re
from collections import deque
from collections.abc import Iterable, Iterator
from logging.handlers import MemoryHandler, QueueHandler
from typing import Any

from ringcast.interpreter.queue_listeners import listeners_of

from .own_emit import Edits
from .printable import without_colours
from .redaction import letters_and_digits

_PLAIN = logging.Formatter()
_WORD = re.compile(r'[^\s"\\]+')
_CONTAINERS = (list, dict, set, deque)


class Verdicts:
    """Which of the application's `logging` handlers have written one log record, and which have rejected it.

    Attributes:
        takers: The handlers that write it, each with the record as it has got it.
        rejecters: The handlers whose filters have rejected it.
        written: What each handler with an ``emit`` of its own was seen to write.
        edits: What each of them was seen to change, which counts if it has written nothing.
    """

    def __init__(self, record: logging.LogRecord) -> None:
        """Begin with no verdict."""
        self.record = record
        self.takers: list[tuple[logging.Handler, logging.LogRecord]] = []
        self.rejecters: list[logging.Handler] = []
        self.written: dict[logging.Handler, list[str]] = {}
        self.edits: dict[logging.Handler, Edits] = {}
        self._is_dropped = False
        self._earlier_text: str | None = None

    def expect_copy(self) -> None:
        """Remember the text that a handler is about to copy. Another handler's filter may change the record later."""
        if self._earlier_text is None:
            with contextlib.suppress(Exception):  # The message is malformed.
                self._earlier_text = _plain_text(self.record)

    def note(self, handler: logging.Handler, record: logging.LogRecord, outcome: object) -> None:
        """Take what a handler's filters have returned. That may be a record in place of the given."""
        record = outcome if isinstance(outcome, logging.LogRecord) else record
        if not outcome:
            self.rejecters.append(handler)
        elif isinstance(handler, MemoryHandler):
            if handler.target is not None:
                self.ask(handler.target, record)
        elif not isinstance(handler, QueueHandler):
            self.takers.append((handler, record))

    def ask(self, handler: logging.Handler, record: logging.LogRecord) -> None:
        """Note what a handler, and those behind it, would make of a record. Raise if that cannot be known."""
        self.expect_copy()
        taken = ask_filters(handler, copy.copy(record))
        self.note(handler, record, taken)
        if taken is None:
            self._is_dropped |= is_own(record)
        elif isinstance(handler, QueueHandler):
            prepared = handler.prepare(taken)
            for behind in _handlers_behind(handler):
                self.ask(behind, prepared)

    def has_objection(self) -> bool:
        """Return whether a filter has rejected the record for its content."""
        name = self.record.name
        level = self.record.levelno
        return self._is_dropped or any(
            _objects_to_content(handler, tuple(map(id, handler.filters)), name, level) for handler in self.rejecters
        )

    def text(self) -> str:
        """Return the message with its traceback, without what any handler has left out."""
        present = _plain_text(self.record)
        texts = [present]
        for handler, record in self.takers:
            plain = present if record is self.record else _plain_text(record)
            if seen := "".join(self.written.get(handler, ())).strip():
                written = without_colours(seen)
            else:
                written = plain if _is_plain(handler) else without_colours(handler.format(copy.copy(record)))
                if handler in self.edits:
                    written = self.edits[handler].applied_to(written, record, handler)
            is_whole = plain in written or letters_and_digits(plain) in letters_and_digits(written)
            texts.append(plain if is_whole else written)

        logged = self._earlier_text or present
        changed = [text for text in dict.fromkeys(texts) if text != logged]
        text = changed.pop() if changed else logged
        for other in map(letters_and_digits, changed):
            for word in dict.fromkeys(_WORD.findall(logged)):
                if letters_and_digits(word) not in other:
                    text = text.replace(word, "***")
        return text


def _is_plain(handler: logging.Handler) -> bool:
    """Return whether a handler formats records in the standard way, which hides nothing."""
    formatter = handler.formatter or _PLAIN
    return type(formatter) is logging.Formatter and type(handler).format is logging.Handler.format


def ask_filters(owner: logging.Filterer, record: logging.LogRecord) -> logging.LogRecord | None:
    """Return a record as copies of a handler's or a logger's filters leave it, or None if they reject it.

    The node prints its own events whichever levels and loggers the filters select. For those, the next filter is asked.
    """
    for record_filter in owner.filters:
        outcome = _ask_copies([record_filter], record)
        if isinstance(outcome, logging.LogRecord):
            record = outcome
        elif not outcome and (not is_own(record) or _take_empty_record([record_filter], record.name, record.levelno)):
            return None
    return record


def is_own(record: logging.LogRecord) -> bool:
    """Return whether ringcast has made a record of an event."""
    return hasattr(record, "ringcast")


def _ask_copies(filters: Iterable[Any], record: logging.LogRecord) -> object:
    trial = logging.Filterer()
    trial.filters = [_copy_of(one) for one in filters]
    return trial.filter(record)


def _copy_of(record_filter: Any) -> Any:
    """Copy a filter and the containers in its attributes. A deep copy would fail at the first lock."""
    copied = copy.copy(record_filter)
    if copied is not record_filter:
        attributes: dict[str, Any] = getattr(copied, "__dict__", {})
        attributes |= {name: copy.copy(value) for name, value in attributes.items() if _is_container(value)}
    return copied


def _is_container(value: object) -> bool:
    return isinstance(value, _CONTAINERS)


def _handlers_behind(handler: QueueHandler) -> Iterator[logging.Handler]:
    listeners = listeners_of(handler.queue)
    if not listeners:
        raise LookupError("no listener in this process reads the queue")
    for listener in listeners:
        yield from listener.handlers


def _plain_text(record: logging.LogRecord) -> str:
    return _PLAIN.format(copy.copy(record))  # A formatter leaves its traceback in the record, for the next to use.


@functools.lru_cache(1024)
def _objects_to_content(handler: logging.Handler, _filter_ids: tuple[int, ...], name: str, level: int) -> bool:
    """Return whether a handler has rejected a record for its content. That holds while it has the same filters."""
    return _take_empty_record(handler.filters, name, level)


def _take_empty_record(filters: Iterable[Any], name: str, level: int) -> bool:
    try:
        return bool(_ask_copies(filters, logging.LogRecord(name, level, "", 0, "", (), None)))
    except Exception:
        return True

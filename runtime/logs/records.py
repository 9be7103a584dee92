"""Watches what the application's handlers make of each `logging` record, and keeps no more than that.

A handler of ringcast's own would not do: it would turn `logging.basicConfig` and the last resort off, and miss the
other handlers' filters. So three methods of `logging` are wrapped. They behave as before, and no filter sees a record
twice. A record is kept if

* some handler has taken it, or the application has no handler at all, and
* no handler's filter objects to its content. One that only selects by level or by logger does not object.

Its text is the message and the traceback, unless a formatter has changed those. Then it is what that has written.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import logging
import logging.handlers
import weakref
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterator
from contextvars import ContextVar
from typing import Any

from .keeping import current_keeper, is_keeping
from .printable import without_colours
from .redaction import letters_and_digits
from .reporters import handlers_of, unguarded

Keep = Callable[[int, str], None]
"""Takes the level and the text of a record."""

QUEUED_MAX = 1000
"""How many records may wait for a `QueueListener`. It may be in another process, and then they wait for ever."""

_PLAIN = logging.Formatter()

_passage: ContextVar[_Passage | None] = ContextVar("ringcast_record_passage", default=None)
_queued: OrderedDict[tuple[object, ...], _Passage] = OrderedDict()
_left_out: weakref.WeakSet[logging.LogRecord] = weakref.WeakSet()
_keep_elsewhere: Keep | None = None


class ForwardingHandler(logging.Handler):
    """A handler whose records are kept where they arrive."""


class _Passage:
    """One record's way through the handlers.

    Attributes:
        handlers: Those that the record is being given to. Sentry, for one, calls a further handler meanwhile.
    """

    def __init__(self, record: logging.LogRecord, keep: Keep) -> None:
        self.handlers: list[logging.Handler] = []
        self._is_last_part = [True]
        """An item for each call that has yet to end: the logger's, and a listener's. A lock could hang a fork."""
        self._record = record
        self._keep = keep
        self._takers: list[tuple[logging.Handler, logging.LogRecord]] = []
        self._rejecters: list[logging.Handler] = []
        self._queued_text: str | None = None
        """What a queue has copied, perhaps before another handler's filter has changed the record."""

    def expect_listener(self) -> None:
        """Wait for a `QueueListener` too, which may get the record at any moment from now on."""
        identity = _identity(self._record)
        with contextlib.suppress(Exception):  # The message is malformed.
            self._queued_text = _plain_text(self._record)
        if _queued.get(identity) is not self:
            self._is_last_part.append(False)
            _queued[identity] = self
        if len(_queued) > QUEUED_MAX:
            _queued.popitem(last=False)

    def note(self, handler: logging.Handler, record: logging.LogRecord, outcome: object) -> None:
        """Take what `Handler.handle` has returned. That may be a record in place of the given one."""
        if not outcome:
            self._rejecters.append(handler)
        elif not isinstance(handler, logging.handlers.QueueHandler | logging.handlers.MemoryHandler):
            # Those two pass it on to other handlers, whose filters have the last word.
            self._takers.append((handler, outcome if isinstance(outcome, logging.LogRecord) else record))

    def end_part(self) -> None:
        """Keep the record, if all handlers have had their say."""
        record = self._record
        with contextlib.suppress(Exception):  # The message is malformed, which the handlers have reported.
            if not self._is_last_part.pop() or not self._takers:
                return
            for handler in self._rejecters:
                if _objects_to_content(handler, tuple(map(id, handler.filters)), record.name, record.levelno):
                    return
            self._keep(self._takers[-1][1].levelno, self._text())

    def _text(self) -> str:
        """Return the message with its traceback, or else the last text in which a handler has changed them."""
        original = _plain_text(self._record)
        text = original
        for handler, record in self._takers:
            plain = original if record is self._record else _plain_text(record)
            written = plain if _is_plain(handler) else without_colours(handler.format(record))
            if plain in written or letters_and_digits(plain) in letters_and_digits(written):
                written = plain
            if written not in (original, self._queued_text):
                text = written
        return text


def _plain_text(record: logging.LogRecord) -> str:
    return _PLAIN.format(copy.copy(record))  # A formatter leaves its traceback in the record, for the next to use.


def _is_plain(handler: logging.Handler) -> bool:
    formatter = handler.formatter or _PLAIN
    return type(formatter) is logging.Formatter and type(handler).format is logging.Handler.format


@functools.lru_cache(1024)
def _objects_to_content(handler: logging.Handler, _filter_ids: tuple[int, ...], name: str, level: int) -> bool:
    """Return whether a handler that has rejected a record would take an empty one of that logger and level.

    The answer is remembered for as long as it has the same filters.
    """
    trial = logging.Filterer()
    try:
        trial.filters = [copy.copy(one) for one in handler.filters]  # A filter may remember what it has seen.
        return bool(trial.filter(logging.LogRecord(name, level, "", 0, "", (), None)))
    except Exception:
        return True


def outlets_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    """Yield the handlers of a logger's records, without those that discard them or send them to the node."""
    for handler in map(unguarded, handlers_of(logger)):
        if not isinstance(handler, logging.NullHandler | ForwardingHandler):
            yield handler


def is_watched_by(handler: logging.Handler) -> bool:
    """Return whether the record that a handler is emitting will be judged here."""
    passage = _passage.get()
    return passage is not None and handler in passage.handlers


def leave_out(record: logging.LogRecord) -> None:
    """Do not keep this record, because another node will."""
    _left_out.add(record)


def send_records_to(keep: Keep) -> None:
    """In a worker process, have a function take the records that its own handlers have let through."""
    global _keep_elsewhere
    _keep_elsewhere = keep
    watch_records()


def _begin_passage(logger: logging.Logger, record: logging.LogRecord) -> _Passage | None:
    """Return the passage of a record, or None if nobody here would keep it."""
    keeper = current_keeper()
    keep = _keep_elsewhere if keeper is None else keeper.keep
    if keep is None or record in _left_out:
        return None
    outlets = list(outlets_of(logger))
    if not outlets and keeper is None and any(isinstance(one, ForwardingHandler) for one in handlers_of(logger)):
        return None

    passage = _Passage(record, keep)
    passage.handlers = outlets
    if not outlets and not any(outlets_of(logging.root)):
        last_resort = logging.lastResort
        if last_resort is not None and not logger.hasHandlers() and record.levelno >= last_resort.level:
            passage.handlers = [last_resort]
        else:
            passage.note(logging.NullHandler(), record, True)
    return passage


@contextlib.contextmanager
def _watching(passage: _Passage | None) -> Generator[None]:
    """Note what the handlers do during the block. If one of them raises, the record is not kept."""
    token = _passage.set(passage)
    try:
        yield
    finally:
        _passage.reset(token)
    if passage is not None:
        passage.end_part()


def _identity(record: logging.LogRecord) -> tuple[object, ...]:
    """Return what the copy of a record in a queue has in common with it."""
    return record.created, record.name, record.lineno, record.thread


@functools.cache
def watch_records() -> None:
    """Wrap the methods of `logging`, for good: other libraries may wrap them again."""
    call_handlers = logging.Logger.callHandlers
    handle = logging.Handler.handle
    handle_queued = logging.handlers.QueueListener.handle

    @functools.wraps(call_handlers)
    def call_watched_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        passage = None
        if _keep_elsewhere is not None or is_keeping():
            with contextlib.suppress(Exception):  # The application's logging must go on, whatever its objects are.
                passage = _begin_passage(self, record)
        with _watching(passage):
            call_handlers(self, record)

    @functools.wraps(handle)
    def handle_watched(self: logging.Handler, record: logging.LogRecord) -> Any:
        passage = _passage.get()
        if passage is None or self not in passage.handlers:
            return handle(self, record)
        is_queue = isinstance(self, logging.handlers.QueueHandler)
        if is_queue:
            passage.expect_listener()
        outcome = handle(self, record)
        passage.note(self, record, outcome)
        if is_queue and not outcome and _queued.pop(_identity(record), None) is not None:
            passage.end_part()
        return outcome

    @functools.wraps(handle_queued)
    def handle_queued_watched(self: logging.handlers.QueueListener, record: logging.LogRecord) -> None:
        passage = None
        with contextlib.suppress(AttributeError):  # A subclass may put anything into its queue.
            passage = _queued.pop(_identity(record), None)
        if passage is not None:
            passage.handlers = [*passage.handlers, *self.handlers]
        with _watching(passage):
            handle_queued(self, record)

    patches: list[tuple[type, str, object]] = [
        (logging.Logger, "callHandlers", call_watched_handlers),
        (logging.Handler, "handle", handle_watched),
        (logging.handlers.QueueListener, "handle", handle_queued_watched),
    ]
    for cls, name, wrapper in patches:
        setattr(cls, name, wrapper)


def keep_without_logging(logger: logging.Logger, record: logging.LogRecord, keep: Keep) -> None:
    """Keep what a logger's filters and formatters would leave of a record, which no handler gets."""
    with contextlib.suppress(Exception):  # One of them has raised.
        outcome: object = logger.filter(record)
        if not outcome:
            return
        record = outcome if isinstance(outcome, logging.LogRecord) else record
        passage = _Passage(record, keep)
        for handler in list(outlets_of(logger)) or [logging.NullHandler()]:
            passage.note(handler, record, handler.filter(record))
        passage.end_part()

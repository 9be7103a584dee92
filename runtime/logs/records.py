"""Watches what the application's handlers make of each `logging` record, and keeps no more than that.

A handler of ringcast's own would not do: it would turn `logging.basicConfig` and the last resort off, and miss the
other handlers' filters. So three methods of `logging` are wrapped, and behave as before. A record is kept if some
handler has taken it, or if it has reached a root logger without handlers. `filtering` decides what is left of it.
"""

import contextlib
import functools
import logging
import logging.handlers
import queue
import weakref
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterator
from contextvars import ContextVar
from typing import Any, Protocol

from .filtering import Verdicts, is_own
from .keeping import current_keeper, is_keeping
from .own_emit import Edits, has_own_emit, observing_writes
from .reporters import handlers_of, unguarded

Keep = Callable[[int, str], None]
"""Takes the level and the text of a record."""

QUEUED_MAX = 1000
"""How many records may wait for a `QueueListener`, besides those in this process's own queues.

The listener may be in another process, and then they wait for ever.
"""

QUEUES_MAX = 4
"""A record that goes into more queues than this is not kept."""

_passage: ContextVar[_Passage | None] = ContextVar("ringcast_record_passage", default=None)
_queued: OrderedDict[tuple[object, ...], _Passage] = OrderedDict()
"""By the record's identity, and a number that tells its copies in several queues apart."""
_left_out: weakref.WeakSet[logging.LogRecord] = weakref.WeakSet()
_own_queues: weakref.WeakSet[queue.Queue[Any] | queue.SimpleQueue[Any]] = weakref.WeakSet()
_keep_elsewhere: RecordSender | None = None


class RecordSender(Protocol):
    """Sends a worker's records to its node."""

    def keep(self, level: int, text: str) -> None:
        """Send a record of the present call."""
        ...

    def keep_later(self) -> Keep:
        """Return a function that sends a record of the present call, even after its end."""
        ...


class ForwardingHandler(logging.Handler):
    """A handler whose records are kept where they arrive."""


class _Passage:
    """One record's way through the handlers.

    Attributes:
        handlers: Those that the record is being given to. Sentry, for one, calls a further handler meanwhile.
        running: Those that are at work on it. A handler that one of them calls counts too.
    """

    def __init__(self, record: logging.LogRecord, keep: Keep, keep_later: Callable[[], Keep] | None) -> None:
        self.handlers: list[logging.Handler] = []
        self.running: list[logging.Handler] = []
        self.verdicts = Verdicts(record)
        self._is_last_part = [True]
        """An item for each call that has yet to end: the logger's, and a listener's. A lock could hang a fork."""
        self._keep: Keep | None = keep
        self._keep_later = keep_later

    def concerns(self, handler: logging.Handler, record: logging.LogRecord) -> bool:
        """Return whether a call of a handler is part of this passage."""
        own = self.verdicts.record
        return (record is own or _identity(record) == _identity(own)) and bool(self.running or handler in self.handlers)

    def expect_listener(self, handler: logging.handlers.QueueHandler) -> tuple[object, ...]:
        """Wait for a `QueueListener` too, which may get the record from now on. Return the key in `_queued`."""
        self.verdicts.expect_copy()
        if self._keep is not None and self._keep_later is not None:
            with contextlib.suppress(OSError, ValueError, RuntimeError):  # The pipe is closed, or being written to.
                self._keep = self._keep_later()
            self._keep_later = None
        if isinstance(handler.queue, queue.Queue | queue.SimpleQueue):
            _own_queues.add(handler.queue)
        self._is_last_part.append(False)
        key = next((key for key in _keys_of(self.verdicts.record) if key not in _queued), ())
        _queued[key] = self
        excess = len(_queued) - QUEUED_MAX
        if excess > 0 and excess > sum(own.qsize() for own in _own_queues):
            _queued.popitem(last=False)
        return key

    def note(self, handler: logging.Handler, record: logging.LogRecord, outcome: object) -> None:
        """Take what `Handler.handle` has returned."""
        try:
            self.verdicts.note(handler, record, outcome)
        except Exception:  # The handlers behind it cannot be asked.
            self._keep = None

    def end_part(self) -> None:
        """Keep the record, if all handlers have had their say."""
        verdicts = self.verdicts
        with contextlib.suppress(Exception):  # The message is malformed, which the handlers have reported.
            if not self._is_last_part.pop() or self._keep is None:
                return
            if is_own(verdicts.record) and not verdicts.takers and not verdicts.has_objection():
                for handler in list(verdicts.rejecters):  # They are meant for other records, but may also redact.
                    verdicts.ask(handler, verdicts.record)
            if verdicts.takers and not verdicts.has_objection():
                self._keep(verdicts.takers[-1][1].levelno, verdicts.text())


def outlets_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    """Yield the handlers of a logger's records, without those that discard them or send them to the node."""
    for handler in map(unguarded, handlers_of(logger)):
        if not isinstance(handler, logging.NullHandler | ForwardingHandler):
            yield handler


def is_watched_by(handler: logging.Handler) -> bool:
    """Return whether the record that a handler is emitting will be judged here."""
    passage = _passage.get()
    return passage is not None and handler in passage.running


def leave_out(record: logging.LogRecord) -> None:
    """Do not keep this record, because another node will."""
    _left_out.add(record)


def send_records_to(sender: RecordSender) -> None:
    """In a worker process, have a sender take the records that its own handlers have let through."""
    global _keep_elsewhere
    _keep_elsewhere = sender
    watch_records()


def _begin_passage(logger: logging.Logger, record: logging.LogRecord) -> _Passage | None:
    """Return the passage of a record, or None if nobody here would keep it."""
    keeper = current_keeper()
    sender = _keep_elsewhere if keeper is None else None
    taker = keeper or sender
    if taker is None or record in _left_out:
        return None
    outlets = list(outlets_of(logger))
    if not outlets and keeper is None and any(isinstance(one, ForwardingHandler) for one in handlers_of(logger)):
        return None

    passage = _Passage(record, taker.keep, None if sender is None else sender.keep_later)
    passage.handlers = outlets
    if not outlets and not any(outlets_of(logging.root)):
        last_resort = logging.lastResort
        if last_resort is not None and not logger.hasHandlers() and record.levelno >= last_resort.level:
            passage.handlers = [last_resort]
        elif _reaches_root(logger):  # Otherwise the application has silenced it.
            passage.note(logging.NullHandler(), record, True)
    return passage


def _reaches_root(logger: logging.Logger) -> bool:
    while logger.parent is not None and logger.propagate:
        logger = logger.parent
    return logger.parent is None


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


def _keys_of(record: logging.LogRecord) -> Iterator[tuple[object, ...]]:
    """Yield the keys that a record may have in `_queued`."""
    identity = _identity(record)
    for number in range(QUEUES_MAX):
        yield *identity, number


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
        if passage is None or not passage.concerns(self, record):
            return handle(self, record)
        key = passage.expect_listener(self) if isinstance(self, logging.handlers.QueueHandler) else None
        passage.running.append(self)
        try:
            if has_own_emit(type(self)):
                edits = passage.verdicts.edits.setdefault(self, Edits(record))
                with observing_writes(self, passage.verdicts.written.setdefault(self, []), edits):
                    outcome = handle(self, record)
            else:
                outcome = handle(self, record)
        finally:
            passage.running.remove(self)
        passage.note(self, record, outcome)
        if key is not None and not outcome and _queued.pop(key, None) is not None:
            passage.end_part()
        return outcome

    @functools.wraps(handle_queued)
    def handle_queued_watched(self: logging.handlers.QueueListener, record: logging.LogRecord) -> None:
        passage = None
        with contextlib.suppress(AttributeError):  # A subclass may put anything into its queue.
            passage = next(filter(None, (_queued.pop(key, None) for key in _keys_of(record))), None)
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

"""Carries what tasks print and log from a worker to the submitter.

A worker has three pipes to its node: for its standard output, its standard error, and its log records as lines of JSON.
Redirecting the descriptors also catches subprocesses and C libraries, and loses nothing when the worker crashes.

On the third pipe, an object is a record for the submitter to log. An array is a note for ``ringcast logs``, about a
record that the worker's own handlers take: its level and text, or a stream and the text that is about to be printed.
A record that waits for a `QueueListener` may outlast its call. So a note `QUEUED` gives it a ticket at once, which the
note with its text repeats.
"""

import contextlib
import functools
import itertools
import json
import logging
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from ringcast._timing.clock import monotonic

from ..logs.recent import shortened
from ..logs.records import ForwardingHandler, Keep, is_watched_by, send_records_to

STDOUT = "stdout"
STDERR = "stderr"
RECORDS = "records"
STREAMS = (STDOUT, STDERR, RECORDS)
QUEUED = "queued"

BURST_BYTES = 1 << 20
"""How much of a worker's output may go to another node at once."""

BYTES_PER_SECOND = 1 << 17
"""How much of it may go there in the long run. The rest is dropped."""

LINE_BYTES = 1 << 16
"""A longer line is broken, and a longer text in a record is cut."""

_PREFIX_BYTES = 32
"""What is counted for the node's name, which the submitter prints in front of each line."""

_JSON_TYPES = (str, int, float, bool, type(None))
_PROBE_LEVEL = -7191
"""A level that nobody uses. A logger remembers whether it is enabled, until any logger's level is set."""

_levels: dict[str, int] = {}


def log_levels() -> dict[str, int]:
    """Return the levels that are set in this process, by logger. It is the same object while nothing changes."""
    global _levels
    root = logging.root
    if _PROBE_LEVEL not in getattr(root, "_cache", ()):
        root.isEnabledFor(_PROBE_LEVEL)
        loggers = root.manager.loggerDict.copy()
        levels = {
            name: logger.level
            for name, logger in loggers.items()
            if isinstance(logger, logging.Logger) and logger.level
        }
        levels[""] = root.level
        if levels != _levels:
            _levels = levels
    return _levels


def show(node: str | None, stream: str, text: str) -> None:
    """Print or log a task's output at the submitter. `node` is None for its own workers, whose output is not marked."""
    prefix = "" if node is None else f"[{node}] "
    if stream == RECORDS:
        for line in text.splitlines():
            with contextlib.suppress(ValueError):  # the task was interrupted while it wrote the line
                _log_record(json.loads(line), prefix)
        return
    if prefix:
        text = "".join(f"{prefix}{line}\n" for line in text.removesuffix("\n").split("\n"))
    file = sys.stdout if stream == STDOUT else sys.stderr
    with contextlib.suppress(AttributeError, OSError, ValueError):  # it is missing or closed
        encoding = getattr(file, "encoding", None) or "utf-8"
        file.write(text.encode(encoding, "backslashreplace").decode(encoding))
        file.flush()


def _log_record(fields: dict[str, Any], prefix: str) -> None:
    logger = logging.getLogger(None if fields["name"] == "root" else fields["name"])
    if logger.isEnabledFor(fields["levelno"]):
        logger.handle(logging.makeLogRecord({**fields, "msg": prefix + fields["msg"]}))


def record_line(record: logging.LogRecord) -> str:
    """Return a log record as a line of JSON, without its end."""
    fields = {**vars(record), "msg": record.getMessage(), "args": None, "exc_info": None}
    if record.exc_info:
        fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
    plain = {name: value if type(value) in _JSON_TYPES else str(value) for name, value in fields.items()}
    cut = {name: value[:LINE_BYTES] if type(value) is str else value for name, value in plain.items()}
    return json.dumps(cut)


class OutputAllowance:
    """Bounds the output that goes to another node."""

    def __init__(self) -> None:
        """Start with `BURST_BYTES`."""
        self._bytes_left = float(BURST_BYTES)
        self._since = monotonic()
        self._dropped = 0

    def admits(self, size: int, lines: int) -> bool:
        """Return whether so many bytes may be sent now, and count them as sent or as dropped."""
        now = monotonic()
        self._bytes_left = min(BURST_BYTES, self._bytes_left + (now - self._since) * BYTES_PER_SECOND)
        self._since = now
        if self._bytes_left <= 0:
            self._dropped += size
            return False
        self._bytes_left -= size + _PREFIX_BYTES * lines
        return True

    def tell_dropped(self, deliver: Callable[[str, str], None]) -> None:
        """Deliver a line that says how much was dropped since the last such line, if anything."""
        if self._dropped:
            dropped = self._dropped
            self._dropped = 0
            deliver(STDERR, f"ringcast: {dropped} bytes of a task's output were dropped, as it writes too fast\n")


class FallbackHandler(ForwardingHandler):
    """The handler of the records that the worker has no other handler for."""

    def __init__(self, pipe: int) -> None:
        """Write to this descriptor, from the first `follow` on."""
        super().__init__()
        self._records = open(pipe, "w", encoding="ascii", closefd=False)  # noqa: SIM115
        self._levels: Mapping[str, int] | None = None
        self._tickets = itertools.count()

    def follow(self, levels: Mapping[str, int]) -> None:
        """Send the records that the submitter's levels let through."""
        before = self._levels
        self._levels = levels
        if before is None:
            logging.root.addHandler(self)
            logging.basicConfig = self._wrap_basic_config(logging.basicConfig)
            before = dict[str, int]()
        for name in {*before, *levels}:
            if levels.get(name) != before.get(name):
                logging.getLogger(name).setLevel(levels.get(name, logging.NOTSET))

    def emit(self, record: logging.LogRecord) -> None:
        """Write a record to the pipe."""
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger is not None:
            if any(handler is not self and type(handler) is not logging.NullHandler for handler in logger.handlers):
                return  # the submitter, whose modules add the same handlers, would repeat it
            logger = logger.parent
        try:
            print(record_line(record), file=self._records, flush=True)
        except Exception:
            self.handleError(record)

    def send_notes(self) -> None:
        """From now on, tell the node what the worker's other handlers take, and what they print of it."""
        emit: Callable[[Any, logging.LogRecord], None] = vars(logging.StreamHandler)["emit"]

        @functools.wraps(emit)
        def announce_and_emit(handler: Any, record: logging.LogRecord) -> None:
            with contextlib.suppress(Exception):  # It writes to another kind of stream, or the message is malformed.
                stream = {1: STDOUT, 2: STDERR}[handler.stream.fileno()]
                if is_watched_by(handler):
                    self._send_note(stream, handler.format(record))
            emit(handler, record)

        setattr(logging.StreamHandler, "emit", announce_and_emit)  # noqa: B010
        send_records_to(self)

    def keep(self, level: int, text: str) -> None:
        self._send_note(level, text)

    def keep_later(self) -> Keep:
        ticket = f"{os.getpid()}.{next(self._tickets)}"  # A fork writes to the same pipe.
        self._send_note(QUEUED, "", ticket)
        return functools.partial(self._send_note, ticket=ticket)

    def _send_note(self, kind: int | str, text: str, ticket: str = "") -> None:
        self.acquire()
        try:
            print(json.dumps([kind, shortened(text), ticket]), file=self._records, flush=True)
        finally:
            self.release()

    def _wrap_basic_config(self, configure: Callable[..., None]) -> Callable[..., None]:
        """Wrap `logging.basicConfig`, which does nothing while the root logger has a handler."""

        @functools.wraps(configure)
        def wrapper(**options: Any) -> None:
            logging.root.removeHandler(self)
            configure(**options)

        return wrapper

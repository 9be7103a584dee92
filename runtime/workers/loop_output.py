"""Carries what an ``async def`` task prints and logs to a submitter on another node.

Such a task shares its process with the application. So only while one runs, `sys.stdout` and `sys.stderr` are wrapped,
and log records are seen as they are made. A context variable tells a task's output from the rest, which is untouched.
No logger or handler is changed, so the node's levels apply, and its handlers get the records too.
"""

import asyncio
import contextlib
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable
from contextvars import ContextVar
from typing import Any

from ..logs.records import leave_out
from .output import LINE_BYTES, RECORDS, STDERR, STDOUT, OutputAllowance, record_line

_output: ContextVar[_TaskOutput | None] = ContextVar("ringcast_task_output", default=None)

_lock = threading.Lock()
_capturing: set[_TaskOutput] = set()
_undo = contextlib.ExitStack()
"""Removes the wrappers when the last task has ended, except those that the application has replaced meanwhile."""


@contextlib.contextmanager
def captured(deliver: Callable[[str, str], None], allowance: OutputAllowance) -> Generator[None]:
    """Deliver the output of the running task, and of the tasks and threads that inherit its context."""
    output = _TaskOutput(deliver, allowance)
    with _lock:  # a process may have nodes on several loops
        if not _capturing:
            _wrap_stream(STDOUT)
            _wrap_stream(STDERR)
            _wrap_record_factory()
        _capturing.add(output)
    _output.set(output)
    try:
        yield
    finally:
        with _lock:
            _capturing.discard(output)
            if not _capturing:
                _undo.close()
        output.close()


class _TaskOutput:
    """The output of one task, which is delivered in whole lines."""

    def __init__(self, deliver: Callable[[str, str], None], allowance: OutputAllowance) -> None:
        self._deliver = deliver
        self._allowance = allowance
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._written: deque[tuple[str, str]] = deque()
        self._unfinished: dict[str, str] = {}

    def write(self, stream: str, text: str) -> None:
        # One queue for all threads: the task may go on, or end, before the loop has seen what its thread wrote.
        self._written.append((stream, text))
        if threading.get_ident() == self._thread:
            self._pass_on_lines()
        else:
            self._loop.call_soon_threadsafe(self._pass_on_lines)

    def close(self) -> None:
        self._pass_on_lines()
        while self._unfinished:
            self._pass_on(*self._unfinished.popitem())
        self._allowance.tell_dropped(self._deliver)

    def _pass_on_lines(self) -> None:
        while self._written:
            stream, text = self._written.popleft()
            text = self._unfinished.pop(stream, "") + text
            end = text.rfind("\n") + 1
            if len(text) - end > LINE_BYTES:
                end = len(text)
            self._unfinished[stream] = text[end:]
            self._pass_on(stream, text[:end])

    def _pass_on(self, stream: str, text: str) -> None:
        # A log record is a line of JSON, which must stay in one piece.
        step = len(text) if stream == RECORDS else LINE_BYTES
        for start in range(0, len(text), step or 1):
            data = text[start : start + step].encode(errors="replace")
            if self._allowance.admits(len(data), data.count(b"\n")):
                self._allowance.tell_dropped(self._deliver)
                self._deliver(stream, data.decode())


def _current_output() -> _TaskOutput | None:
    output = _output.get()
    return output if output in _capturing else None  # a task's own tasks may outlive it


class _Stream:
    """Stands in for `sys.stdout` or `sys.stderr`."""

    def __init__(self, stream: str, file: Any) -> None:
        self._stream = stream
        self._file = file

    def write(self, text: Any) -> int:
        output = _current_output()
        if output is None or not isinstance(text, str):
            return int(self._file.write(text) or 0)
        output.write(self._stream, text)
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


def _wrap_stream(stream: str) -> None:
    original = getattr(sys, stream)
    if original is None:
        return
    wrapper = _Stream(stream, original)

    def restore() -> None:
        if getattr(sys, stream) is wrapper:
            setattr(sys, stream, original)

    setattr(sys, stream, wrapper)
    _undo.callback(restore)


def _wrap_record_factory() -> None:
    original = logging.getLogRecordFactory()

    def make_and_send(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = original(*args, **kwargs)
        output = _current_output()
        if output is not None and not _reaches_stderr(record):
            with contextlib.suppress(Exception):  # a malformed message: the node's handlers report it
                output.write(RECORDS, record_line(record) + "\n")
                leave_out(record)
        return record

    def restore() -> None:
        if logging.getLogRecordFactory() is make_and_send:
            logging.setLogRecordFactory(original)

    logging.setLogRecordFactory(make_and_send)
    _undo.callback(restore)


def _reaches_stderr(record: logging.LogRecord) -> bool:
    """Return whether `logging` prints a record for lack of a handler, so that it is delivered as text."""
    logger = logging.getLogger(None if record.name == "root" else record.name)
    return not logger.hasHandlers() and record.levelno >= logging.WARNING

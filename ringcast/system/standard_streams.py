"""Keeps what a job or a task does to the standard streams from the next one in its worker process.

The process's own streams cannot be closed. New ones would not do, because log handlers keep the old ones, and because
a wrapper that the code has put around their buffer closes that whenever it is collected. Everything else is undone
after the call: a replacement, and the closing of a descriptor.
"""

import contextlib
import os
import sys
from typing import Any

_copies: dict[int, int] = {}
"""A copy of each standard descriptor, by its number."""


def keep_streams_open() -> None:
    """Make ``close`` and ``detach`` only flush this process's own streams."""
    for number, stream in ((1, sys.__stdout__), (2, sys.__stderr__)):
        # It may be missing, or a preloaded module may have closed it.
        with contextlib.suppress(AttributeError, OSError, ValueError):
            _copies[number] = os.dup(number)
            _forget_file(stream, number)
            _keep_open(stream)
    stdin: Any = sys.__stdin__
    if stdin is not None:  # The built-in `exit` closes it.
        stdin.close = stdin.flush


def _forget_file(stream: Any, number: int) -> None:
    """Give a stream a new buffer if it takes its pipe for the node's file. Wrapping or reconfiguring it would seek."""
    if stream.seekable():
        buffer = open(number, "wb", buffering=0 if stream.write_through else -1, closefd=False)  # noqa: SIM115
        stream.__init__(buffer, stream.encoding, stream.errors, line_buffering=True, write_through=stream.write_through)


def _keep_open(stream: Any) -> None:
    def detach() -> Any:
        stream.flush()
        return stream.buffer

    stream.close = stream.flush
    stream.buffer.close = stream.buffer.flush
    stream.detach = detach


class StandardStreams:
    """The streams of this moment, which may be an initializer's."""

    def __init__(self) -> None:
        self.stdout: Any = sys.stdout
        self.stderr: Any = sys.stderr

    def restore(self) -> None:
        """Put them back. The process's own takes the place of one that has been closed."""
        if sys.stdout is not self.stdout or sys.stderr is not self.stderr:
            flush_streams()
        sys.stdout = self.stdout = _if_open(self.stdout, sys.__stdout__)
        sys.stderr = self.stderr = _if_open(self.stderr, sys.__stderr__)
        # This comes last, because a replacement such as ``os.fdopen(1)`` has just closed its descriptor.
        for number, copy in _copies.items():
            try:
                os.get_inheritable(number)
            except OSError:
                os.dup2(copy, number)


def _if_open(stream: Any, otherwise: Any) -> Any:
    try:
        return otherwise if getattr(stream, "closed", False) else stream
    except ValueError:  # It has been detached from its buffer.
        return otherwise


def flush_streams() -> None:
    """Write out what has been printed."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except Exception:  # the application may have replaced or closed it
            continue

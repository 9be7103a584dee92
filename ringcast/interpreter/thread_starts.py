"""Keeps the value of a context variable out of new threads.

On free-threaded Python, and with ``-X thread_inherit_context=1``, a new thread gets a copy of its starter's context. A
thread pool starts a thread for whoever first needs one, so all later jobs of that thread would see that first caller's
value. `asyncio.to_thread` passes the context with each job, and is not affected.

Afterwards a thread's context cannot be told from a job's, and Python has no hook for the start. So `Thread.start` is
wrapped, only on these interpreters. The wrapper is never removed, because another library may have wrapped it in turn.
"""

import functools
import sys
import threading
from contextvars import ContextVar
from typing import Any

INHERITS = bool(getattr(sys.flags, "thread_inherit_context", False))
"""Whether new threads inherit their starter's context."""


def clear_in_new_threads(variable: ContextVar[Any]) -> None:
    """Make `variable` None in each thread that starts from now on. Only the first call in a process has an effect."""
    start = threading.Thread.start
    if not INHERITS or hasattr(start, "ringcast"):
        return

    @functools.wraps(start)
    def start_without_value(self: threading.Thread) -> None:
        token = variable.set(None)
        try:
            start(self)
        finally:
            variable.reset(token)

    vars(start_without_value)["ringcast"] = True
    threading.Thread.start = start_without_value  # type: ignore[method-assign]

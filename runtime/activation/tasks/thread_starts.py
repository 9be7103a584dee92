"""Keeps a handler's turn out of the threads that it starts.

On free-threaded Python, and with ``-X thread_inherit_context=1``, a new thread gets a copy of its starter's context. A
pool starts a thread for whoever first needs one. All later jobs of that thread would belong to that turn, and the tasks
that they start would end with its actor. `asyncio.to_thread` passes the context with each job, and is not affected.

Afterwards a thread's context cannot be told from a job's, and Python has no hook for the start. So `Thread.start` is
wrapped, only on these interpreters. The wrapper stays, because another library may have wrapped it in turn.
"""

from __future__ import annotations

import functools
import sys
import threading

from ....actors.turn import current_turn

INHERITS = bool(getattr(sys.flags, "thread_inherit_context", False))


def start_threads_outside_turns() -> None:
    """Wrap `Thread.start`, unless that is done or not needed."""
    start = threading.Thread.start
    if not INHERITS or hasattr(start, "ringcast"):
        return

    @functools.wraps(start)
    def start_outside_turn(self: threading.Thread) -> None:
        token = current_turn.set(None)
        try:
            start(self)
        finally:
            current_turn.reset(token)

    vars(start_outside_turn)["ringcast"] = True
    threading.Thread.start = start_outside_turn  # type: ignore[method-assign]

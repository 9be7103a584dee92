"""The real clocks, which keep running when a test freezes time.

freezegun replaces the functions of `time` in every imported module, and finds them by identity. Leases and timeouts
would stop, and certificates would get dates that OpenSSL rejects. These functions come from a private instance of the
built-in `time` module, so they are not found, and are just as fast.

Use `boot_time` for leases, because the other nodes go on while this machine sleeps. Use `monotonic` for all other
durations: like the loop's timers, it stands still during sleep. Times that the application sees, such as those of
reminders, use `time.time`.
"""

import asyncio
import contextlib
from collections.abc import Iterator

from ringcast.interpreter.event_loop import shadow_method, unshadow_method
from ringcast.system.clocks import boot_time, monotonic, unix_time

__all__ = ["boot_time", "keep_real_time", "monotonic", "real_time", "unix_time"]


def keep_real_time(loop: asyncio.AbstractEventLoop) -> None:
    """Make one of asyncio's own loops use `monotonic`: a timer set under a frozen clock might never fire.

    A loop that has a clock of its own, such as uvloop's or a virtual one, is left alone.
    """
    if getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:
        shadow_method(loop, "time", monotonic)


_users: list[asyncio.AbstractEventLoop] = []
"""A loop for each `real_time` block that is open, unless the loop has a clock of its own."""


@contextlib.contextmanager
def real_time(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Apply `keep_real_time` to a loop of the application, and undo it when the last such block for that loop ends."""
    keep_real_time(loop)
    if loop.time is not monotonic:
        # There is nothing to undo. A killed simulated node never leaves this block, so the list would keep it alive.
        yield
        return
    _users.append(loop)
    try:
        yield
    finally:
        _users.remove(loop)
        if loop not in _users and loop.time is monotonic:
            unshadow_method(loop, "time")

"""Catches the first signal that asks the process to stop, for `Node.serve_forever`.

This uses `signal.signal` instead of the event loop's handlers, which Windows lacks, and which cannot be saved and
restored. The process's own handlers return with the first signal, so they also work while the event loop is blocked.
"""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable, Generator
from types import FrameType
from typing import Any

from ringcast.system.forks import notify_after_fork
from ringcast.system.signals import STOPPING


class _SignalTrap:
    """The signal handler that all nodes of a process share."""

    def __init__(self) -> None:
        self._listeners: list[Callable[[], None]] = []
        self._previous_handlers: dict[int, Any] = {}
        notify_after_fork(self)

    def add(self, listener: Callable[[], None]) -> None:
        self._listeners.append(listener)
        for number in STOPPING:
            # None stands for a handler that was set outside Python, which could not be restored.
            if number not in self._previous_handlers and signal.getsignal(number) is not None:
                self._previous_handlers[number] = signal.signal(number, self._on_signal)

    def remove(self, listener: Callable[[], None]) -> None:
        self._listeners = [other for other in self._listeners if other is not listener]
        if not self._listeners:
            self._restore()

    def forked(self) -> None:
        """Restore the handlers in a forked child, which would otherwise ignore its first SIGTERM."""
        self._listeners = []
        self._restore()

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self._restore()
        for listener in self._listeners:
            listener()

    def _restore(self) -> None:
        handlers = self._previous_handlers
        self._previous_handlers = {}
        for number, handler in handlers.items():
            signal.signal(number, handler)


_trap = _SignalTrap()


@contextlib.contextmanager
def catching_stop_signal(callback: Callable[[], object]) -> Generator[None]:
    """Call `callback` on the running loop at the first SIGTERM, Ctrl-C or Ctrl-Break within the block.

    Outside the main thread this does nothing, because no handler can be set there.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()

    def listener() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(callback)

    _trap.add(listener)
    try:
        yield
    finally:
        _trap.remove(listener)

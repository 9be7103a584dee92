"""Notices the signals that ask the process to stop: while a node starts, and in `Node.serve_forever`."""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable, Generator
from types import FrameType
from typing import Any

from ringcast.system.forks import notify_after_fork
from ringcast.system.signals import STOPPING

GRACE = 5.0
"""Seconds that a start may go on after the signal. One that waits for nobody ends sooner, and the node then leaves."""

_listeners: list[Callable[[], object]] = []


class _Relay:
    """A signal handler that tells the listeners, and then calls the process's own handler."""

    def __init__(self, handler: Callable[[int, FrameType | None], object]) -> None:
        self.handler = handler

    def __call__(self, number: int, frame: FrameType | None) -> None:
        for listener in tuple(_listeners):
            with contextlib.suppress(RuntimeError):  # its loop is closed
                listener()
        self.handler(number, frame)


@contextlib.contextmanager
def on_stop_signal(give_up: Callable[[], object]) -> Generator[None]:
    """Call `give_up` on the running loop if the block still runs `GRACE` seconds after SIGTERM.

    A web server such as uvicorn only notes SIGTERM while the application starts, and acts on it afterwards. A node may
    wait for its peers for good, so the process would have to be killed.

    SIGINT counts too if it has the same handler. Nothing changes in a process that does not handle SIGTERM, because the
    signal ends it, or outside the main thread, where no handler can be set.
    """
    handler = signal.getsignal(signal.SIGTERM)
    if not callable(handler) or threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()

    def expire() -> None:
        if listener in _listeners:
            give_up()

    def listener() -> None:
        loop.call_soon_threadsafe(loop.call_later, GRACE, expire)

    for number in STOPPING:
        if signal.getsignal(number) == handler and not isinstance(handler, _Relay):
            signal.signal(number, _Relay(handler))
    _listeners.append(listener)

    server = getattr(handler, "__self__", None)
    if getattr(server, "should_exit", False):
        listener()  # uvicorn has got the signal before this start began
    try:
        yield
    finally:
        _listeners.remove(listener)
        for number in STOPPING:
            relay = signal.getsignal(number)
            if not _listeners and isinstance(relay, _Relay):
                signal.signal(number, relay.handler)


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

    This uses `signal.signal` instead of the event loop's handlers, which Windows lacks, and which cannot be saved and
    restored. The process's own handlers return with the first signal, so they also work while the event loop is
    blocked.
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

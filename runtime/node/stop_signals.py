"""Ends a start that still waits after the process was told to stop.

A web server such as uvicorn only notes SIGTERM while the application starts, and acts on it afterwards. A node may wait
for its peers for good, so the process would have to be killed.
"""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable, Generator
from types import FrameType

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

"""Notices that the web server around a mounted app is stopping.

ASGI has no message for that, and servers wait for open responses before they end the lifespan. So an endless stream
would keep the node from leaving. Uvicorn has flags that show its stop. Granian and gunicorn's own ASGI worker have none
within reach, so their signals are observed. Other servers end open responses after a time limit of their own.
"""

import functools
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType

from starlette.types import Receive

from ringcast.system.signals import resume_calls_after

_WORKER_MODULES = ("granian._signals", "gunicorn.workers.gasgi")
"""The modules that handle the signals of the servers without a flag."""


class _SignalObserver:
    """Stands before a server's handler of a signal, and notes that the signal has come."""

    has_fired = False
    """Whether any observer has seen its signal. The worker of such a server does not serve again after that."""

    def __init__(self, handler: Callable[[int, FrameType | None], object]) -> None:
        self._handler = handler

    def __call__(self, number: int, frame: FrameType | None) -> None:
        _SignalObserver.has_fired = True
        self._handler(number, frame)


@functools.cache
def _observe_signals() -> None:
    """Observe the signals that stop this worker, if it is of a server without a flag and this thread may do that.

    This is done once, at the first request, by when the worker has set its handlers.
    """
    is_known = any(module in sys.modules for module in _WORKER_MODULES)
    if not is_known or threading.current_thread() is not threading.main_thread():
        return
    for number in (signal.SIGTERM, signal.SIGINT):
        handler = signal.getsignal(number)
        is_uvicorns = hasattr(getattr(handler, "__self__", None), "should_exit")
        is_pythons = handler is signal.default_int_handler
        if callable(handler) and not (is_uvicorns or is_pythons):
            signal.signal(number, _SignalObserver(handler))
            resume_calls_after(number)  # as the event loop has set it


def watch_server(receive: Receive) -> Callable[[], bool]:
    """Return a function that tells whether the server that passed `receive` has begun to stop."""
    _observe_signals()
    request = getattr(receive, "__self__", None)  # uvicorn's own, unless middleware has wrapped it
    was_kept_alive = getattr(request, "keep_alive", None) is True

    def is_stopping() -> bool:
        server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
        is_told_to_close = was_kept_alive and getattr(request, "keep_alive", None) is False
        return _SignalObserver.has_fired or is_told_to_close or getattr(server, "should_exit", None) is True

    return is_stopping

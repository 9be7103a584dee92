"""A node's background threads: one runs an event loop, the other calls a function periodically.

They are created only through these two classes, so that a simulation can replace them with a loop and timers in virtual
time.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from ringcast._timing.clock import keep_real_time
from ringcast.system.forks import close_inherited_loop

STOP_SECONDS = 1.0
"""How long `TickThread.stop` waits for a call that is under way."""


class LoopThread:
    """A thread that runs one coroutine to completion on its own event loop.

    Attributes:
        loop: The thread's event loop.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[asyncio.AbstractEventLoop], Coroutine[Any, Any, None]],
        on_end: Callable[[BaseException | None], None],
    ) -> None:
        """Create the loop and the thread without starting them.

        Args:
            name: The thread's name.
            work: The coroutine function to run; it receives the loop.
            on_end: Called last on the thread, with the coroutine's exception or None.
        """
        self._work = work
        self._on_end = on_end
        # Bypass the event loop policy: if the application uses uvloop, only its own thread should.
        self.loop = asyncio.SelectorEventLoop()
        keep_real_time(self.loop)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def call(self, function: Callable[..., object], *args: Any) -> None:
        """Schedule a call on the loop, from any thread. Does nothing once the loop is closed."""
        with contextlib.suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *args)

    def is_alive(self) -> bool:
        """Return whether the thread is running."""
        return self._thread.is_alive()

    def forked(self) -> None:
        """In a forked child, close the loop's selector, its registered descriptors and its wakeup socket."""
        if not self.loop.is_closed():
            close_inherited_loop(self.loop)

    def join(self) -> None:
        """Wait for the thread, which ends soon after it has called `on_end`."""
        self._thread.join()

    def _run(self) -> None:
        ended_by: BaseException | None = None
        try:
            with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
                runner.run(self._work(self.loop))
        except BaseException as error:
            ended_by = error
        self._on_end(ended_by)


class TickThread:
    """A thread that calls a function periodically, independently of any event loop."""

    def __init__(self, name: str, seconds: float, tick: Callable[[], bool]) -> None:
        """Prepare to call `tick` every `seconds` until it returns False."""
        self._seconds = seconds
        self._tick = tick
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread, and wait briefly for it.

        Python never frees what a daemon thread still holds at the exit. Through a node, that includes the globals of
        the application's modules, whose files would not be flushed.
        """
        self._stop.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(STOP_SECONDS)

    def _run(self) -> None:
        while not self._stop.wait(self._seconds) and self._tick():
            pass

"""Times the turns of handlers: how long each takes, and how much of that it spends on the event loop."""

from collections.abc import Callable
from typing import Any, Self

from ringcast._timing.clock import monotonic


class LoopClock:
    """Tells the steps of handlers on one node apart from the turns of other actors that they run inline."""

    __slots__ = ("depth", "nested")

    def __init__(self) -> None:
        self.depth = 0
        """The number of timed steps on the stack."""
        self.nested = 0.0
        """Seconds that the innermost of them has spent in other turns."""


class TimedTurn:
    """Drives a handler's coroutine, and calls ``done(seconds, loop_seconds)`` when it ends."""

    __slots__ = ("_began", "_clock", "_done", "_on_loop", "cr_await")

    def __init__(self, running: Any, clock: LoopClock, done: Callable[[float, float], None] | None) -> None:
        """Wrap a coroutine that has not started. Without `done`, its steps are only kept off the calling turn."""
        self.cr_await = running
        """The handler's coroutine, under the name by which chains of coroutines are followed."""
        self._clock = clock
        self._done = done
        self._began = monotonic()
        self._on_loop = 0.0

    def __await__(self) -> Self:
        """Return the iterator that ``await`` and ``yield from`` drive."""
        return self

    __iter__ = __await__

    def send(self, value: Any = None, thrown: BaseException | None = None) -> Any:
        """Run the handler until it suspends or ends."""
        clock = self._clock
        running = self.cr_await
        is_over = True
        outer = clock.nested
        clock.nested = 0.0
        clock.depth += 1
        start = monotonic()
        try:
            yielded = running.send(value) if thrown is None else running.throw(thrown)
            is_over = False
            return yielded
        finally:
            thrown = None  # its traceback refers to this frame
            now = monotonic()
            self._on_loop += max(now - start - clock.nested, 0.0)
            clock.nested = outer + now - start
            clock.depth -= 1
            if is_over and self._done is not None:
                self._done(now - self._began, self._on_loop)

    __next__ = send

    def throw(self, error: Any, value: Any = None, _traceback: object = None) -> Any:
        """Raise an exception in the handler."""
        try:
            return self.send(None, error if value is None else value)
        finally:
            del error  # its traceback refers to this frame

    def close(self) -> None:
        """Close the handler's coroutine."""
        self.cr_await.close()

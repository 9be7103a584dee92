"""Patches the three methods through which everything is scheduled on an event loop.

This relies on tasks and futures looking up `call_soon` on the loop object each time, also those that are written in C.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextvars import Context
from typing import Any

Callback = Callable[..., object]


class SchedulingShadows(ABC):
    """Shadows the scheduling methods of one event loop between `open` and `close`, which may be nested.

    Attributes:
        real_call_at: The loop's own `call_at`, which is never diverted.
    """

    def __init__(self, loop: Any) -> None:
        """Prepare the shadows. The loop is not changed before `open`."""
        self._loop = loop
        self._depth = 0
        self._real_call_soon = loop.call_soon
        self.real_call_at = loop.call_at
        self._real_call_later = loop.call_later
        self._shadows = (self._call_soon, self._call_at, self._call_later)
        # An application or a debugger may have put its own functions on the loop. They must be there again after
        # `close`. This is None if it had done so already.
        methods = (loop.call_soon, loop.call_at, loop.call_later)
        is_unpatched = all(getattr(method, "__self__", None) is loop for method in methods)
        self._unpatched_methods = methods if is_unpatched else None

    @property
    def is_open(self) -> bool:
        """Whether the loop's methods are shadowed."""
        return self._depth > 0

    def open(self) -> None:
        """Put the shadows on the loop, unless they are there."""
        self._depth += 1
        if self._depth == 1:
            loop = self._loop
            self._real_call_soon = loop.call_soon
            self.real_call_at = loop.call_at
            self._real_call_later = loop.call_later
            loop.call_soon, loop.call_at, loop.call_later = self._shadows

    def close(self) -> None:
        """Leave the loop exactly as the outermost `open` has found it."""
        self._depth -= 1
        if self._depth:
            return
        loop = self._loop
        found = (self._real_call_soon, self.real_call_at, self._real_call_later)
        if found == self._unpatched_methods:
            del loop.call_soon, loop.call_at, loop.call_later  # uncovers the methods of the loop's class
        else:
            loop.call_soon, loop.call_at, loop.call_later = found

    @abstractmethod
    def _call_soon(self, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        """Stand in for the loop's `call_soon`."""

    @abstractmethod
    def _call_at(self, when: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        """Stand in for the loop's `call_at`."""

    @abstractmethod
    def _call_later(self, delay: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        """Stand in for the loop's `call_later`."""

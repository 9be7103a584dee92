"""Finds the calls of `awaited` methods that a turn has made and never awaited, so that it is not saved without them."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Coroutine, Sequence
from typing import Any

LOOKED_AT = 16
"""The latest calls among which a dropped one is looked for. `lack_await` finds the others in the end."""


class AwaitedCalls:
    """The calls of one turn that may not have begun."""

    __slots__ = ("_calls", "_forgotten")

    def __init__(self) -> None:
        """Start with no call."""
        self._calls: list[Coroutine[Any, Any, Any]] = []
        self._forgotten: str | None = None

    def add(self, call: Coroutine[Any, Any, Any]) -> None:
        """Note a call that the handler must await."""
        self._trimmed().append(call)

    def _trimmed(self) -> list[Coroutine[Any, Any, Any]]:
        """Forget the latest calls that have begun, and return the rest."""
        while self._calls and _has_begun(self._calls[-1]):
            del self._calls[-1]
        return self._calls

    @property
    def lack_await(self) -> bool:
        """Whether a call has not begun."""
        return self._forgotten is not None or not all(map(_has_begun, self._calls))

    @property
    def has_dropped_call(self) -> bool:
        """Whether a call can never begin, because no variable or task has it."""
        if self._forgotten is not None or not (calls := self._trimmed()):
            return self._forgotten is not None
        unused = _references([object()], 0)
        latest = range(max(len(calls) - LOOKED_AT, 0), len(calls))
        return any(_references(calls, index) <= unused and not _has_begun(calls[index]) for index in latest)

    def refuse(self) -> str:
        """Close the calls that have not begun, and return the first one's name. It stays, as a handler may go on."""
        forgotten = [call for call in self._calls if not _has_begun(call)]
        for call in forgotten:
            call.close()
        name = self._forgotten = self._forgotten or str(getattr(forgotten[0], "__name__", ""))
        return name


def _references(values: Sequence[object], index: int) -> int:
    return sys.getrefcount(values[index])


def _has_begun(call: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(call) != inspect.CORO_CREATED

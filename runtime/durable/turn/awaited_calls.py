"""`AwaitedCalls`: finds a forgotten ``await``, so that a turn is not saved without a change that it meant to make.

Methods such as the ``append`` of a stored list are coroutines, and do nothing unless they are awaited. Each call of one
is registered here. A call has *started* once its coroutine has taken its first step.
"""

import inspect
from collections.abc import Coroutine
from typing import Any

from ringcast.interpreter.memory import is_held_only_by

RECENT_CALLS = 16
"""The latest calls that `has_dropped_call` checks. `has_unawaited_call` finds the others at the end of the turn."""


class AwaitedCalls:
    """The calls of one turn that may not have started."""

    __slots__ = ("_calls", "_unawaited_name")

    def __init__(self) -> None:
        self._calls: list[Coroutine[Any, Any, Any]] = []
        self._unawaited_name: str | None = None
        """The name of the call that `close_unawaited` has reported."""

    def add(self, call: Coroutine[Any, Any, Any]) -> None:
        """Register a call that the handler must await."""
        self._forget_started()
        self._calls.append(call)

    def _forget_started(self) -> None:
        """Drop the latest calls that have started, so that a loop which awaits each call does not grow the list."""
        while self._calls and _has_started(self._calls[-1]):
            del self._calls[-1]

    @property
    def has_unawaited_call(self) -> bool:
        """Whether any call has not started. That is a mistake once the handler has returned."""
        return self._unawaited_name is not None or not all(map(_has_started, self._calls))

    @property
    def has_dropped_call(self) -> bool:
        """Whether a recent call can never start, because no variable or task refers to it.

        This is asked while the handler still runs, and may yet await a call that it holds.
        """
        if self._unawaited_name is not None:
            return True
        self._forget_started()
        calls = self._calls
        # The loop goes by index, because a variable for the call would itself be a reference to it.
        for index in range(max(len(calls) - RECENT_CALLS, 0), len(calls)):
            if is_held_only_by(calls, index) and not _has_started(calls[index]):
                return True
        return False

    def close_unawaited(self) -> str:
        """Close the calls that have not started, and return the name of the first, for an error message.

        The name is remembered, so that the turn fails even if its handler catches that error and continues.
        """
        unawaited = [call for call in self._calls if not _has_started(call)]
        for call in unawaited:
            call.close()
        if not self._unawaited_name:
            self._unawaited_name = str(getattr(unawaited[0], "__name__", ""))
        return self._unawaited_name


def _has_started(call: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(call) != inspect.CORO_CREATED

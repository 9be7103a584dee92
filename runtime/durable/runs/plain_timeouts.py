"""Finds out whether a task waits under a timeout of asyncio, which no record has and which ends with the task."""

from __future__ import annotations

import asyncio
import gc
from types import MethodType
from typing import Any

_WAITS = (asyncio.wait_for.__code__, asyncio.wait.__code__)


def has_plain_timeout(task: asyncio.Task[Any] | None) -> bool:
    """Return whether a suspended task is inside `asyncio.timeout`, or `wait_for` or `wait` with a time limit."""
    waiting: Any = None if task is None else task.get_coro()
    waiting = getattr(waiting, "_coro", waiting)  # of a `GuardedCoroutine`
    while (frame := getattr(waiting, "cr_frame", None)) is not None:
        if frame.f_code in _WAITS and frame.f_locals.get("timeout") is not None:
            return True
        for held in (*gc.get_referents(waiting), *gc.get_referents(frame)):  # `async with` holds its `__aexit__`
            scope = held.__self__ if type(held) is MethodType else held  # from Python 3.14 on, it is not bound
            if type(scope) is asyncio.Timeout and scope.when() is not None:
                return True
        waiting = waiting.cr_await
    return False

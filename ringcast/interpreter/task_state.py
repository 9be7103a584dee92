"""What asyncio knows about a task or a coroutine, but has no public way to tell."""

import asyncio
import inspect
from typing import Any


def has_unretrieved_exception(task: asyncio.Task[Any]) -> bool:
    """Return whether a task has failed, and nothing has awaited it or asked for its exception since."""
    return bool(getattr(task, "_log_traceback", False))


def module_of_coroutine(coroutine: object) -> str | None:
    """Return the name of the module whose code a coroutine runs, or None if it has ended or has no frame."""
    frame = getattr(coroutine, "cr_frame", None)
    return None if frame is None else str(frame.f_globals.get("__name__", ""))


def is_executing(generator: Any) -> bool:
    """Return whether a generator is in the middle of a step, which means that it has called the running code."""
    return bool(generator.gi_running)


def is_plain_async_def(function: object) -> bool:
    """Return whether calling a function certainly runs none of its code, because it is an undecorated ``async def``.

    `inspect.iscoroutinefunction` is not enough: it also accepts an ordinary function that is only marked as one.
    """
    if not inspect.isfunction(function) or vars(function):
        return False
    return bool(function.__code__.co_flags & inspect.CO_COROUTINE)

"""Finds out what a suspended task is waiting for, by looking at the frames of its coroutines.

A workflow may leave memory only if nothing but its steps and timers can make it continue. asyncio has no way to ask
that, so this module relies on the names of modules, functions and local variables in asyncio and anyio. If a new
version changes them, a task counts as waiting for something outside, and its run stays in memory.
"""

import asyncio
import gc
from collections.abc import Container, Iterable, Iterator
from types import CodeType, FrameType
from typing import Any, cast

from .frames import is_application, place_of

_JOINING_MODULES = ("asyncio.tasks", "asyncio.taskgroups")
"""The modules in which `sleep`, `wait`, `as_completed` and task groups are suspended."""

_PRIMITIVE_MODULES = ("asyncio.locks", "asyncio.queues")

_TASK_GROUP_MODULES = ("asyncio.taskgroups", "anyio._backends._asyncio")

_EVENT_AND_QUEUE_WAITS = {
    ("asyncio.locks", "wait"),
    ("asyncio.queues", "get"),
    ("anyio._backends._asyncio", "__aexit__"),
}
"""The modules and functions in which a task waits for an `Event` or a `Condition` (both in ``locks.wait``), for a
queue, or for a task group of anyio."""


def needs_only(awaited: object, own_tasks: Container[object]) -> bool:
    """Return whether `awaited` is a future that is done, is one of `own_tasks`, or is a `gather` of such futures."""
    if not asyncio.isfuture(awaited):
        return False
    if awaited in own_tasks or awaited.done():
        return True
    gathered = cast("Iterable[object] | None", getattr(awaited, "_children", None))
    return gathered is not None and all(needs_only(child, own_tasks) for child in gathered)


def awaits_own_tasks(coroutine: Any, awaited: object, own_tasks: Container[object]) -> bool:
    """Return whether a coroutine is known to wait only for `own_tasks` or for a timer.

    `awaited` is the future that it has last yielded. None means that it is about to run.
    """
    if awaited is None:
        return False
    if needs_only(awaited, own_tasks):
        return True
    # Follow the chain of awaits inwards, until it enters asyncio.
    while True:
        frame: FrameType | None = getattr(coroutine, "cr_frame", None)
        if frame is None:
            return False
        if frame.f_globals.get("__name__") in _JOINING_MODULES:
            return _joins_only(frame, own_tasks)
        coroutine = coroutine.cr_await


def awaits_event_or_queue(coroutine: Any, awaited: object, own_tasks: Container[object]) -> bool:
    """Return whether a coroutine waits for an event, a condition, a queue, a timer or `own_tasks`.

    This is asked to decide whether a run may leave memory inside ``with current_run().self_contained():``. There the
    workflow has declared that only its own tasks set its events and fill its queues, so such a wait needs nothing from
    outside. The rules for a cancelled run ask too, to recognise a task group of anyio. A wait for a thread, a lock or a
    limiter gives False, because something outside the run may end it.

    `awaited` is the future that the coroutine has last yielded. Unlike `awaits_own_tasks`, this looks through async
    generators.
    """
    innermost: tuple[object, str] = ("", "")
    for frame in _suspended_frames(coroutine):
        module = frame.f_globals.get("__name__")
        function = frame.f_code.co_name
        if function.startswith("acquire"):
            return False  # a lock or a limiter may wait on an event inside, but other workflows may share it
        if module in _JOINING_MODULES:
            return _joins_only(frame, own_tasks)
        innermost = (module, function)
    return innermost in _EVENT_AND_QUEUE_WAITS or needs_only(awaited, own_tasks)


def awaited_primitive(coroutine: Any) -> object:
    """Return the event, condition, queue, lock or semaphore of asyncio on which a coroutine waits, or None.

    This is asked in a cancelled run whose tasks all wait. If the run has made that object itself, it is deadlocked.
    """
    for frame in _suspended_frames(coroutine):
        # A limiter of anyio waits on an event that it has just made, but whoever frees a place sets that.
        if frame.f_code.co_name.startswith("acquire") and frame.f_globals.get("__name__", "").startswith("anyio."):
            return None
        if frame.f_globals.get("__name__") in _PRIMITIVE_MODULES:
            return frame.f_locals.get("self")
    return None


def is_in_task_group(task: object) -> bool:
    """Return whether a task belongs to a task group of asyncio or anyio, which has a callback for the task's end."""
    callbacks: list[tuple[object, object]] = getattr(task, "_callbacks", None) or []
    return any(getattr(callback, "__module__", None) in _TASK_GROUP_MODULES for callback, _ in callbacks)


def module_variables(coroutine: Any) -> list[object]:
    """Return the values of the global variables in the application's modules in which a coroutine is suspended."""
    modules = {id(frame.f_globals): frame.f_globals for frame in _suspended_frames(coroutine) if is_application(frame)}
    return [value for variables in modules.values() for name, value in variables.items() if not name.startswith("__")]


def _suspended_frames(coroutine: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine, from the outermost inwards, also through async generators."""
    while True:
        if type(coroutine).__name__ == "async_generator_asend":
            # Only the garbage collector can tell which generator this awaitable belongs to.
            coroutine = next(held for held in gc.get_referents(coroutine) if hasattr(held, "ag_frame"))
        frame: FrameType | None = getattr(coroutine, "cr_frame", None) or getattr(coroutine, "ag_frame", None)
        if frame is None:
            return
        yield frame
        coroutine = getattr(coroutine, "cr_await", None) or getattr(coroutine, "ag_await", None)


def _joins_only(frame: FrameType, own_tasks: Container[object]) -> bool:
    """Return whether a suspended function of asyncio waits for nothing but `own_tasks`."""
    # `asyncio.wait` has its futures in the variable `fs`. The others have none, and need a timer or their own tasks.
    return all(needs_only(future, own_tasks) for future in frame.f_locals.get("fs", ()))


def futures_behind(future: object) -> list[object]:
    """Return the future that a task waits for, or the children of a `gather`. The list may contain None."""
    return [getattr(future, "_fut_waiter", None), *getattr(future, "_children", ())]


def is_running(generator: Any) -> bool:
    """Return whether a task is inside an async generator, which cannot be closed then."""
    return bool(generator.ag_running)


def suspended_at(coroutine: object, driver: CodeType) -> str | None:
    """Return the innermost ``file:line`` at which a chain of coroutines waits, in the application's outermost file.

    `driver` is the code of a function that steps through a coroutine by hand, and has it in its variable ``steps``.
    """
    frames = [frame for frame in frames_through(coroutine, driver) if is_application(frame)]
    own = [frame for frame in frames if frame.f_code.co_filename == frames[0].f_code.co_filename]
    return place_of(own[-1]) if own else None


def instance_suspended_in(coroutine: object, method: Any, driver: CodeType) -> Any:
    """Return the object in whose `method` a chain of coroutines waits, or None. For `driver`, see `suspended_at`."""
    for frame in frames_through(coroutine, driver):
        if frame.f_code is method.__code__:
            return frame.f_locals["self"]
    return None


def frames_through(link: object, driver: CodeType | None = None) -> Iterator[FrameType]:
    """Yield the frames of a chain of coroutines and of all kinds of generators, from the outermost inwards."""
    while link is not None:
        if type(link).__name__ in ("async_generator_asend", "coroutine_wrapper"):  # these expose no attributes
            link = gc.get_referents(link)[0]
        frame = _first_attribute(link, "cr_frame", "gi_frame", "ag_frame")
        if frame is not None:
            yield frame
        if frame is not None and frame.f_code is driver:
            link = frame.f_locals["steps"]
        else:
            link = _first_attribute(link, "cr_await", "gi_yieldfrom", "ag_await")


def _first_attribute(value: object, *names: str) -> Any:
    return next((getattr(value, name) for name in names if hasattr(value, name)), None)

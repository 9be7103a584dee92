"""Corrects a task's count of cancellations after an `asyncio.TaskGroup` has failed, on Python 3.11 and 3.12.

A group cancels its parent task when a child fails. If the parent is already waiting at the end of the block, those
versions never call `uncancel`. The task then looks cancelled for good, so `asyncio.timeout` and anything like it take
their own cancellation for somebody else's. Python 3.13 has fixed that.
"""

from __future__ import annotations

import asyncio
import sys
import weakref

from .awaiting import frames_through

_IS_AFFECTED = sys.version_info < (3, 13)

_corrected: weakref.WeakSet[asyncio.TaskGroup] = weakref.WeakSet()
"""A group cancels its parent only once, so any further cancellation during its wait is somebody else's."""


def uncancel_for_task_group(coroutine: object, thrown: object) -> None:
    """Call `uncancel` if a task group has caused an exception, and will fail to do that itself.

    Call this in the task, just before `thrown` is raised in its suspended `coroutine`.
    """
    if not (_IS_AFFECTED and isinstance(thrown, asyncio.CancelledError)):
        return
    frames = list(frames_through(coroutine))
    if not frames or frames[-1].f_globals.get("__name__") != "asyncio.taskgroups":
        return
    variables = frames[-1].f_locals
    group = variables["self"]
    # `et` is the type of the block's exception. A group that has cancelled the block itself does call `uncancel`.
    if variables["et"] is None and group._parent_cancel_requested and group not in _corrected:
        _corrected.add(group)
        group._parent_task.uncancel()

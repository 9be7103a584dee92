"""Tells which events, queues and locks of asyncio a workflow has made itself.

A cancelled run that waits on its own queue is deadlocked if none of its tasks can continue. One that waits on a queue
of its actor or its module is not, because others may fill that. asyncio has no hook for the creation of these objects,
so their constructors are wrapped, from the first workflow on. Outside workflow code the wrappers do nothing more.
"""

from __future__ import annotations

import asyncio
import functools
from typing import Any

from .....actors.turn import BetweenSteps, running_turn

_MAKER = "_ringcast_made_by"


@functools.cache
def mark_new_primitives() -> None:
    """Have each event, condition, queue, lock and semaphore that workflow code makes remember its execution."""
    for cls in (asyncio.Event, asyncio.Condition, asyncio.Queue, asyncio.Lock, asyncio.Semaphore):
        _wrap_constructor(cls)


def _wrap_constructor(cls: Any) -> None:
    original = cls.__init__

    @functools.wraps(original)
    def init(self: object, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        turn = running_turn()
        if type(turn) is BetweenSteps:
            vars(self)[_MAKER] = turn.steps.scheduler.tasks.mark

    cls.__init__ = init


def is_made_by(primitive: object, mark: object) -> bool:
    """Return whether the execution that has this `WorkflowTasks.mark` has made an event, a queue or a lock."""
    return getattr(primitive, _MAKER, None) is mark


def is_lock(primitive: object) -> bool:
    """Return whether a primitive of asyncio is a lock or a semaphore, rather than an event, a condition or a queue."""
    return isinstance(primitive, asyncio.Lock | asyncio.Semaphore)

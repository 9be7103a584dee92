"""Tells which events, queues and locks of asyncio a workflow has made itself.

A cancelled run that waits on its own queue is deadlocked if none of its tasks can continue. One that waits on a queue
of its actor or its module is not, because others may fill that. asyncio has no hook for the creation of these objects,
so their constructors are wrapped, from the first workflow on. Outside workflow code the wrappers do nothing more.

A run may also make an event and then hand it to others, as with ``self.waiters[id] = event``. A search finds that.
"""

import asyncio
import functools

from ringcast.interpreter.event_loop import after_construction

from .....actors.turn import BetweenSteps, running_turn
from ...turn.reference_search import attributes_of, refers_in_any_way_to

_MAKER = "_ringcast_made_by"


@functools.cache
def mark_new_primitives() -> None:
    """Have each event, condition, queue, lock and semaphore that workflow code makes remember its execution."""
    for cls in (asyncio.Event, asyncio.Condition, asyncio.Queue, asyncio.Lock, asyncio.Semaphore):
        after_construction(cls, _mark)


def _mark(primitive: object) -> None:
    turn = running_turn()
    if type(turn) is BetweenSteps:
        vars(primitive)[_MAKER] = turn.steps.scheduler.tasks.mark


def is_made_by(primitive: object, mark: object) -> bool:
    """Return whether the execution that has this `WorkflowTasks.mark` has made an event, a queue or a lock."""
    return getattr(primitive, _MAKER, None) is mark


def is_reachable(primitives: list[object], actor: object, variables: list[object]) -> bool:
    """Return whether an attribute of the actor or of its class, or one of some variables, leads to such a primitive.

    The search is bounded, so it can miss one that lies deep in a large structure.
    """
    ids = set(map(id, primitives))
    of_classes = [value for cls in type(actor).__mro__ for value in vars(cls).values()]
    roots = (list(attributes_of(actor).values()), of_classes, variables)
    return any(refers_in_any_way_to(values, ids, not_through=(), owner=actor) for values in roots)


def is_lock(primitive: object) -> bool:
    """Return whether a primitive of asyncio is a lock or a semaphore, rather than an event, a condition or a queue."""
    return isinstance(primitive, asyncio.Lock | asyncio.Semaphore)

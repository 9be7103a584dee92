"""The ways in which the runtime treats ringcast's own actors unlike an application's.

Shared objects, such as locks, queues and topics, are implemented by built-in actor classes. The rest of the runtime
does not test for these classes: it asks for the one trait that matters to it.
"""

from typing import NamedTuple

from ....actors.topics import TOPIC_ENDPOINT
from ....discovery.partitions.groups import BUILT_IN, BUILT_IN_DURABLE, ENQUEUE_GROUP, PRESENCE_GROUP, RUN_QUEUE_GROUP


class ClassTraits(NamedTuple):
    """How the runtime treats the actors of one class. The defaults are those of an application's class.

    Attributes:
        group: The partition group that it shares with other classes; None if it has its own.
        is_intercepted: Whether the application's middleware runs around its handlers.
        may_linger: Whether it may finish long work on a node that no longer owns it.
        may_be_spawned: Whether the application can spawn it under a name.
        may_hold_data: Whether its property ``__holds_data__`` can keep it from going idle.
        leaves_last: Whether it serves on a leaving node until the other actors have ended, whose turns may need it.
        is_guarded: Whether its use of its state and of the wall clock is watched for mistakes.
        has_hooks: Whether its `on_start` and `on_stop` have effects, which a wake-up for housekeeping should avoid.
        is_inspectable: Whether its state is one that users show, export, erase and let expire.
        has_own_rows: Whether the application names its rows, so that other clusters or former names may have them.
        fails_by_outage: Whether a failed call or save in its handler is always an outage, and no fault of the message.
    """

    group: str | None = None
    is_intercepted: bool = True
    may_linger: bool = True
    may_be_spawned: bool = True
    may_hold_data: bool = False
    leaves_last: bool = False
    is_guarded: bool = True
    has_hooks: bool = True
    is_inspectable: bool = True
    has_own_rows: bool = True
    fails_by_outage: bool = False


_APPLICATION_CLASS = ClassTraits()
_STORED_BUILT_IN = ClassTraits(
    group=BUILT_IN_DURABLE,
    is_intercepted=False,
    may_linger=False,
    may_be_spawned=False,
    may_hold_data=True,
    is_guarded=False,
    has_hooks=False,
    is_inspectable=False,
    has_own_rows=False,
    fails_by_outage=True,
)
_IN_MEMORY_BUILT_IN = _STORED_BUILT_IN._replace(group=BUILT_IN, leaves_last=True)


def traits_of(class_name: str, *, is_durable: bool = True) -> ClassTraits:
    """Return the traits of the class that has this name on the wire or in rows. Built-in classes have a prefix."""
    if not class_name.startswith(BUILT_IN):
        return _APPLICATION_CLASS
    if class_name == TOPIC_ENDPOINT:  # each node runs its own endpoints, so they need no partitions
        return _STORED_BUILT_IN._replace(group=None)
    if class_name in (ENQUEUE_GROUP, RUN_QUEUE_GROUP):  # each is alone in a group of its own name
        return _STORED_BUILT_IN._replace(group=class_name)
    if class_name == PRESENCE_GROUP:
        return _IN_MEMORY_BUILT_IN._replace(group=class_name)
    return _STORED_BUILT_IN if is_durable else _IN_MEMORY_BUILT_IN

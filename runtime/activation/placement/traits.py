"""`ClassTraits`: the ways in which the actors behind ringcast's shared objects are treated unlike an application's."""

from __future__ import annotations

from typing import NamedTuple

from ....actors.topics import TOPIC_ENDPOINT
from ....discovery.partitions.groups import BUILT_IN, BUILT_IN_DURABLE, ENQUEUE_GROUP


class ClassTraits(NamedTuple):
    """How the runtime treats the actors of one class. The defaults are those of an application's class.

    Attributes:
        group: The partition group that it shares with other classes; None if it has its own.
        is_intercepted: Whether the application's middleware runs around its handlers.
        may_linger: Whether it may finish long work on a node that no longer owns it.
        may_hold_data: Whether ``__holds_data__`` can keep it from going idle.
        leaves_last: Whether it serves on a leaving node until the other actors have ended, whose turns may need it.
        is_guarded: Whether its use of the state and of the date is watched for mistakes.
        has_hooks: Whether its `on_start` and `on_stop` have effects, which a wake-up for mere chores should spare.
        is_inspectable: Whether its state is one that users show, export, erase and let expire.
        has_own_rows: Whether the application names its rows, so that other clusters or former names may have them.
        fails_by_outage: Whether a failed call or save in its handler is always an outage, and no fault of the message.
    """

    group: str | None = None
    is_intercepted: bool = True
    may_linger: bool = True
    may_hold_data: bool = False
    leaves_last: bool = False
    is_guarded: bool = True
    has_hooks: bool = True
    is_inspectable: bool = True
    has_own_rows: bool = True
    fails_by_outage: bool = False


_OF_APPLICATIONS = ClassTraits()
_OF_STORED_OBJECTS = ClassTraits(
    group=BUILT_IN_DURABLE,
    is_intercepted=False,
    may_linger=False,
    may_hold_data=True,
    is_guarded=False,
    has_hooks=False,
    is_inspectable=False,
    has_own_rows=False,
    fails_by_outage=True,
)
_OF_OBJECTS_IN_MEMORY = _OF_STORED_OBJECTS._replace(group=BUILT_IN, leaves_last=True)


def traits_of(class_name: str, *, is_durable: bool = True) -> ClassTraits:
    """Return the traits of the class that has this name on the wire or in rows."""
    if not class_name.startswith(BUILT_IN):
        return _OF_APPLICATIONS
    if class_name == TOPIC_ENDPOINT:
        return _OF_STORED_OBJECTS._replace(group=None)
    if class_name == ENQUEUE_GROUP:
        return _OF_STORED_OBJECTS._replace(group=ENQUEUE_GROUP)
    return _OF_STORED_OBJECTS if is_durable else _OF_OBJECTS_IN_MEMORY

"""Reads from a payload what work its row holds. No I/O.

A row's `due` says when its actor needs an activation, but not why. It may be the time of the first reminder, a run's
deadline, a marker such as `AT_ONCE`, or the time at which the state expires. Only the payload gives the reason.
"""

import enum
from collections.abc import Callable
from typing import Any

from ringcast.errors import CodecError

from .row_format import REMINDERS_PART, is_headless, pages_of, split_head
from .row_items import OUTBOX, RUNS, decode


class Work(enum.Flag):
    """The reasons for which a row may be due."""

    NONE = 0
    MESSAGES = enum.auto()
    """Messages in its outbox, including dead-lettered ones."""
    RUNS = enum.auto()
    """Runs that have not ended."""
    GARBAGE = enum.auto()
    """Removed items that are still stored."""
    REMINDERS = enum.auto()
    """Reminders, which also record subscriptions and `Context.keep_running`."""
    ANY = MESSAGES | RUNS | GARBAGE | REMINDERS


def work_in(payload: bytes | None, unpack: Callable[[bytes], Any] | None = None) -> Work:
    """Return the work that a row may hold. That is `Work.ANY` if it is unreadable, as that of a later release is.

    Args:
        payload: The row's payload.
        unpack: Decodes a payload without its head. Without it, any state counts as having reminders.
    """
    state, head = split_head(payload)
    if head is None and not is_headless(payload):
        return Work.ANY
    try:
        work = Work.NONE if head is None else _work_in_head(head)
        if state is not None and _may_have_reminders(state, unpack):
            work |= Work.REMINDERS
    except CodecError, TypeError, ValueError, LookupError:
        return Work.ANY
    return work


def _work_in_head(head: bytes) -> Work:
    extents, garbage = decode(head)
    work = Work.NONE
    if OUTBOX in extents:
        work |= Work.MESSAGES
    if RUNS in extents:
        work |= Work.RUNS
    if garbage:
        work |= Work.GARBAGE
    return work


def _may_have_reminders(payload: bytes, unpack: Callable[[bytes], Any] | None) -> bool:
    if unpack is None or pages_of(payload) is not None:
        return True
    return bool(unpack(payload)[REMINDERS_PART])

"""Says what work a row holds. No I/O.

A row's `due` says when its actor needs an activation, and never why. It is the time of the first reminder, a run's
deadline, `AT_ONCE`, `PARKED`, or in a row without any work the time at which its state expires. So nobody may read a
reason from it: the payload has that.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

from ringcast.errors import CodecError

from .row_format import is_headless, pages_of, split_head
from .row_items import OUTBOX, RUNS, decode


class Work(enum.Flag):
    """The reasons for which a row may be due."""

    NONE = 0
    MESSAGES = enum.auto()
    """Messages in its outbox, also those that are put aside."""
    RUNS = enum.auto()
    """Runs that have not ended."""
    GARBAGE = enum.auto()
    """Removed items that are still stored."""
    REMINDERS = enum.auto()
    """Reminders, which also record subscriptions and `Context.keep_running`."""
    ANY = MESSAGES | RUNS | GARBAGE | REMINDERS


def work_in(payload: bytes | None, unpack: Callable[[bytes], Any] | None = None) -> Work:
    """Return the work that a row may hold. Of what cannot be read here, as of a later release, any is possible.

    Args:
        payload: The row's payload.
        unpack: Decodes a payload without its head. Without it, any state counts as having reminders.
    """
    state, head = split_head(payload)
    work = Work.NONE
    try:
        if head is not None:
            extents, garbage = decode(head)
            found = (Work.MESSAGES, OUTBOX in extents), (Work.RUNS, RUNS in extents), (Work.GARBAGE, bool(garbage))
            work = Work(sum(kind.value for kind, is_there in found if is_there))
        elif not is_headless(payload):
            return Work.ANY
        if state is not None and (unpack is None or pages_of(state) or unpack(state)[2]):
            work |= Work.REMINDERS
    except (CodecError, TypeError, ValueError, LookupError):
        return Work.ANY
    return work

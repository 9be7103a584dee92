"""`TellPacing`: notices a sender that holds the event loop with one local tell after another.

A tell suspends only if its mailbox is full, so a loop over many actors never yields. With the option ``pace_tells``
it yields after each time slice. That cannot be the default: a loop over a set that other tasks change would then raise.
Without the option, the first such loop is logged.

The router only counts tells, and calls `check` now and then. If two checks in one iteration of the event loop find the
same sender, that has been running in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextvars import Context
from typing import TYPE_CHECKING, Final

from ringcast._timing.batch_size import BatchSize
from ringcast._timing.clock import monotonic
from ringcast._timing.yielding import pause

from ...actors.turn import running_turn

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ..activation.cell import Cell
    from ..activation.host import Host

TELLS_PER_CHECK: Final = 32
"""A check costs about as much as one tell."""

WARN_AFTER: Final = 0.25
"""Seconds for which a sender must hold the event loop to be logged."""


class TellPacing:
    """The loops of local tells on one node."""

    def __init__(self, *, is_on: bool) -> None:
        self._is_on = is_on
        self._slice = BatchSize()
        self._sender: object = None
        """The turn or task of the last check in this iteration."""
        self._sending_since = 0.0
        self._paused_senders = 0
        self._has_warned = False
        self._context = Context()

    def check(self, target: Cell, message: Message) -> Awaitable[None] | None:
        """Return what the sender of a tell that has just been delivered must await, if it has used up its slice."""
        if not self._is_same_sender():
            return None
        seconds = monotonic() - self._sending_since
        if self._is_on:
            return self._pause(target.host) if seconds > self._slice.seconds else None
        if seconds > WARN_AFTER and not self._has_warned:
            self._has_warned = True
            target.host.log.warning(
                "a loop of tells is holding the event loop; set NodeConfig(pace_tells=True) to let other work run",
                handler=f"{target.actor_class.name}.{message.name}",
            )
        return None

    def _is_same_sender(self) -> bool:
        """Return whether the running code made the last check, and has not yielded since. If not, start its time."""
        # Inline turns share a task, and the tasks of one turn share the turn, so it takes both to identify a sender.
        sender = (asyncio.current_task(), running_turn())
        if sender == self._sender:
            return True
        if self._sender is None:
            asyncio.get_running_loop().call_soon(self._end_iteration, context=self._context)
        self._sender = sender
        self._sending_since = monotonic()
        return False

    def _end_iteration(self) -> None:
        self._sender = None

    async def _pause(self, host: Host) -> None:
        """Give way to other work, and begin the sender's next slice."""
        paused_at = monotonic()
        self._paused_senders += 1
        try:
            await pause()
            self._slice.note_other_work(monotonic() - paused_at, sharers=self._paused_senders)
        finally:
            self._paused_senders -= 1
        self._is_same_sender()
        host.told.continue_burst()

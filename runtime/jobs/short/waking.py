"""`ActorWaker`: starts the actor in a short job's cell, for whatever the short path cannot do itself."""

from __future__ import annotations

import asyncio
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell

LONGEST_WAKE_PAUSE = 2.0
"""The most seconds between two tries to start the actor."""


class ActorWaker:
    """Starts one job's actor, at once or after a delay. The starting actor then calls `ActorHandover`."""

    __slots__ = ("_cell", "_timer", "_wait_is_over")

    def __init__(self, cell: DurableCell) -> None:
        self._cell = cell
        self._timer: asyncio.TimerHandle | None = None
        self._wait_is_over: asyncio.Event | None = None
        """Created by the first `wake_and_wait`, because few jobs need it."""

    def wake(self) -> None:
        """Have the cell start its actor, unless it has one, is starting one, or is ending."""
        cell = self._cell
        if cell.actor is None and cell.task is None and cell.life.is_serving and cell.is_registered:
            # The job's function may be the caller, and the actor must not inherit its context variables.
            Context().run(cell.start)

    def wake_after(self, seconds: float) -> None:
        """Wake the actor after a delay, which replaces any earlier one."""
        self.cancel_timer()
        self._timer = self._cell.host.loop.call_later(seconds, partial(self._keep_waking, seconds), context=Context())

    def _keep_waking(self, last_pause: float) -> None:
        """Wake the actor until it is there, because its start fails while the store is unavailable."""
        if self._cell.actor is None:
            self.wake()
            self.wake_after(min(2 * last_pause, LONGEST_WAKE_PAUSE))

    def cancel_timer(self) -> None:
        """Undo `wake_after`, because the actor is there or is no longer needed."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def wake_and_wait(self) -> None:
        """Wake the actor for code that needs it, and wait until it has loaded the job or the activation ends.

        The job calls `release_waiters` in both cases, so the cell may still have no actor on return.
        """
        if self._wait_is_over is None:
            self._wait_is_over = asyncio.Event()
        self.wake()
        await self._wait_is_over.wait()

    def release_waiters(self) -> None:
        """Let `wake_and_wait` return, because the actor is there or will not come."""
        if self._wait_is_over is not None:
            self._wait_is_over.set()

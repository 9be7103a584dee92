"""`ContextRequests`: does on the node what an isolated actor has asked of its `Context`."""

from typing import TYPE_CHECKING, Any

from ..activation.context.activation_context import ActivationContext
from ..activation.context.timers import CellTimer

if TYPE_CHECKING:
    from ...actors.reminders import Cron
    from ..activation.cell import Cell

SPARE_TIMERS = 16
"""The timers that are over are forgotten when there are so many more of them than of others."""


class ContextRequests(ActivationContext):
    """The context of one activation. The process calls its async methods as operations of `OwnActor`."""

    __slots__ = ("_timers", "_timers_max")

    def __init__(self, cell: Cell) -> None:
        super().__init__(cell)
        self._timers: dict[int, CellTimer] = {}
        """By the numbers that the process has given them."""
        self._timers_max = SPARE_TIMERS

    async def saved_checkpoint(self, default: object) -> tuple[Any, ...]:
        """Return a tuple with the checkpoint, or an empty one if there is none. `default` is only a copy."""
        value = await self.last_checkpoint(default)
        return () if value is default else (value,)

    async def fetch_file(self, handle: str) -> None:
        """Bring a kept value to this node, from where the process maps it."""
        await self._cell.host.task_service.fetch_file(handle)

    def set_timer(self, number: int, name: str, first: float, every: float | Cron | None, args: tuple[Any]) -> None:
        """Start a timer for the handler `name`, which the process has checked."""
        if len(self._timers) >= self._timers_max:
            self._timers = {known: timer for known, timer in self._timers.items() if not timer.is_over}
            self._timers_max = 2 * len(self._timers) + SPARE_TIMERS
        timer = CellTimer(self._cell, first, every, self._cell.actor_class.actor.messages[name], args)
        self._timers[number] = timer
        timer.start()

    def cancel_timer(self, number: int, withdraw: bool) -> None:
        if number in self._timers:
            self._timers[number].cancel(withdraw=withdraw)

"""The conditions for which code of one actor waits in `Context.until`, without holding a turn.

They are tried between exclusive turns, so they never see a change that may still be rolled back. Whoever is woken runs
before the next turn begins.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ....actors.turn import running_turn
from .explicit_turn import turn_holders

if TYPE_CHECKING:
    from ..cell import Cell

Condition = Callable[[], Any]
Waiter = asyncio.Future[Any]


class WaitingConditions:
    """The waiting conditions of one cell. It is the cell's `conditions` while there is one.

    Attributes:
        is_unchanged: Whether the turn that is ending has changed nothing that a condition could see.
    """

    def __init__(self, cell: Cell) -> None:
        """Start with none."""
        self.is_unchanged = False
        self._cell = cell
        self._waiting: dict[Waiter, Condition] = {}
        self._untried: dict[Waiter, bool] = {}
        """Those that came during a turn, and whether their time has run out since."""
        self._calls: dict[Waiter, int] = {}
        """The side turns that wait, by number."""
        self._context = Context()

    def add(self, condition: Condition) -> Waiter:
        """Return a future for the condition's first true value. `remove` must follow."""
        waiter: Waiter = self._cell.host.loop.create_future()
        self._waiting[waiter] = condition
        if self._cell.current is None:
            self._try(waiter)
        else:
            self._untried[waiter] = False
        return waiter

    def expire(self, waiter: Waiter) -> None:
        """End a wait with None, but not before its condition was tried."""
        if waiter in self._untried:
            self._untried[waiter] = True
        elif not waiter.done():
            waiter.set_result(None)

    def remove(self, waiter: Waiter) -> None:
        """Forget a wait."""
        for table in (self._waiting, self._untried, self._calls):
            table.pop(waiter, None)
        if not self._waiting and self._cell.conditions is self:
            self._cell.conditions = None

    def check(self) -> bool:
        """Try the conditions after a turn. Return whether that has ended a wait."""
        untried, self._untried = self._untried, {}
        is_unchanged, self.is_unchanged = self.is_unchanged, False
        has_ended = False
        for waiter in untried if is_unchanged else list(self._waiting):
            self._try(waiter)
            if untried.get(waiter):
                self.expire(waiter)
            has_ended |= waiter.done()
        return has_ended

    def _try(self, waiter: Waiter) -> None:
        if waiter.done() or not self._cell.is_sound:
            return
        try:
            if value := self._context.run(evaluate_condition, self._waiting[waiter]):
                waiter.set_result(value)
        except Exception as error:
            waiter.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)

    def cancel_calls(self) -> None:
        """Cancel the calls that wait, because the activation ends: no further message could change anything."""
        for waiter, turn in self._calls.items():
            if not waiter.done() and self._cell.side is not None:
                self._cell.side.cancel(turn)

    async def wait(self, condition: Condition, seconds: float | None) -> Any:
        """Wait for a condition in code that is not a run; see `Context.until`."""
        cell, turn, timer = self._cell, running_turn(), None
        waiter = self.add(condition)
        try:
            if not waiter.done():
                if turn is not None and turn.cell is cell:
                    self._calls[waiter] = turn.number
                if seconds is not None:
                    timer = cell.host.loop.call_later(seconds, self.expire, waiter)
                if cell.life.is_ending:
                    self.cancel_calls()
            return await waiter
        finally:
            self.remove(waiter)
            if timer is not None:
                timer.cancel()


def conditions_of(cell: Cell) -> WaitingConditions:
    """Return a cell's conditions, to add one."""
    if cell.conditions is None:
        cell.conditions = WaitingConditions(cell)
    return cell.conditions


def evaluate_condition(condition: Condition) -> Any:
    """Return the value of a condition, or raise `TypeError` if it would have to be awaited."""
    if inspect.iscoroutine(value := condition()):
        value.close()
        raise TypeError("context.until takes a plain function that looks at the state: it cannot await anything")
    return value


def require_no_turn(cell: Cell) -> None:
    """Raise `RuntimeError` if the running task holds up the turns that it would wait for."""
    if asyncio.current_task() in turn_holders(cell):
        raise RuntimeError(
            f"context.until() would wait for itself: it was called inside a turn of {cell.name}, during which nothing "
            f"else can change the state. Mark the handler @handler(background=True), or resumable=True"
        )

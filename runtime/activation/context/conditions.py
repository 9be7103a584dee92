"""`Context.until`: code of an actor waits for a condition on the actor's state, without holding a turn.

Conditions are evaluated only between exclusive turns, so they never see a change that may still be rolled back. Code
that is woken runs before the next turn begins, so it sees the state that made its condition true.
"""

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
"""Resolves to a condition's first true value, or to None if the time runs out."""


class WaitingConditions:
    """The waiting conditions of one cell. It is the cell's `conditions` for as long as any waits.

    Attributes:
        is_unchanged: Whether the turn that is ending has changed nothing that a condition could see. The next `check`
            then evaluates only the new conditions, and resets this.
    """

    def __init__(self, cell: Cell) -> None:
        self.is_unchanged = False
        self._cell = cell
        self._waiting: dict[Waiter, Condition] = {}
        self._unevaluated: dict[Waiter, bool] = {}
        """The waits that began during the running turn, and whether their time has run out since."""
        self._side_turns: dict[Waiter, int] = {}
        """The number of the side turn that each wait belongs to, if any."""
        self._context = Context()
        """Conditions are evaluated in this empty context, outside any turn."""

    async def wait(self, condition: Condition, seconds: float | None) -> Any:
        """Return the condition's first true value, or None after `seconds`. Workflows use `add` instead."""
        cell = self._cell
        turn = running_turn()
        timer = None
        waiter = self.add(condition)
        try:
            if not waiter.done():
                if turn is not None and turn.cell is cell:
                    self._side_turns[waiter] = turn.number
                if seconds is not None:
                    timer = cell.host.loop.call_later(seconds, self.expire, waiter)
                if cell.life.is_ending:
                    self.cancel_calls()
            return await waiter
        finally:
            self.remove(waiter)
            if timer is not None:
                timer.cancel()

    def add(self, condition: Condition) -> Waiter:
        """Begin a wait, which `remove` must end. If no turn is running, the condition is evaluated at once."""
        waiter: Waiter = self._cell.host.loop.create_future()
        self._waiting[waiter] = condition
        if self._cell.current is None:
            self._evaluate(waiter)
        else:
            self._unevaluated[waiter] = False
        return waiter

    def expire(self, waiter: Waiter) -> None:
        """Resolve a wait to None because its time has run out, but not before its condition was evaluated once."""
        if waiter in self._unevaluated:
            self._unevaluated[waiter] = True
        elif not waiter.done():
            waiter.set_result(None)

    def remove(self, waiter: Waiter) -> None:
        """Forget a wait. After the last one, detach from the cell, whose turns then pay nothing for conditions."""
        self._waiting.pop(waiter, None)
        self._unevaluated.pop(waiter, None)
        self._side_turns.pop(waiter, None)
        if not self._waiting and self._cell.conditions is self:
            self._cell.conditions = None

    def check(self) -> bool:
        """Evaluate the conditions after an exclusive turn. Return whether a wait has ended."""
        unevaluated = self._unevaluated
        self._unevaluated = {}
        waiters = list(unevaluated if self.is_unchanged else self._waiting)
        self.is_unchanged = False
        has_any_ended = False
        for waiter in waiters:
            self._evaluate(waiter)
            has_timed_out = unevaluated.get(waiter)
            if has_timed_out:
                self.expire(waiter)
            has_any_ended |= waiter.done()
        return has_any_ended

    def _evaluate(self, waiter: Waiter) -> None:
        """Resolve a wait if its condition is true, or fail it if the condition raises."""
        # An activation is not sound if its actor is gone, or if another activation may have replaced it.
        if waiter.done() or not self._cell.is_sound:
            return
        try:
            value = self._context.run(evaluate_condition, self._waiting[waiter])
            if value:
                waiter.set_result(value)
        except StopIteration as error:  # a future refuses this exception
            waiter.set_exception(RuntimeError(repr(error)))
        except Exception as error:
            waiter.set_exception(error)

    def cancel_calls(self) -> None:
        """Cancel the side turns that wait, because the activation ends: no further message could change anything."""
        for waiter, turn in self._side_turns.items():
            if not waiter.done() and self._cell.side is not None:
                self._cell.side.cancel(turn)


def conditions_of(cell: Cell) -> WaitingConditions:
    """Return a cell's conditions, and create them if it has none. The caller must add one."""
    if cell.conditions is None:
        cell.conditions = WaitingConditions(cell)
    return cell.conditions


def evaluate_condition(condition: Condition) -> Any:
    """Return the value of a condition, or raise `TypeError` if it would have to be awaited."""
    value = condition()
    if inspect.iscoroutine(value):
        value.close()  # or Python would also warn that it was never awaited
        raise TypeError("context.until takes a plain function that looks at the state: it cannot await anything")
    return value


def require_no_turn(cell: Cell) -> None:
    """Raise `RuntimeError` if the running task holds a turn, and so keeps out the turns that it would wait for."""
    if asyncio.current_task() in turn_holders(cell):
        raise RuntimeError(
            f"context.until() would wait for itself: it was called inside a turn of {cell.name}, during which nothing "
            f"else can change the state. Mark the handler @handler(background=True), or resumable=True"
        )

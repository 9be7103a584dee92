"""Tells a durable actor when a callback runs that its code has given to ``loop.call_later`` or ``loop.call_at``.

Such a callback may change the state outside a turn, so it is watched like one step of a task. asyncio has no hook for
that. The two methods are therefore shadowed on the loop object, from the first durable actor on.
"""

from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ....actors.turn import BetweenSteps, current_turn, running_turn

if TYPE_CHECKING:
    from ..cell import Cell

Callback = Callable[..., object]

_TRUSTED_MODULES = "asyncio.", "ringcast."
"""Their callbacks, such as the one behind `asyncio.sleep`, change no state."""


class TimerShadows:
    """The shadows on one loop."""

    def __init__(self, loop: Any) -> None:
        """Put the shadows on a loop, around any that the application has put there."""
        self._call_at = loop.call_at
        self._call_later = loop.call_later
        self._shadows = {"call_at": self.call_at, "call_later": self.call_later}
        self._attributes: dict[str, Any] = getattr(loop, "__dict__", {})
        self._found = {name: self._attributes[name] for name in self._shadows if name in self._attributes}
        self._attributes.update(self._shadows)

    def remove(self) -> None:
        """Leave the loop as it was found, unless something else has replaced a shadow meanwhile."""
        for name, shadow in self._shadows.items():
            if self._attributes.get(name) is shadow:
                del self._attributes[name]
                if name in self._found:
                    self._attributes[name] = self._found[name]

    def call_at(self, when: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        """Stand in for the loop's method."""
        cell = _cell_to_tell(callback, context)
        if cell is None:
            return self._call_at(when, callback, *args, context=context)
        return self._call_at(when, _run_watched, cell, callback, *args, context=context)

    def call_later(self, delay: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        """Stand in for the loop's method."""
        cell = _cell_to_tell(callback, context)
        if cell is None:
            return self._call_later(delay, callback, *args, context=context)
        return self._call_later(delay, _run_watched, cell, callback, *args, context=context)


def _cell_to_tell(callback: Callback, context: Context | None) -> Cell | None:
    """Return the durable actor whose code schedules a callback, if that may change the state."""
    turn = running_turn() if context is None else context.get(current_turn)
    if turn is None or type(turn) is BetweenSteps:
        return None
    cell: Cell = turn.cell
    is_trusted = str(getattr(callback, "__module__", "")).startswith(_TRUSTED_MODULES)
    return cell if cell.actor_class.is_durable and not is_trusted else None


def _run_watched(cell: Cell, callback: Callback, *args: Any) -> None:
    """Run a callback. If its change to the state is refused, raise that to the loop's exception handler."""
    watch = None if cell.actor is None else cell.record_task_step()
    try:
        callback(*args)
    finally:
        refusal = None if watch is None else watch.end()
    if refusal is not None:
        raise refusal

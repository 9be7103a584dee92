"""`LoopInterceptor`: diverts the callbacks and timers that workflow code schedules on the event loop.

To replay a workflow, the engine must know when its tasks have nothing left to do, and must control the timers behind
`asyncio.sleep` and `asyncio.timeout`. asyncio offers neither. But every wake-up of a task and every timer goes through
the loop's `call_soon`, `call_at` or `call_later`.

So while workflow code executes, and only then, these three methods are shadowed by attributes on the loop object. A
callback whose context is that of a workflow between its steps goes to that workflow's scheduler. Any other goes to the
loop as always. Tasks and futures remain those of the real loop, so a handler can still await anything.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, Protocol

from .....actors.turn import BetweenSteps, current_turn, running_turn
from .ready_queue import ReadyQueue

Callback = Callable[..., object]


class Scheduler(Protocol):
    """Takes the callbacks and timers of one execution."""

    interceptor: LoopInterceptor
    ready_queue: ReadyQueue
    is_closed: bool

    def set_timer(self, when: float, callback: Callback, args: tuple[Any, ...], context: Context) -> object:
        """Set a timer for the loop time `when`, and return a stand-in for its `asyncio.TimerHandle`."""
        ...


class LoopInterceptor:
    """Shadows the scheduling methods of one event loop between `open` and `close`, which may be nested.

    Attributes:
        real_call_at: The loop's own `call_at`, which is never diverted.
    """

    def __init__(self, loop: Any) -> None:
        """Use `of`, since a loop must have only one."""
        self._loop = loop
        self._depth = 0
        self._real_call_soon = loop.call_soon
        self.real_call_at = loop.call_at
        self._real_call_later = loop.call_later
        self._shadows = (self._call_soon, self._call_at, self._call_later)
        # An application or a debugger may have put its own functions on the loop. They must be there again after
        # `close`. This is None if it had done so before the first workflow.
        methods = (loop.call_soon, loop.call_at, loop.call_later)
        is_unpatched = all(getattr(method, "__self__", None) is loop for method in methods)
        self._unpatched_methods = methods if is_unpatched else None

    @classmethod
    def of(cls, loop: Any) -> LoopInterceptor:
        """Return the interceptor of a loop. It is created at the first call, and kept on the loop."""
        interceptor: LoopInterceptor | None = getattr(loop, "_ringcast_interceptor", None)
        if interceptor is None:
            interceptor = loop._ringcast_interceptor = cls(loop)
        return interceptor

    @property
    def is_open(self) -> bool:
        """Whether workflow code is executing."""
        return self._depth > 0

    def open(self) -> None:
        """Start to divert callbacks, because workflow code is about to execute."""
        self._depth += 1
        if self._depth == 1:
            loop = self._loop
            self._real_call_soon = loop.call_soon
            self.real_call_at = loop.call_at
            self._real_call_later = loop.call_later
            loop.call_soon, loop.call_at, loop.call_later = self._shadows

    def close(self) -> None:
        """Leave the loop exactly as the outermost `open` has found it."""
        self._depth -= 1
        if self._depth:
            return
        loop = self._loop
        found = (self._real_call_soon, self.real_call_at, self._real_call_later)
        if found == self._unpatched_methods:
            del loop.call_soon, loop.call_at, loop.call_later  # uncovers the methods of the loop's class
        else:
            loop.call_soon, loop.call_at, loop.call_later = found

    def _call_soon(self, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        scheduler = self._scheduler_for(context)
        if scheduler is None:
            return self._real_call_soon(callback, *args, context=context)
        return scheduler.ready_queue.add(asyncio.Handle(callback, args, self._loop, context))

    def _call_at(self, when: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        scheduler = self._scheduler_for(context)
        if scheduler is None:
            return self.real_call_at(when, callback, *args, context=context)
        return scheduler.set_timer(when, callback, args, context or copy_context())

    def _call_later(self, delay: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        scheduler = self._scheduler_for(context)
        if scheduler is None:
            return self._real_call_later(delay, callback, *args, context=context)
        return scheduler.set_timer(self._loop.time() + delay, callback, args, context or copy_context())

    def _scheduler_for(self, context: Context | None) -> Scheduler | None:
        """Return the scheduler that takes a callback with this context, or None if the real loop takes it.

        Only a workflow's code between its steps is diverted. The code inside a step has another kind of turn.
        """
        turn = running_turn() if context is None else context.get(current_turn)
        if type(turn) is not BetweenSteps:
            return None
        scheduler: Scheduler = turn.steps.scheduler
        # The context may belong to a workflow on another loop, or to an execution that is over.
        return scheduler if scheduler.interceptor is self and not scheduler.is_closed else None

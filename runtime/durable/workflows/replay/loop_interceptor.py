"""`LoopInterceptor`: diverts the callbacks and timers that workflow code schedules on the event loop.

To replay a workflow, the engine must know when its tasks have nothing left to do, and must control the timers behind
`asyncio.sleep` and `asyncio.timeout`. asyncio offers neither. But every wake-up of a task and every timer goes through
the loop's `call_soon`, `call_at` or `call_later`.

So while workflow code executes, and only then, these three methods are shadowed by attributes on the loop object. A
callback whose context is that of a workflow between its steps goes to that workflow's scheduler. Any other goes to the
loop as always. Tasks and futures remain those of the real loop, so a handler can still await anything.

Rejected: letting the loop spin a few times, which fails for deeply nested `gather`, is slow on a busy node and sees no
timeouts; a separate event loop for each run, on which a handler could await nothing from outside.
"""

import asyncio
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any

from ringcast.interpreter.scheduling_shadows import Callback, SchedulingShadows

from .....actors.turn import BetweenSteps, current_turn, running_turn

if TYPE_CHECKING:
    from .scheduler import ReplayScheduler


class LoopInterceptor(SchedulingShadows):
    """Diverts what workflow code schedules on one event loop. Get it from `of`, since a loop must have only one."""

    _closes_after_callback = False

    @classmethod
    def of(cls, loop: Any) -> LoopInterceptor:
        """Return the interceptor of a loop. It is created at the first call, and kept on the loop."""
        interceptor: LoopInterceptor | None = getattr(loop, "_ringcast_interceptor", None)
        if interceptor is None:
            interceptor = loop._ringcast_interceptor = cls(loop)
        return interceptor

    def open_for_one_callback(self) -> None:
        """Intercept the loop until the next `call_soon`. The caller must know that one follows at once."""
        self.open()
        self._closes_after_callback = True

    def _call_soon(self, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        if self._closes_after_callback:
            self._closes_after_callback = False
            self.close()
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

    def _scheduler_for(self, context: Context | None) -> ReplayScheduler | None:
        """Return the scheduler that takes a callback with this context, or None if the real loop takes it.

        Only a workflow's code between its steps is diverted. The code inside a step has another kind of turn.
        """
        turn = running_turn() if context is None else context.get(current_turn)
        if type(turn) is not BetweenSteps:
            return None
        scheduler: ReplayScheduler = turn.steps.scheduler
        # The context may belong to a workflow on another loop, or to an execution that is over.
        return scheduler if scheduler.interceptor is self and not scheduler.is_closed else None

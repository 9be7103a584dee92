"""Runs the callbacks that a run's code between steps schedules, so that it is known when its tasks have come to a halt.

An outcome sets off a chain: its task goes on, ends, completes a `gather`, wakes another task. asyncio has no way to ask
whether such a chain is over, and no number of loop iterations is enough for each. Nor does it tell of the timers behind
`asyncio.timeout` and `asyncio.sleep`. But every link goes through the loop's `call_soon`, `call_at` or `call_later`.

So while code of a run executes, and only then, a `LoopInterceptor` shadows these three methods on the loop.
A callback whose
context is that of a run between its steps goes to that run's `ReadyQueue`, and any other goes to the loop as
always. The
tasks and futures stay those of the real loop, so the handler can still await anything.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, Protocol

from .....actors.turn import BetweenSteps, current_turn, running_turn

SLICE = 256
"""The callbacks and outcomes that a run takes before it lets the event loop run."""

ROUNDS_MAX = 1000
"""The links of a chain after which the run counts as halted, because a task may poll with ``sleep(0)`` for ever."""

BREAK = 0.1
"""Seconds for which such a chain pauses if it only keeps cancelling a step, as anyio does until the step has ended."""

Callback = Callable[..., object]


class ReadyQueueListener(Protocol):
    """Decides what happens to a run whose tasks have come to a halt."""

    def advance(self) -> bool:
        """Let the run go on if it may, and return whether anything has changed."""
        ...

    def add_timer(self, timer: WorkflowTimer) -> None:
        """Note a timer that the run has set."""
        ...

    def ring(self, timer: WorkflowTimer) -> None:
        """Note that a timer's time has come."""
        ...

    def remove_timer(self, timer: WorkflowTimer) -> None:
        """Note that the run has cancelled a timer."""
        ...


class LoopInterceptor:
    """Shadows the scheduling methods of one loop. `open` and `close` nest."""

    def __init__(self, loop: Any) -> None:
        """Use `execution`."""
        self._loop, self._depth = loop, 0
        self._plain = self.call_soon, self.call_at, self.call_later = loop.call_soon, loop.call_at, loop.call_later
        self._own = self._call_soon, self._call_at, self._call_later
        self._is_plain = all(getattr(method, "__self__", None) is loop for method in self._plain)

    @classmethod
    def of(cls, loop: Any) -> LoopInterceptor:
        """Return the window of a loop."""
        interceptor: LoopInterceptor | None = getattr(loop, "_ringcast_window", None)
        if interceptor is None:
            interceptor = loop._ringcast_window = cls(loop)
        return interceptor

    def open(self) -> None:
        """Begin to divert callbacks."""
        self._depth += 1
        if self._depth == 1:
            loop = self._loop
            self.call_soon, self.call_at, self.call_later = loop.call_soon, loop.call_at, loop.call_later
            loop.call_soon, loop.call_at, loop.call_later = self._own

    def close(self) -> None:
        """Leave the loop as it was, also if the application has replaced one of its methods."""
        self._depth -= 1
        if not self._depth:
            loop, found = self._loop, (self.call_soon, self.call_at, self.call_later)
            if self._is_plain and found == self._plain:
                del loop.call_soon, loop.call_at, loop.call_later
            else:
                loop.call_soon, loop.call_at, loop.call_later = found

    def _call_soon(self, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        if (ready_queue := self._ready_queue(context)) is None:
            return self.call_soon(callback, *args, context=context)
        return ready_queue.add(asyncio.Handle(callback, args, self._loop, context))

    def _call_at(self, when: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        if (ready_queue := self._ready_queue(context)) is None:
            return self.call_at(when, callback, *args, context=context)
        return WorkflowTimer(ready_queue, when, callback, args, context or copy_context())

    def _call_later(self, delay: float, callback: Callback, *args: Any, context: Context | None = None) -> Any:
        if (ready_queue := self._ready_queue(context)) is None:
            return self.call_later(delay, callback, *args, context=context)
        return WorkflowTimer(ready_queue, self._loop.time() + delay, callback, args, context or copy_context())

    def _ready_queue(self, context: Context | None) -> ReadyQueue | None:
        turn = running_turn() if context is None else context.get(current_turn)
        if type(turn) is not BetweenSteps:
            return None
        ready_queue: ReadyQueue = turn.steps.scheduler.ready_queue
        return ready_queue if ready_queue.interceptor is self and ready_queue.listener is not None else None


class WorkflowTimer:
    """Stands in for the `asyncio.TimerHandle` of a timer that a run has set between its steps.

    Attributes:
        purpose: The name of its callback, which tells a sleep from a timeout.
        delay: The seconds for which it was set.
        name: The name of its record, if it is to have one.
    """

    __slots__ = ("_alarm", "_handle", "_ready_queue", "_when", "delay", "name", "purpose")

    def __init__(self, ready_queue: ReadyQueue, when: float, callback: Callback, args: Any, context: Context) -> None:
        """Set the timer."""
        loop = ready_queue.loop
        self.purpose: str = getattr(callback, "__name__", "")
        if self.purpose == "_timeout" and hasattr(scope := getattr(callback, "__self__", None), "deadline"):
            callback, args = _expire, (scope, loop)
        self.delay, self.name = max(when - loop.time(), 0.0), ""
        self._ready_queue, self._when, self._handle = ready_queue, when, asyncio.Handle(callback, args, loop, context)
        self._alarm = ready_queue.interceptor.call_at(when, self._ring, context=Context())
        assert ready_queue.listener is not None
        ready_queue.listener.add_timer(self)

    @property
    def is_sleep(self) -> bool:
        """Whether it ends an `asyncio.sleep`."""
        return self.purpose == "_set_result_unless_cancelled"

    def _ring(self) -> None:
        self.give() if (listener := self._ready_queue.listener) is None else listener.ring(self)

    def give(self) -> None:
        """Have its callback called."""
        self._alarm.cancel()
        self._ready_queue.add(self._handle)

    def cancel(self) -> None:
        """See `asyncio.Handle.cancel`."""
        self._alarm.cancel()
        self._handle.cancel()
        if (listener := self._ready_queue.listener) is not None:
            listener.remove_timer(self)

    def cancelled(self) -> bool:
        """See `asyncio.Handle.cancelled`."""
        return self._handle.cancelled()

    def when(self) -> float:
        """See `asyncio.TimerHandle.when`."""
        return self._when


class ReadyQueue:
    """The callbacks of one pass that are ready to run.

    Attributes:
        listener: None once the pass is over.
        ready: The callbacks, in order.
        spent: How much of `SLICE` the run has used.
        is_insisting: Whether the run has lately cancelled a step which it had cancelled already.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, listener: ReadyQueueListener) -> None:
        """Start with none."""
        self.loop, self.interceptor = loop, LoopInterceptor.of(loop)
        self.listener: ReadyQueueListener | None = listener
        self.ready: deque[asyncio.Handle] = deque()
        self.spent = self._rounds = self._round_left = 0
        self._is_planned = self.is_insisting = False

    def add(self, handle: asyncio.Handle) -> asyncio.Handle:
        """Run a callback soon."""
        if self.listener is None:
            self.loop.call_soon(_run, handle, context=Context())
        else:
            self.ready.append(handle)
            self.check_soon()
        return handle

    def check_soon(self) -> None:
        """Have the listener asked, once no callback is left."""
        if not self._is_planned:
            self._is_planned = True
            self.loop.call_soon(self._drain, context=Context())

    def close(self) -> None:
        """Leave all further callbacks to the loop."""
        self.listener = None
        while self.ready:
            self.add(self.ready.popleft())

    def _drain(self) -> None:
        self.spent, has_more = 0, True
        self.interceptor.open()
        try:
            while has_more and self.spent < SLICE:
                self.spent += 1
                has_more = self._take_one()
        finally:
            self.interceptor.close()
            self._is_planned = False
            if has_more:
                self.check_soon()

    def _take_one(self) -> bool:
        if self.listener is None:
            return False
        if not self._round_left:
            if not self.ready or self._rounds >= ROUNDS_MAX:
                self._rounds = 0
                return self.listener.advance() or (bool(self.ready) and not self._takes_break())
            self._round_left = len(self.ready)
            self._rounds += 1
        self._round_left -= 1
        _run(self.ready.popleft())
        return True

    def _takes_break(self) -> bool:
        takes, self.is_insisting = self.is_insisting, False
        if takes:
            self.loop.call_later(BREAK, self.check_soon, context=Context())
        return takes


def _expire(scope: Any, loop: asyncio.AbstractEventLoop) -> None:
    """End a cancel scope of anyio. Its own callback would look at the clock, and a recorded timer fires early."""
    scope.deadline = min(scope.deadline, loop.time())


def _run(handle: asyncio.Handle) -> None:
    if not handle.cancelled():
        handle._run()

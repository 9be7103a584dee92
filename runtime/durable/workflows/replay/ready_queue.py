"""`ReadyQueue`: runs the callbacks of one workflow's tasks, and notices when none is left.

Delivering an outcome sets off a chain of callbacks: its task continues, ends, completes a `gather`, wakes another task.
The next outcome may be delivered only when that chain is over, or the result would depend on timing. asyncio cannot
tell when that is. So `loop_interceptor` diverts the workflow's callbacks into this queue, and the chain is over when
the queue is empty.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Protocol

from ringcast.interpreter.event_loop import run_handle

SLICE = 256
"""How many callbacks and outcomes a workflow may take before it lets the event loop do other work."""

ROUNDS_MAX = 1000
"""The length of a chain after which it counts as over anyway, because a task may poll with ``sleep(0)`` for ever."""

BUSY_CANCEL_PAUSE = 0.1
"""Seconds for which an endless chain is paused if it only keeps cancelling a step."""


class Interception(Protocol):
    """Diverts the callbacks that workflow code schedules, between `open` and `close`."""

    def open(self) -> None:
        """Start to divert callbacks."""
        ...

    def close(self) -> None:
        """Stop diverting callbacks."""
        ...


class ReadyQueue:
    """The callbacks of one execution that are ready to run.

    Attributes:
        ready: The callbacks, in the order in which they were scheduled.
        spent: How much of the present `SLICE` is used up.
        is_cancelling_repeatedly: Set when the handler cancels a step that it has cancelled already. A cancel scope of
            anyio does so in each iteration of the loop, until the step's outcome is saved.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, interceptor: Interception, on_idle: Callable[[], bool]) -> None:
        """`on_idle` is called whenever a chain is over. It returns whether it has given the workflow more to do."""
        self.ready: deque[asyncio.Handle] = deque()
        self.spent = 0
        self.is_cancelling_repeatedly = False
        self._loop = loop
        self._interceptor = interceptor
        self._on_idle: Callable[[], bool] | None = on_idle
        """None once the queue is closed."""
        self._is_drain_scheduled = False
        # A *round* is what one iteration of the event loop would run: the callbacks that are ready when it begins.
        self._rounds = 0
        self._left_in_round = 0

    @property
    def is_busy(self) -> bool:
        """Whether callbacks are ready, or `on_idle` is about to be called."""
        return self._is_drain_scheduled

    def add(self, handle: asyncio.Handle) -> asyncio.Handle:
        """Schedule a callback, and return its handle. Once the queue is closed, the event loop runs it."""
        if self._on_idle is None:
            self._loop.call_soon(run_handle, handle, context=Context())
        else:
            self.ready.append(handle)
            self.check_soon()
        return handle

    async def enter(self) -> None:
        """Suspend a task that something outside the workflow has woken, and let it continue from this queue."""
        entered: asyncio.Future[None] = self._loop.create_future()

        def wake() -> None:
            if not entered.cancelled():
                entered.set_result(None)

        self.add(asyncio.Handle(wake, (), self._loop, Context()))
        await entered

    def check_soon(self) -> None:
        """Have the event loop run the ready callbacks soon, and then call `on_idle`."""
        if not self._is_drain_scheduled:
            self._is_drain_scheduled = True
            # The empty context marks this callback as no workflow's own, so it is not diverted.
            self._loop.call_soon(self._drain, context=Context())

    def close(self) -> None:
        """Hand all present and future callbacks over to the event loop, because the execution is over."""
        self._on_idle = None
        while self.ready:
            self.add(self.ready.popleft())

    def _drain(self) -> None:
        """Run callbacks for one `SLICE`, and schedule another slice if there is more to do."""
        self.spent = 0
        has_more = True
        self._interceptor.open()
        try:
            while has_more and self.spent < SLICE:
                self.spent += 1
                has_more = self._run_next()
        finally:
            self._interceptor.close()
            self._is_drain_scheduled = False
            if has_more:
                self.check_soon()

    def _run_next(self) -> bool:
        """Run one callback, or call `on_idle` if the chain is over. Return whether there may be more to do."""
        if self._on_idle is None:
            return False
        if not self._left_in_round:
            is_chain_over = not self.ready or self._rounds >= ROUNDS_MAX
            if is_chain_over:
                self._rounds = 0
                if self._on_idle():
                    return True
                return bool(self.ready) and not self._pause_busy_cancelling()
            self._left_in_round = len(self.ready)
            self._rounds += 1
        self._left_in_round -= 1
        run_handle(self.ready.popleft())
        return True

    def _pause_busy_cancelling(self) -> bool:
        """If an endless chain only cancels a step again and again, spare the processor for a moment and return True."""
        if not self.is_cancelling_repeatedly:
            return False
        self.is_cancelling_repeatedly = False
        self._loop.call_later(BUSY_CANCEL_PAUSE, self.check_soon, context=Context())
        return True

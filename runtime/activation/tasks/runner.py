"""Runners: pooled tasks that execute turns, because creating a task costs more than most turns.

An idle runner is parked until it is woken to drain a mailbox. A turn may also start inline, without waking it. The
handler's first step then runs on the stack of the code that delivers the message, with the runner installed as the
current task, so that `asyncio.timeout`, task groups and cancellation work. If the handler suspends, the runner wakes
and adopts it.

The first step goes through the runner's *pump*, a generator that drives one handler after another with ``yield from``.
Calling `send` on the handler directly would create and catch a `StopIteration`, which takes longer than most handlers.
A handler that suspends also suspends the pump. A handler that raises ends it, and the runner gets a new one.

A runner's context holds only the current turn. If a handler sets a context variable, the context is *dirty* and the
runner is not reused, so nothing leaks between turns.

References:
    Python documentation, "Extending asyncio": `_enter_task` and `_leave_task`. `swap_task` does both in one
    step; asyncio uses it for eager tasks.
"""

from __future__ import annotations

import asyncio
import asyncio.tasks
import sys
import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context
from typing import Any, Final, cast

from ....actors.turn import Turn, current_turn, set_turn
from .handler_tasks import HandlerTasks

SLICE = 0.003
"""Seconds that one drain may run before it yields to the loop."""
INLINE_DEPTH = 8
"""Maximum nesting depth of inline turns."""
SLICE_LEAST = 0.0003
"""The shortest time slice in seconds, used when very many mailboxes drain at once."""
WHOLE_SLICES = 4
"""The number of concurrent drains that get a full slice. More drains share the same total time."""
PARKED_MAX = 1024
"""Maximum number of parked runners, 2 KB each. Beyond that, each suspended handler costs a new task."""

Job = Callable[[], Awaitable[Any]]

Step = Callable[[tuple[Turn | None, Any]], Any]
"""Runs the first step of a turn; returns `DONE`, or the future that the handler yielded."""

DONE: Final = object()
"""Yielded by a pump when a handler has returned. The result is in `TurnRunner.value`."""


def _swap_by_protocol(loop: Any, task: Any) -> Any:
    """Set the loop's current task (or None) with asyncio's documented functions, and return the previous one."""
    protocol: Any = asyncio.tasks
    if (before := asyncio.current_task(loop)) is not None:
        protocol._leave_task(loop, before)
    if task is not None:
        protocol._enter_task(loop, task)
    return before


RUNNING: Final = cast("dict[Any, Any]", vars(asyncio.tasks).get("_current_tasks"))
"""The current task of each loop. On Python 3.11 it is used directly: a wrapper would cost more than the swap."""

swap_task = cast(
    "Callable[[Any, Any], Any] | None",
    vars(asyncio.tasks).get(
        "_swap_current_task", None if "_current_tasks" in vars(asyncio.tasks) else _swap_by_protocol
    ),
)
"""Sets the loop's current task (or None) and returns the previous one. None where `RUNNING` is used instead."""


@types.coroutine
def resumed(steps: Any, yielded: Any, runner: TurnRunner | None = None) -> Generator[Any, Any, Any]:
    """Run a coroutine to its end that has already suspended with `yielded`, or else the pump of `runner`."""
    try:
        while yielded is not DONE:
            try:
                sent = yield yielded
            except GeneratorExit:
                steps.close()
                raise
            except BaseException as error:
                yielded = steps.throw(error)
            else:
                yielded = steps.send(sent)
    except StopIteration as stop:
        return stop.value
    except BaseException:
        if runner is not None:
            runner.renew()
        raise
    assert runner is not None, "only a pump yields DONE"
    value, runner.value = runner.value, None
    return value


async def raising(error: BaseException) -> Any:
    """Raise the exception of an inline turn again, in its runner."""
    try:
        raise error
    finally:
        del error  # its traceback refers to this frame


class _RunnerTask(asyncio.Task[None]):
    """Tells a cancellation by the running turn from a stray one, which a turn that is over has left behind."""

    runner: TurnRunner | None = None

    def cancel(self, msg: Any | None = None) -> bool:
        if self.runner is not None and cast("Any", self.runner.pump).gi_running:
            self.runner.is_cancelled = True
        return super().cancel(msg)


class TurnRunner:
    """A reusable task that executes turns."""

    __slots__ = ("_job", "_park", "_pool", "context", "is_cancelled", "pump", "run", "step", "task", "value")

    pump: Generator[Any, Any, None]
    step: Step

    def __init__(self, pool: RunnerPool) -> None:
        """Create a runner that can take a turn or a job at once."""
        self._pool = pool
        self._job: Job | None = None
        self._park: asyncio.Future[None] | None = None
        self.context = Context()
        self.run = self.context.run
        self.value: Any = None
        """The result of the last handler that the pump finished, until it is taken."""
        self.is_cancelled = False
        """Whether the task was cancelled during a step of a turn that began inline."""
        self.renew()
        life = self._live()
        life.send(None)  # a coroutine that has not started would miss a cancellation, and so would its inline turn
        self.task = _RunnerTask(life, loop=pool.loop, context=self.context)
        self.task.runner = self
        pool.tasks[self.task] = self

    def renew(self) -> None:
        """Create a new pump. An exception from a handler ends the old one."""
        self.pump = cast("Generator[Any, Any, None]", _pump(self))
        self.step = self.pump.send
        self.pump.send(None)

    def give(self, job: Job) -> None:
        """Wake an idle runner to run a job."""
        self._job = job
        if self._park is not None and not self._park.done():  # otherwise it is new, or a stray cancellation wakes it
            self._park.set_result(None)

    async def _live(self) -> None:
        pool = self._pool
        idle: Awaitable[None] = asyncio.sleep(0)
        try:
            while True:
                try:
                    await idle
                except asyncio.CancelledError as error:
                    if self._job is None:  # a stray cancel, from a turn that is over
                        pool.let_go(self)
                        return
                    # From Python 3.13 on, `uncancel` withdraws a cancellation that has not arrived.
                    is_own = self.is_cancelled and (self.task.cancelling() or sys.version_info < (3, 13))
                    if is_own or pool.is_closed or self._park is None or not self._park.cancelled():
                        self.task.cancel(*error.args[:1])  # in the first step, or after `give`: pass it on to the turn
                    self.task.uncancel()
                job, self._job, self._park = self._job, None, None
                if job is not None:
                    await job()
                    del job  # it refers to the future that the turn first waited for
                    if not pool.take_back(self):
                        return
                idle = self._park = pool.loop.create_future()
        finally:
            pool.tasks.pop(self.task, None)
            self.task.runner = None  # this and the next line break reference cycles
            self.pump.close()


class RunnerPool:
    """The runners of one node."""

    def __init__(self) -> None:
        """Create an empty pool. `loop` must be set before the first turn."""
        self.loop: asyncio.AbstractEventLoop
        self.tasks: dict[asyncio.Task[Any], TurnRunner] = {}
        self.depth = 0
        self.parked: list[TurnRunner] = []
        self.is_closed = False
        self.handler_tasks = HandlerTasks()

    def share(self) -> float:
        """Return the seconds that one drain may run, given the number of busy runners."""
        busy = len(self.tasks) - len(self.parked)
        return SLICE if busy <= WHOLE_SLICES else max(SLICE * WHOLE_SLICES / busy, SLICE_LEAST)

    def take(self) -> TurnRunner:
        """Return a parked or new runner. Give it a job, or begin a turn in it."""
        if self.parked:
            return self.parked.pop()
        if not self.is_closed:
            self.handler_tasks.install(self.loop)
        return TurnRunner(self)

    def start(self, job: Job) -> TurnRunner:
        """Run a job in a runner, from the next loop iteration."""
        runner = self.take()
        runner.give(job)
        return runner

    def begin(self, runner: TurnRunner, turn: Turn | None, running: Any) -> Awaitable[Any] | None:
        """Run a turn's first step inline, with `runner` as the current task.

        Returns:
            None if the handler has returned, with its result in `runner.value`. Otherwise the rest of the turn, which
            the runner must await; it raises if the first step did.
        """
        loop, swap = self.loop, swap_task
        if swap is not None:
            caller = swap(loop, runner.task)
        else:
            caller = RUNNING.get(loop)
            RUNNING[loop] = runner.task
        self.depth += 1
        try:
            yielded = runner.context.run(runner.step, (turn, running))
        except BaseException as error:
            runner.renew()
            return raising(error)
        finally:
            self.depth -= 1
            if swap is not None:
                try:
                    swap(loop, caller)
                except RuntimeError:
                    # If the handler has forked, the child has no loop. The router says so to its caller.
                    if asyncio._get_running_loop() is loop:
                        raise
            elif caller is None:
                del RUNNING[loop]
            else:
                RUNNING[loop] = caller
        return None if yielded is DONE else resumed(runner.pump, yielded, runner)

    def release(self, runner: TurnRunner) -> Any:
        """Take back the runner of an inline turn that has returned, and return the turn's result."""
        value, runner.value = runner.value, None
        if len(runner.context) > 1 or runner.is_cancelled or self.is_closed:
            runner.give(_nothing)  # so that it ends
        else:
            self.parked.append(runner)
        return value

    def take_back(self, runner: TurnRunner) -> bool:
        """Park a runner after its job, unless it is dirty or cancelled, or the pool is full or closed."""
        if len(runner.context) > 1 or runner.task.cancelling() or self.is_closed or len(self.parked) >= PARKED_MAX:
            return False
        runner.is_cancelled = False
        self.parked.append(runner)
        return True

    def forget_turns(self) -> None:
        """Make the parked runners release their last messages. Called periodically, so that a turn pays nothing."""
        for runner in self.parked:
            if runner.context.get(current_turn) is not None:
                runner.run(set_turn, None)
                runner.renew()

    def let_go(self, runner: TurnRunner) -> None:
        """Remove an exiting runner from the pool."""
        if runner in self.parked:
            self.parked.remove(runner)

    def close(self) -> None:
        """Cancel all runners."""
        self.is_closed = True
        self.parked.clear()
        for task in list(self.tasks):
            task.cancel()


@types.coroutine
def _pump(runner: TurnRunner) -> Generator[Any, Any, None]:
    """Drive handlers to their ends, one after another; to be sent (turn, coroutine) in the runner's context."""
    turn, running = yield
    while True:
        set_turn(turn)
        runner.value = yield from running
        turn, running = yield DONE


async def _nothing() -> None:
    """Do nothing."""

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
import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from typing import Any, Final, cast

from ...actors.turn import Turn, current_turn, set_turn
from .exit_guard import ExitGuard

SLICE = 0.003
"""Seconds that one drain may run before it yields to the loop."""
SLICE_LEAST = 0.0003
"""The shortest time slice in seconds, used when very many mailboxes drain at once."""
WHOLE_SLICES = 4
"""The number of concurrent drains that get a full slice. More drains share the same total time."""
PARKED_MAX = 1024
"""Maximum number of parked runners, 2 KB each. Beyond that, each suspended handler costs a new task."""

Job = Callable[[], Coroutine[Any, Any, None]]


Step = Callable[[tuple[Turn, Any]], Any]
"""Runs the first step of a turn; returns `DONE`, or the future that the handler yielded."""

DONE: Final = object()
"""Yielded by a pump when a handler has returned. The result is in `Runner.value`."""

swap_task = cast("Callable[[Any, Any], Any] | None", vars(asyncio.tasks).get("_swap_current_task"))
"""Sets the loop's current task (or None) and returns the previous one. Available from Python 3.12."""

RUNNING: Final = cast("dict[Any, Any]", vars(asyncio.tasks).get("_current_tasks"))
"""The current task of each loop, for Python 3.11. Used directly: a wrapper would cost more than the swap."""


class Suspended:
    """An inline turn that has suspended. Await it to run the handler to its end."""

    __slots__ = ("_runner", "_yielded")

    def __init__(self, runner: Runner, yielded: Any) -> None:
        """Wrap the runner's suspended pump and the value that it yielded."""
        self._runner = runner
        self._yielded = yielded

    def __await__(self) -> Generator[Any, Any, Any]:
        """Drive the pump until the handler returns."""
        runner, yielded = self._runner, self._yielded
        pump = runner.pump
        try:
            while yielded is not DONE:
                try:
                    sent = yield yielded
                except GeneratorExit:
                    pump.close()
                    raise
                except BaseException as error:
                    yielded = pump.throw(error)
                else:
                    yielded = pump.send(sent)
        except BaseException:
            runner.renew()
            raise
        value = runner.value
        runner.value = None
        return value


class Runner:
    """A reusable task that executes turns."""

    __slots__ = ("_job", "_park", "_pool", "context", "pump", "run", "step", "task", "value")

    pump: Generator[Any, Any, None]
    step: Step

    def __init__(self, pool: Runners, job: Job) -> None:
        """Start with a job, in the loop's next tick."""
        self._pool = pool
        self._job: Job | None = job
        self._park: asyncio.Future[None] | None = None
        self.context = Context()
        self.run = self.context.run
        self.value: Any = None
        """The result of the last handler that the pump finished, until it is taken."""
        self.renew()
        self.task: asyncio.Task[None] = asyncio.Task(self._live(), loop=pool.loop, context=self.context)
        pool.tasks[self.task] = self

    def renew(self) -> None:
        """Create a new pump. An exception from a handler ends the old one."""
        self.pump = cast("Generator[Any, Any, None]", _pump(self))
        self.step = self.pump.send
        self.pump.send(None)

    @property
    def is_woken(self) -> bool:
        """Whether the parked runner is about to wake, because of a late cancellation of an earlier turn."""
        return self._park is None or self._park.done()

    def give(self, job: Job) -> None:
        """Wake a parked runner to run a job."""
        assert self._park is not None, "only a parked runner takes a job"
        self._job = job
        if not self._park.done():  # otherwise a stray cancellation is already waking it
            self._park.set_result(None)

    async def _live(self) -> None:
        pool = self._pool
        try:
            while True:
                job, self._job = self._job, None
                if job is not None:
                    await job()
                    del job  # it refers to the future that the turn first waited for
                    if not pool.take_back(self):
                        return
                self._park = pool.loop.create_future()
                try:
                    await self._park
                except asyncio.CancelledError:
                    if pool.is_closed:
                        return
                    self.task.uncancel()
                    if self._job is not None:
                        if not self._park.cancelled():
                            self.task.cancel()  # cancelled after `give`: pass it on to the adopted turn
                    else:
                        pool.let_go(self)  # a stray cancel, from a turn that is over
                        return
                finally:
                    self._park = None
        finally:
            pool.tasks.pop(self.task, None)
            self.pump.close()  # break the reference cycle between pump and runner


class Runners:
    """The runners of one node."""

    def __init__(self) -> None:
        """Create an empty pool. `loop` must be set before the first turn."""
        self.loop: asyncio.AbstractEventLoop
        self.tasks: dict[asyncio.Task[Any], Runner] = {}
        self.depth = 0
        self.parked: list[Runner] = []
        self.is_closed = False
        self.exit_guard: ExitGuard | None = None
        self.moved = _mover()

    def renew(self) -> None:
        """Replace `moved`, after an exception from a handler has ended its generator."""
        self.moved = _mover()

    def share(self) -> float:
        """Return the seconds that one drain may run, given the number of busy runners."""
        busy = len(self.tasks) - len(self.parked)
        return SLICE if busy <= WHOLE_SLICES else max(SLICE * WHOLE_SLICES / busy, SLICE_LEAST)

    def start(self, job: Job) -> Runner:
        """Run a job in a parked or new runner, from the next loop iteration."""
        if self.parked:
            runner = self.parked.pop()
            runner.give(job)
            return runner
        if self.exit_guard is None and not self.is_closed:
            self.exit_guard = ExitGuard.acquire(self.loop)
        return Runner(self, job)

    def begin(self, runner: Runner, turn: Turn, running: Any) -> Any:
        """Run a turn's first step inline, as `Cell.run_now` does; return the value that the pump yields."""
        task, loop = runner.task, self.loop
        if swap_task is not None:
            caller = swap_task(loop, task)
        else:
            caller = RUNNING.get(loop)
            RUNNING[loop] = task
        self.depth += 1
        try:
            return runner.run(runner.step, (turn, running))
        finally:
            self.depth -= 1
            if swap_task is not None:
                swap_task(loop, caller)
            elif caller is None:
                del RUNNING[loop]
            else:
                RUNNING[loop] = caller

    def take_back(self, runner: Runner) -> bool:
        """Return a runner to the pool, unless it is dirty or the pool is full or closed; return whether it was kept."""
        if len(runner.context) > 1 or self.is_closed or len(self.parked) >= PARKED_MAX:
            return False
        self.parked.append(runner)
        return True

    def forget_turns(self) -> None:
        """Make the parked runners release their last messages. Called periodically, so that a turn pays nothing."""
        for runner in self.parked:
            if runner.context.get(current_turn) is not None:
                runner.run(set_turn, None)
                runner.renew()

    def discard(self, runner: Runner) -> None:
        """End a runner whose context an inline turn has left dirty."""
        runner.give(_nothing)

    def let_go(self, runner: Runner) -> None:
        """Remove an exiting runner from the pool."""
        if runner in self.parked:
            self.parked.remove(runner)

    def close(self) -> None:
        """Cancel all runners."""
        self.is_closed = True
        self.parked.clear()
        for task in list(self.tasks):
            task.cancel()


def _mover() -> Callable[[Any], Any]:
    """Return a function that runs a coroutine which never suspends, and returns its result."""
    mover = cast("Generator[Any, Any, None]", _move())
    mover.send(None)
    return mover.send


@types.coroutine
def _move() -> Generator[Any, Any, None]:
    running = yield
    while True:
        running = yield (yield from running)


@types.coroutine
def _pump(runner: Runner) -> Generator[Any, Any, None]:
    """Drive handlers to their ends, one after another; to be sent (turn, coroutine) in the runner's context."""
    turn, running = yield
    while True:
        set_turn(turn)
        runner.value = yield from running
        turn, running = yield DONE


async def _nothing() -> None:
    """Do nothing."""

"""The event loop's task factory, which attributes each new task to the actor whose code starts it.

A task inherits its creator's context, which holds the current turn. If there is one, the factory adds the task to that
cell's `tasks`, and wraps its coroutine in a `GuardedCoroutine`. A task that a workflow starts between its steps is also
registered with the workflow's scheduler. The current turn of such code is a `BetweenSteps`.

The application may have a factory of its own, called `inner` here, which ours then calls. If the application sets its
factory later, on top of ours, we wrap that again. So a task can pass through this code twice.
"""

import asyncio
import contextvars
from collections.abc import Callable
from functools import partial
from types import CoroutineType
from typing import TYPE_CHECKING, Any, cast

from ringcast.interpreter.sentry_tasks import INERT_LOOP, is_sentrys, wrapped_by_sentry

from ....actors.turn import BetweenSteps, current_turn, running_turn
from .guarded_coroutine import GuardedCoroutine
from .timer_callbacks import TimerShadows

if TYPE_CHECKING:
    from ..cell import Cell

Task = asyncio.Task[Any]

_ABSENT = ()
"""A false default for `eager_start`. uvloop passes None for every task."""


class SharedTaskFactory:
    """The installation of our task factory on one loop. All nodes on that loop share it.

    Attributes:
        users: The number of nodes that need it. Each adds itself, and later calls `release`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Install the factory, around the one that the loop has now."""
        self.users = 0
        self._loop = loop
        self._inner = loop.get_task_factory()
        self._create_task = _tracking_factory(self._inner)
        vars(self._create_task)["ringcast"] = self  # by this attribute a node finds the installation
        loop.set_task_factory(self._create_task)
        self._timer_shadows: TimerShadows | None = None

    def watch_timers(self) -> None:
        """Also have durable actors hear of their timers' callbacks, until the last user releases this."""
        if self._timer_shadows is None:
            self._timer_shadows = TimerShadows(self._loop)

    def release(self) -> None:
        """Put the wrapped factory back after the last user, unless the application has set another one meanwhile."""
        self.users -= 1
        if self.users:
            return
        if self._timer_shadows is not None:
            self._timer_shadows.remove()
            self._timer_shadows = None
        if self._loop.get_task_factory() is self._create_task:
            self._loop.set_task_factory(self._inner)


def track(cell: Cell, task: Task) -> None:
    """Keep a task in `cell.tasks` until it ends, so that it is cancelled when the activation ends."""
    if cell.tasks is None:
        cell.tasks = {}
    if task not in cell.tasks:  # the application's factory may lie between two of ours
        cell.tasks[task] = None
        # The running context would keep its turn's arguments alive.
        task.add_done_callback(partial(_untrack, cell), context=contextvars.Context())


def _untrack(cell: Cell, task: Task) -> None:
    assert cell.tasks is not None, "a task is tracked until it ends"
    del cell.tasks[task]
    if not cell.tasks:
        cell.tasks = None


def _tracking_factory(inner: Any) -> Callable[..., Any]:
    """Return our task factory around the application's, which may be None.

    Every task of the process pays for the call, and a function is the cheapest callable.
    """

    def create_task(
        loop: asyncio.AbstractEventLoop, coro: Any, /, context: Any = None, eager_start: Any = _ABSENT, **options: Any
    ) -> Any:
        turn = running_turn() if context is None else context.get(current_turn)
        if turn is None and inner is None and not options and not eager_start:  # a plain task outside any actor
            return asyncio.Task(coro, loop=loop, context=context)
        if loop is INERT_LOOP:  # Sentry's factory lies between two of ours, and this task will never run
            return asyncio.Task(coro, loop=loop)

        # Pass on only the options that were given.
        if context is not None:
            options["context"] = context
        if eager_start is not _ABSENT:
            options["eager_start"] = eager_start

        is_coroutine = type(coro) is CoroutineType  # false for one that an outer layer has guarded already
        if type(turn) is BetweenSteps and is_coroutine:
            task = _create_workflow_task(turn, inner, loop, coro, options)
        else:
            if turn is not None and is_coroutine:
                turn_queue = turn.cell.host.turn_queue
                if turn_queue.is_timing:  # the node may be overloaded, and measures what its turns cost
                    coro = turn_queue.costs.time_part(turn.cell, turn.envelope, turn.number, coro)
                coro = GuardedCoroutine(coro, turn.cell)
            task = asyncio.Task(coro, loop=loop, **options) if inner is None else inner(loop, coro, **options)
        if turn is not None:
            track(turn.cell, task)
        return task

    return create_task if inner is None else _FactoryProxy(create_task, inner)


def _create_workflow_task(
    turn: BetweenSteps, inner: Any, loop: asyncio.AbstractEventLoop, coro: Any, options: dict[str, Any]
) -> Task:
    """Create a task that workflow code starts between its steps. `inner` is the application's factory, if any.

    The workflow's scheduler must know the task, and should create it itself, so that it behaves alike in each replay.
    """
    tasks = turn.steps.scheduler.tasks
    if tasks.being_created is not None:
        # The application has put its factory on top of ours, and ours has wrapped that again. The outer layer has
        # registered this task already.
        return cast("Task", tasks.being_created.create_task(coro, loop=loop, **options))

    if is_sentrys(inner):  # take only its wrapper around the coroutine, and create the task as if there were no factory
        wrapper, name = wrapped_by_sentry(inner, coro)
        task: Task = _create_workflow_task(turn, None, loop, wrapper, options | {"name": options.get("name") or name})
        # If the task is cancelled before it starts, the wrapper never awaits the coroutine, and Python would warn.
        task.add_done_callback(lambda _: coro.close(), context=contextvars.Context())
        return task

    workflow_task = turn.steps.add_task(coro)
    guarded = GuardedCoroutine(workflow_task, turn.cell, keeps_failed_task=True)
    if inner is None or inner is asyncio.eager_task_factory:
        if inner is asyncio.eager_task_factory:
            options["eager_start"] = options.get("eager_start") is not False
        return cast("Task", workflow_task.create_task(guarded, loop=loop, **options))

    # An unknown factory must create the task itself.
    tasks.being_created = workflow_task
    try:
        task = cast("Task", inner(loop, guarded, **options))
    finally:
        tasks.being_created = None
    # That factory may wrap the coroutine, and the task may be cancelled before the wrapper has started it.
    task.add_done_callback(lambda _: workflow_task.end(None), context=contextvars.Context())
    return task


class _FactoryProxy:
    """Our factory with the attributes of the one it wraps, by which libraries recognise asyncio's eager factory."""

    def __init__(self, create_task: Callable[..., Any], inner: object) -> None:
        self._create_task = create_task
        self._inner = inner

    def __call__(self, *args: Any, **options: Any) -> Any:
        return self._create_task(*args, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

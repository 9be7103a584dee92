"""Tracks the tasks that handlers start, so that they end with their activation.

A task inherits its creator's context, which holds the current turn. From the first turn on a loop until its last node
stops, the loop's task factory adds such tasks to `Cell.tasks`. It calls the application's factory, if there is one. A
task that is constructed directly, as ``asyncio.Task(...)``, bypasses every factory: a rare *sweep* finds it, so it is
cancelled late.

The factory also guards these tasks. asyncio lets `SystemExit` escape from any task and end the loop; here it is raised
inside a `BaseExceptionGroup`, which ``except Exception`` does not catch and `blame` counts as the actor's failure. And
a failed task that nothing awaits is logged, which asyncio does not do while the actor keeps it in an attribute.
"""

from __future__ import annotations

import asyncio
import contextvars
import gc
import weakref
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from types import CoroutineType
from typing import TYPE_CHECKING, Any, cast

from ....actors.turn import BetweenSteps, current_turn, running_turn
from ...flow.slices import CHECK, SHORT, Job, consume, run_slice
from .sentry_tasks import INERT_LOOP, is_sentrys, wrapped_by_sentry
from .thread_starts import start_threads_outside_turns

if TYPE_CHECKING:
    from ..cell import Cell

Task = asyncio.Task[Any]

SWEEP_DELAY = 1.0
"""Minimum seconds from the end of an activation to the sweep."""
SWEPT_PER_SECOND = 5_000
"""Maximum tasks swept per second. With more tasks, sweeps run less often."""
UNAWAITED = 1.0
"""Seconds after which the exception of a task is logged, unless something has retrieved it."""

_ABSENT = ()
"""A false default for `eager_start`. From Python 3.14, uvloop passes None for every task."""
_EAGER = getattr(asyncio, "eager_task_factory", _ABSENT)
"""Python 3.12 and later. Unlike with any other factory, it is known how to make a run's own task in its way."""


class HandlerTasks:
    """One node's share in its loop's task factory, and its sweeps."""

    def __init__(self) -> None:
        """Start without a factory."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._factory: _Factory | None = None
        self._timer: asyncio.Handle | None = None
        self._delay = SWEEP_DELAY
        self.reported: set[tuple[str, str]] = set()
        """The actor classes and coroutines for which a cancelled task was logged."""
        self.adopted: weakref.WeakSet[Task] = weakref.WeakSet()
        """The tasks of `Context.create_task`, which are meant to end with their actors."""

    def install(self, loop: asyncio.AbstractEventLoop) -> None:
        """Make sure that the loop's factory tracks tasks, also after the application has set its own."""
        installed: _Factory | None = getattr(loop.get_task_factory(), "ringcast", None)
        if installed is None or installed is not self._factory:
            has_missed = self._factory is not None
            self._loop, self._factory = loop, installed or _Factory(loop)
            self._factory.users += 1
            start_threads_outside_turns()
            if has_missed:
                self._sweep_now()

    def sweep_soon(self) -> None:
        """Schedule a sweep, because an activation has ended."""
        if self._timer is None and self._loop is not None:
            self._timer = self._loop.call_later(self._delay, self._go_on, self._sweep(), context=contextvars.Context())

    def close(self) -> None:
        """Sweep a last time, and put the application's factory back unless another node needs this one."""
        if self._factory is not None:
            self._sweep_now()
            self._factory.release()
        self._loop = self._factory = None

    def _sweep_now(self) -> None:
        for _ in self._sweep():
            pass

    def _go_on(self, sweep: Job) -> None:
        if self._loop is not None and not run_slice(sweep, SHORT):
            self._loop.call_soon(self._go_on, sweep)

    def _sweep(self) -> Job:
        """Track the tasks that bypassed the factory, and cancel those whose activation has ended."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, tasks = None, list(asyncio.all_tasks(self._loop))
        self._delay = max(SWEEP_DELAY, len(tasks) / SWEPT_PER_SECOND)
        for task in consume(tasks):
            yield CHECK
            context = None if task.done() else _context_of(task)
            if context is not None and (turn := context.get(current_turn)) is not None:
                cell: Cell = turn.cell
                if task not in (cell.tasks or ()) and not cell.host.owns(task):
                    _track(cell, task)
                    if not cell.is_registered or cell.actor is None or turn.number < cell.first_turn:
                        task.cancel()


def adopt(cell: Cell, task: Task) -> None:
    """Have a task end with the activation in `cell`, whatever code has started it."""
    cell.host.runners.handler_tasks.adopted.add(task)
    _track(cell, task)


def cancel_tasks(cell: Cell) -> list[Task]:
    """Cancel the tasks that an ending activation has started, and return them."""
    host = cell.host
    tracker = host.runners.handler_tasks
    if not host.runners.is_closed:
        tracker.install(host.loop)
        tracker.sweep_soon()
    tasks = [task for task in cell.tasks or () if task is not asyncio.current_task()]
    for task in tasks:
        name = getattr(task.get_coro(), "__qualname__", "?")
        is_news = not (task.done() or task.cancelling()) and (cell.kind.name, name) not in tracker.reported
        if is_news and not _is_actors_own(cell, task):
            tracker.reported.add((cell.kind.name, name))
            host.log.warning(
                "a task ends with the actor that happened to start it",
                actor=cell.name,
                task=f"{task.get_name()} ({name})",
                advice="if it belongs to a pool or cache that actors share, open that with Node(provide=…)",
            )
        task.cancel()
    return tasks


def _is_actors_own(cell: Cell, task: Task) -> bool:
    """Return whether a task runs code of the actor or of the runtime, or the actor keeps it in an attribute."""
    coroutine: Any = task.get_coro()
    frame = getattr(coroutine, "cr_frame", None)
    if task in cell.host.runners.handler_tasks.adopted:
        return True
    if (context := _context_of(task)) is not None and type(context.get(current_turn)) is BetweenSteps:
        return True  # a part of a run, which the next pass starts again
    if frame is None or frame.f_globals.get("__name__", "").startswith(("asyncio.", "ringcast.")):
        return True
    owner = coroutine.__qualname__.partition(".<locals>")[0]
    classes = (base.__qualname__.partition(".<locals>")[0] for base in cell.kind.actor.cls.__mro__)
    is_method = any(owner == name or owner.startswith(f"{name}.") for name in classes)
    return is_method or any(value is task for value in getattr(cell.actor, "__dict__", {}).values())


def _track(cell: Cell, task: Task) -> None:
    if cell.tasks is None:
        cell.tasks = {}
    if task not in cell.tasks:  # the application's factory may lie between two of these
        cell.tasks[task] = None
        # The running context would keep its turn's arguments alive.
        task.add_done_callback(partial(_forget, cell), context=contextvars.Context())


def _forget(cell: Cell, task: Task) -> None:
    assert cell.tasks is not None, "a task is tracked until it ends"
    del cell.tasks[task]
    cell.tasks = cell.tasks or None


def _context_of(task: Task) -> contextvars.Context | None:
    get_context = getattr(task, "get_context", None)  # Python 3.12 and later
    if get_context is not None:
        context: contextvars.Context = get_context()
        return context
    for held in gc.get_referents(task):  # on 3.11 only the garbage collector exposes a task's context
        if isinstance(held, contextvars.Context):
            return held
    return None


class _Factory:
    """The task factory that the nodes on one loop share."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.users = 0
        self._loop = loop
        self._inner = loop.get_task_factory()
        self._create_task = _tracking(self._inner)
        vars(self._create_task)["ringcast"] = self
        loop.set_task_factory(self._create_task)

    def release(self) -> None:
        """Put the wrapped factory back after the last user, unless the application has set another one meanwhile."""
        self.users -= 1
        if not self.users and self._loop.get_task_factory() is self._create_task:
            self._loop.set_task_factory(self._inner)


def _tracking(inner: Any) -> Callable[..., Any]:
    """Return a task factory. Every task pays for the call, and a function is the cheapest callable."""

    def create_task(
        loop: asyncio.AbstractEventLoop, coro: Any, /, context: Any = None, eager_start: Any = _ABSENT, **options: Any
    ) -> Any:
        turn = running_turn() if context is None else context.get(current_turn)
        if turn is None and inner is None and not options and not eager_start:
            return asyncio.Task(coro, loop=loop, context=context)
        if loop is INERT_LOOP:  # Sentry's factory lies between two of these, and this task is only for show
            return asyncio.Task(coro, loop=loop)
        if context is not None:
            options["context"] = context
        if eager_start is not _ABSENT:
            options["eager_start"] = eager_start
        is_coroutine = type(coro) is CoroutineType
        if type(turn) is BetweenSteps and is_coroutine:
            task = _create_workflow_task(turn, inner, loop, coro, options)
        else:
            if turn is not None and is_coroutine:
                coro = GuardedCoroutine(coro, turn.cell, is_writing=not turn.envelope.message.options.read_only)
            task = asyncio.Task(coro, loop=loop, **options) if inner is None else inner(loop, coro, **options)
        if turn is not None:
            _track(turn.cell, task)
        return task

    return create_task if inner is None else _FactoryProxy(create_task, inner)


def _create_workflow_task(
    turn: BetweenSteps, inner: Any, loop: asyncio.AbstractEventLoop, coro: Any, options: dict[str, Any]
) -> Task:
    """Create a task that workflow code starts between its steps. `inner` is the application's factory, if any."""
    tasks = turn.steps.scheduler.tasks
    if tasks.being_created is not None:
        # The application has put its factory on top of ours, and ours has wrapped that again. The outer layer has
        # registered this task already.
        return cast("Task", tasks.being_created.create_task(coro, loop=loop, **options))

    if is_sentrys(inner):
        wrapper, name = wrapped_by_sentry(inner, coro)
        task: Task = _create_workflow_task(turn, None, loop, wrapper, options | {"name": options.get("name") or name})
        # If the task is cancelled before it starts, the wrapper never awaits the coroutine, and Python would warn.
        task.add_done_callback(lambda _: coro.close(), context=contextvars.Context())
        return task

    workflow_task = turn.steps.add_task(coro)
    guarded = GuardedCoroutine(workflow_task, turn.cell, is_writing=True)
    if inner is None or inner is _EAGER:
        if inner is _EAGER:
            options["eager_start"] = options.get("eager_start") is not False
        return cast("Task", workflow_task.create_task(guarded, loop=loop, **options))

    tasks.being_created = workflow_task
    try:
        task = cast("Task", inner(loop, guarded, **options))
    finally:
        tasks.being_created = None
    # That factory may wrap the coroutine, and the task may be cancelled before the wrapper has started it.
    task.add_done_callback(lambda _: workflow_task.end(None), context=contextvars.Context())
    return task


class _FactoryProxy:
    """A factory with the attributes of the one it wraps, by which libraries recognise asyncio's eager factory."""

    def __init__(self, create_task: Callable[..., Any], inner: object) -> None:
        self._create_task, self._inner = create_task, inner

    def __call__(self, *args: Any, **options: Any) -> Any:
        return self._create_task(*args, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class GuardedCoroutine(Coroutine[Any, Any, Any], Generator[Any, Any, Any]):
    """A proxy for a task's coroutine. Unlike an ``async def`` wrapper, it keeps the task's repr and stack."""

    __slots__ = ("_cell", "_coro", "_durable")

    def __init__(self, coro: Any, cell: Cell, *, is_writing: bool) -> None:
        """Wrap code of the actor in `cell`. A durable actor hears of each step that may change its state."""
        self._coro = coro
        self._cell = cell
        self._durable = cell if cell.kind.is_durable and is_writing else None

    def send(self, value: Any = None, /) -> Any:
        """Run one step."""
        if self._durable is not None:
            self._durable.record_task_step()
        try:
            return self._coro.send(value)
        except StopIteration:
            raise
        except SystemExit as error:
            raise _grouped(error) from None
        except Exception as error:
            self._ended_by(error)
            raise

    __next__ = send  # pyright: ignore[reportAssignmentType]

    def throw(self, *thrown: Any) -> Any:
        """Run one step that begins with an exception."""
        if self._durable is not None:
            self._durable.record_task_step()
        try:
            return self._coro.throw(*thrown)
        except SystemExit as error:
            raise _grouped(error) from None
        except Exception as error:
            self._ended_by(error)
            raise
        finally:
            del thrown  # its traceback refers to this frame

    def _ended_by(self, error: Exception) -> None:
        if not isinstance(error, StopIteration) and (task := asyncio.current_task()) is not None:
            task.get_loop().call_later(
                UNAWAITED, _log_unawaited, self._cell, weakref.ref(task), context=contextvars.Context()
            )

    def close(self) -> None:
        """Close the coroutine."""
        self._coro.close()

    def __await__(self) -> Generator[Any, Any, Any]:
        """Return the iterator that ``await`` drives."""
        return self

    def __getattr__(self, name: str) -> Any:
        """Show the frame and the name of the coroutine."""
        return getattr(self._coro, name)


def _grouped(error: SystemExit) -> BaseExceptionGroup[SystemExit]:
    return BaseExceptionGroup(f"a task of the actor raised SystemExit: {error}", [error])


def _log_unawaited(cell: Any, failed: weakref.ref[asyncio.Task[Any]]) -> None:
    task = failed()
    if task is not None and getattr(task, "_log_traceback", False):  # asyncio's mark of an unretrieved exception
        cell.host.log.error(
            "a task of an actor failed, and nothing awaits it", actor=cell.name, exc_info=task.exception()
        )

"""Keeps `SystemExit` in a task that a handler started from ending the event loop.

asyncio lets `SystemExit` escape from any task and from the loop itself, before the code that awaits the task sees it.
Only a task factory can intervene. `ExitGuard` makes the tasks of turns raise it inside a `BaseExceptionGroup`, which
asyncio treats like other exceptions, ``except Exception`` does not catch, and `blame` counts as the actor's failure.
Other tasks are created as they would be without it.

The guard also logs a failed task that nothing awaits. asyncio reports one only when it is collected, which does not
happen while the actor keeps it in an attribute.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Callable, Coroutine, Generator
from types import CoroutineType
from typing import Any

from ...actors.turn import Turn, current_turn, running_turn
from .handler_tasks import TurnTasks

UNAWAITED = 1.0
"""Seconds after which the exception of a task is logged, unless something has retrieved it."""

_ABSENT = ()
"""A false default for `eager_start`. From Python 3.14, uvloop passes None for every task."""


class ExitGuard:
    """A loop's task factory, from the first turn on it until its last node stops."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wrap the loop's current factory."""
        self._loop = loop
        self._inner = inner = loop.get_task_factory()
        self._users = 0
        turn_tasks = TurnTasks()
        self._factory = _guarding(inner, turn_tasks)
        vars(self._factory)["turn_tasks"] = turn_tasks
        vars(self._factory)["exit_guard"] = self

    @classmethod
    def acquire(cls, loop: asyncio.AbstractEventLoop) -> ExitGuard:
        """Return the loop's guard, installing one if necessary."""
        guard: ExitGuard | None = getattr(loop.get_task_factory(), "exit_guard", None)
        if guard is None:
            guard = cls(loop)
            with contextlib.suppress(NotImplementedError):  # simulated loops have no task factories
                loop.set_task_factory(guard._factory)
        guard._users += 1
        return guard

    def release(self) -> None:
        """Put the wrapped factory back after the last user, unless the application has set another one meanwhile."""
        self._users -= 1
        if not self._users and self._loop.get_task_factory() is self._factory:
            self._loop.set_task_factory(self._inner)


def _guarding(inner: Any, turn_tasks: TurnTasks) -> Callable[..., Any]:
    """Return a task factory. Every task pays for the call, and a function is the cheapest callable."""

    def create_task(
        loop: asyncio.AbstractEventLoop, coro: Any, /, context: Any = None, eager_start: Any = _ABSENT, **options: Any
    ) -> Any:
        turn = running_turn() if context is None else context.get(current_turn)
        if turn is None and inner is None and not options and not eager_start:
            return asyncio.Task(coro, loop=loop, context=context)
        if turn is not None and type(coro) is CoroutineType:
            coro = _GuardedCoroutine(coro, turn)
        if context is not None:
            options["context"] = context
        if eager_start is not _ABSENT:
            options["eager_start"] = eager_start
        task = asyncio.Task(coro, loop=loop, **options) if inner is None else inner(loop, coro, **options)
        if turn is not None:
            turn_tasks.add(turn[0].host, task)
        return task

    return create_task if inner is None else _FactoryProxy(create_task, inner)


class _FactoryProxy:
    """A factory with the attributes of the one it wraps, by which libraries recognise asyncio's eager factory."""

    def __init__(self, create_task: Callable[..., Any], inner: object) -> None:
        self._create_task, self._inner = create_task, inner

    def __call__(self, *args: Any, **options: Any) -> Any:
        return self._create_task(*args, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


class _GuardedCoroutine(Coroutine[Any, Any, Any], Generator[Any, Any, Any]):
    """A proxy for a task's coroutine. Unlike an ``async def`` wrapper, it keeps the task's repr and stack."""

    __slots__ = ("_cell", "_coro", "_durable")

    def __init__(self, coro: Any, turn: Turn) -> None:
        self._coro = coro
        cell, _, envelope = turn
        self._cell = cell
        self._durable = cell if cell.kind.is_durable and not envelope[0].options.read_only else None

    def send(self, value: Any = None, /) -> Any:
        if self._durable is not None:
            self._durable.note_task_step()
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
        if self._durable is not None:
            self._durable.note_task_step()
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
            task.get_loop().call_later(UNAWAITED, _log_unawaited, self._cell, weakref.ref(task))

    def close(self) -> None:
        self._coro.close()

    def __await__(self) -> Generator[Any, Any, Any]:
        return self

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coro, name)


def _grouped(error: SystemExit) -> BaseExceptionGroup[SystemExit]:
    return BaseExceptionGroup(f"a task of the actor raised SystemExit: {error}", [error])


def _log_unawaited(cell: Any, failed: weakref.ref[asyncio.Task[Any]]) -> None:
    task = failed()
    if task is not None and getattr(task, "_log_traceback", False):  # asyncio's mark of an unretrieved exception
        cell.host.log.error(
            "a task of an actor failed, and nothing awaits it", actor=cell.name, exc_info=task.exception()
        )

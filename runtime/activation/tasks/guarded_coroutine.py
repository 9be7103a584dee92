"""The proxy that surrounds the coroutine of each task which an actor starts. It does three things:

* asyncio lets `SystemExit` escape from any task and end the loop. Here it is raised inside a `BaseExceptionGroup`,
  which ``except Exception`` does not catch and which counts as the actor's failure.
* A failed task that nothing awaits is logged. asyncio does that only when the task is collected, so never while the
  actor keeps it in an attribute.
* A durable actor hears of each step of the task, because that may change its state outside a turn.
"""

import asyncio
import contextvars
import weakref
from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.interpreter.task_state import has_unretrieved_exception

if TYPE_CHECKING:
    from ..cell import Cell

UNAWAITED = 1.0
"""Seconds after which the exception of a task is logged, unless something has retrieved it."""

_LOOKS = 16
"""Into how many timers that wait is split. An exception can need several iterations of the loop to reach the code that
retrieves it, as through `asyncio.wait`. With one timer, a blocked loop would use up the wait in a single iteration."""

_FailedTask = Callable[[], "asyncio.Task[Any] | None"]
"""Returns the task, or None once it has been collected."""


class StepWatch(Protocol):
    """Watches one step of a task for changes to a durable state."""

    def end(self) -> Exception | None:
        """Take note that the step has ended. Return an error for the task, if its change was refused."""
        ...


class GuardedCoroutine(Coroutine[Any, Any, Any], Generator[Any, Any, Any]):
    """A proxy for a task's coroutine. Unlike an ``async def`` wrapper, it preserves the task's repr and stack."""

    __slots__ = ("_cell", "_coro", "_durable", "_keeps_failed_task")

    def __init__(self, coro: Any, cell: Cell, *, keeps_failed_task: bool = False) -> None:
        """Wrap code of the actor in `cell`.

        A failed task that nothing else holds is freed, and so reported by asyncio. With `keeps_failed_task` it is held
        until it can be logged here, with the actor's name.
        """
        self._keeps_failed_task = keeps_failed_task
        self._coro = coro
        self._cell = cell
        # The cell, if it must hear of each step.
        self._durable = cell if cell.actor_class.is_durable else None

    def send(self, value: Any = None, /) -> Any:
        """Run one step of the coroutine."""
        watch = None if self._durable is None else self._durable.record_task_step()
        try:
            return self._coro.send(value) if watch is None else self._watched(watch, self._coro.send, value)
        except StopIteration:
            raise
        except SystemExit as error:
            raise _as_group(error) from None
        except Exception as error:
            self._log_later_if_unawaited(error)
            raise

    __next__ = send  # pyright: ignore[reportAssignmentType]

    def throw(self, *thrown: Any) -> Any:
        """Run one step of the coroutine that begins with an exception."""
        watch = None if self._durable is None else self._durable.record_task_step()
        try:
            return self._coro.throw(*thrown) if watch is None else self._watched(watch, self._coro.throw, *thrown)
        except SystemExit as error:
            raise _as_group(error) from None
        except Exception as error:
            self._log_later_if_unawaited(error)
            raise
        finally:
            del thrown  # its traceback refers to this frame

    def _watched(self, watch: StepWatch, step: Callable[..., Any], *arguments: Any) -> Any:
        """Run a step. If its change to the state is refused, raise that where the coroutine has suspended or ended."""
        while True:
            try:
                awaited = step(*arguments)
            except StopIteration:
                if (refusal := watch.end()) is not None:
                    raise refusal from None
                raise
            except BaseException:
                watch.end()  # The task has an error of its own.
                raise
            finally:
                del arguments  # A thrown exception's traceback refers to this frame.
            if (refusal := watch.end()) is None:
                return awaited
            step = self._coro.throw
            arguments = (refusal,)
            next_watch = self._cell.record_task_step()
            assert next_watch is not None, "the same turn is still open"
            watch = next_watch

    def close(self) -> None:
        self._coro.close()

    def __await__(self) -> Generator[Any, Any, Any]:
        return self

    def __getattr__(self, name: str) -> Any:
        """Show the frame and the name of the coroutine, for the task's repr and for debuggers."""
        return getattr(self._coro, name)

    def _log_later_if_unawaited(self, error: Exception) -> None:
        """Schedule the check whether anything retrieves the exception that is ending the running task."""
        if isinstance(error, StopIteration):
            return  # the coroutine has returned
        task = asyncio.current_task()
        if task is not None:
            failed = (lambda: task) if self._keeps_failed_task else weakref.ref(task)
            _look_later(task, self._cell, failed, _LOOKS)


def _as_group(error: SystemExit) -> BaseExceptionGroup[SystemExit]:
    """Wrap a `SystemExit`, so that asyncio treats it as the task's exception instead of ending the loop."""
    return BaseExceptionGroup(
        f"a task of the actor raised SystemExit: {error}; "
        "sys.exit() does not stop a node, so return or raise an ordinary exception",
        [error],
    )


def _look_later(task: asyncio.Task[Any], cell: Cell, failed: _FailedTask, looks: int) -> None:
    delay = UNAWAITED / _LOOKS
    task.get_loop().call_later(delay, _log_if_unawaited, cell, failed, looks, context=contextvars.Context())


def _log_if_unawaited(cell: Cell, failed: _FailedTask, looks: int) -> None:
    """Log the exception of a task that nothing has awaited. If the task has been collected, asyncio has done so."""
    task = failed()
    if task is None or not has_unretrieved_exception(task):
        return
    if looks > 1:
        _look_later(task, cell, failed, looks - 1)
    else:
        cell.host.log.error(
            "a task of an actor failed, and nothing awaits it", actor=cell.name, exc_info=task.exception()
        )

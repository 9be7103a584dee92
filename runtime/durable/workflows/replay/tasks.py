"""The tasks of one pass: the handler itself, and those that it starts between its steps.

A cancellation of the run leaves each of them *owing* one `RunCancelled`, as does a task that one of those starts.
The debt is paid when that exception is raised in the task: by a step of its own, or by awaiting a task that has ended
with it. Until then its next step raises it, and does not begin. Afterwards its steps work again, so it can compensate.
"""

from __future__ import annotations

import asyncio
import gc
import zlib
from collections.abc import Callable, Generator, Iterator
from types import TracebackType
from typing import Any, cast

from ringcast.errors import RunCancelled

from ...turn.stored_errors import leaves
from .ready_queue import LoopInterceptor
from .task_order import RunTask, start_coroutines_in_order

_JOINING_MODULES = ("asyncio.tasks", "asyncio.taskgroups")
"""Where `sleep`, `wait`, `as_completed` and task groups wait."""

_SIGNALS = {("asyncio.locks", "wait"), ("asyncio.queues", "get"), ("anyio._backends._asyncio", "__aexit__")}
"""Where a task waits for an event, a queue, or a task group of anyio."""


class WorkflowTask(Generator[Any, Any, Any]):
    """A proxy for the coroutine of one task of a run.

    Attributes:
        is_in_step: Whether it is inside a step.
        has_cancelled_child: Whether a task that it has started has got a `RunCancelled` which this one still owes.
        path: A digest of its place in the tree of tasks, which is the same in each pass, whatever steps there are.
    """

    __slots__ = (
        "_awaited",
        "_coro",
        "_family",
        "_inherited",
        "_is_cancellation_pending",
        "_made",
        "_parent",
        "_task",
        "_tracebacks",
        "has_cancelled_child",
        "is_in_step",
        "path",
    )

    def __init__(self, family: WorkflowTasks, coro: Any, parent: WorkflowTask | None) -> None:
        """Use `WorkflowTasks.add`."""
        self._family, self._coro, self._parent = family, coro, parent
        self._is_cancellation_pending: bool = (
            family.cancellations > 0 if parent is None else parent.is_cancellation_pending
        )
        self.is_in_step = False
        self.has_cancelled_child = False
        self._made: dict[str, int] = {}
        self.path: int = 0 if parent is None else (parent.path * 1_000_003 + parent._count("task")) % 2**61
        self._task: asyncio.Task[Any] | None = None
        self._awaited: object = None
        self._inherited: list[BaseException] = []
        """The cancellations with which its children have ended, while it owes one."""
        self._tracebacks: list[TracebackType | None] = []
        """Their tracebacks before the task last went on. Raising an exception gives it another."""

    def _count(self, what: str) -> int:
        count = self._made[what] = self._made.get(what, 0) + 1
        return count

    def name_next(self, what: str) -> str:
        """Return a name for the next thing of a kind that the task makes."""
        return f"{what} {self._count(what)} of task {self.path:x}"

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Return the task for this branch, given the coroutine that wraps it."""
        return RunTask(coro, self._family.seed + self.path, **options)

    # ---- the debt --------------------------------------------------------------------------------

    @property
    def is_cancellation_pending(self) -> bool:
        """Whether its next step must raise `RunCancelled`."""
        if self._tracebacks:
            seen = zip(self._inherited, self._tracebacks, strict=False)
            if any(error.__traceback__ is not before for error, before in seen):
                self.set_cancellation_pending(False)
        return self._is_cancellation_pending

    def set_cancellation_pending(self, is_cancellation_pending: bool) -> None:
        """Note a cancellation of the run, or that this task has got its `RunCancelled`."""
        if (
            self._is_cancellation_pending
            and not is_cancellation_pending
            and self._parent is not None
            and self._parent._is_cancellation_pending
        ):
            self._parent.has_cancelled_child = True
        self.has_cancelled_child = False
        self._is_cancellation_pending, self._inherited, self._tracebacks = is_cancellation_pending, [], []

    # ---- the coroutine ---------------------------------------------------------------------------

    def send(self, value: Any = None, /) -> Any:
        """Let the task go on."""
        return self._go_on(self._coro.send, value)

    __next__ = send  # pyright: ignore[reportAssignmentType]

    def throw(self, *thrown: Any) -> Any:
        """Let the task go on with an exception. A task group reports the end of a child by a cancellation."""
        is_from_group = bool(self._inherited) and isinstance(thrown[0], asyncio.CancelledError)
        if self._is_cancellation_pending and (is_from_group or _is_cancellation(thrown[0])):
            self.set_cancellation_pending(False)
        try:
            return self._go_on(self._coro.throw, *thrown)
        finally:
            del thrown  # its traceback refers to this frame

    def _go_on(self, resume: Callable[..., Any], *args: Any) -> Any:
        family = self._family
        if self._task is None:
            self.bind(asyncio.current_task())
        if self._inherited:
            self._tracebacks = [error.__traceback__ for error in self._inherited]
        family.interceptor.open()
        try:
            self._awaited = resume(*args)
        except BaseException as error:
            self.end(error)
            raise
        finally:
            del args
            family.interceptor.close()
            if self._tracebacks and self.is_cancellation_pending:
                self._tracebacks = []
        return self._awaited

    def bind(self, task: asyncio.Task[Any] | None) -> None:
        """Note the task that runs the coroutine."""
        self._task = task
        self._family.by_task[task] = self

    def end(self, error: BaseException | None) -> None:
        """Note the end of the task."""
        family, parent = self._family, self._parent
        family.alive.pop(self, None)
        family.by_task.pop(self._task, None)
        if parent is not None and parent._is_cancellation_pending and error is not None and _is_cancellation(error):
            parent._inherited.append(error)
        self._parent = self._task = self._awaited = None

    def close(self) -> None:
        """Close the coroutine."""
        self.end(None)
        self._coro.close()

    def __await__(self) -> Generator[Any, Any, Any]:
        """Return the iterator that ``await`` drives."""
        return self

    def __getattr__(self, name: str) -> Any:
        """Show the frame and the name of the coroutine."""
        return getattr(self._coro, name)

    # ---- what it waits for -----------------------------------------------------------------------

    @property
    def is_joining(self) -> bool:
        """Whether it is known to wait only for tasks or timers of the run. Others may share a lock or a queue."""
        is_own, waiting = self._family.is_own, self._coro
        if self._awaited is None or is_own(self._awaited):
            return self._awaited is not None
        while (frame := getattr(waiting, "cr_frame", None)) is not None:
            if frame.f_globals.get("__name__") in _JOINING_MODULES:
                return all(map(is_own, frame.f_locals.get("fs", ())))
            waiting = waiting.cr_await
        return False

    @property
    def awaits_signal(self) -> bool:
        """Whether it waits for an event, a queue or other tasks, and not for a thread, a lock or a limiter."""
        waiting, place = self._coro, ("", "")
        while True:
            if type(waiting).__name__ == "async_generator_asend":  # it has no attribute for its generator
                waiting = next(one for one in gc.get_referents(waiting) if hasattr(one, "ag_frame"))
            if (frame := getattr(waiting, "cr_frame", None) or getattr(waiting, "ag_frame", None)) is None:
                return place in _SIGNALS or self._family.is_own(self._awaited)
            place = frame.f_globals.get("__name__"), frame.f_code.co_name
            if place[1].startswith("acquire"):
                return False
            if place[0] in _JOINING_MODULES:
                return all(map(self._family.is_own, frame.f_locals.get("fs", ())))
            waiting = getattr(waiting, "cr_await", None) or getattr(waiting, "ag_await", None)


class WorkflowTasks:
    """The living tasks of one pass.

    Attributes:
        cancellations: How many the pass has got.
        seed: Keeps the hashes of its tasks apart from those of other runs.
    """

    def __init__(self, interceptor: LoopInterceptor, run: str) -> None:
        """Start with none, for the run of this id."""
        start_coroutines_in_order()
        self.interceptor, self.cancellations, self.seed = interceptor, 0, zlib.crc32(run.encode())
        self.alive: dict[WorkflowTask, None] = {}
        self.containments = 0
        """The open blocks of `CurrentRun.self_contained`."""
        self.by_task: dict[object, WorkflowTask] = {}

    def add(self, coro: Any) -> WorkflowTask:
        """Return what to run instead of a coroutine that has not started."""
        branch = WorkflowTask(self, coro, self.by_task.get(asyncio.current_task()))
        self.alive[branch] = None
        return branch

    def of(self, task: asyncio.Task[Any]) -> WorkflowTask:
        """Return the branch of a task, also of one that was made without the loop's task factory."""
        if (branch := self.by_task.get(task)) is None:
            stranger = branch = self.add(task.get_coro())
            stranger.set_cancellation_pending(
                any(other.is_cancellation_pending for other in self.alive if other is not stranger)
            )
            stranger.bind(task)
            task.add_done_callback(lambda _: stranger.end(None))
        return branch

    def name_next(self, what: str) -> str:
        """Return `WorkflowTask.name_next` of the running task. A callback counts as the oldest task."""
        branch = self.by_task.get(asyncio.current_task()) or next(iter(self.alive), None)
        return what if branch is None else branch.name_next(what)

    def cancel(self) -> None:
        """Have each owe a `RunCancelled`."""
        self.cancellations += 1
        for branch in self.alive:
            branch.set_cancellation_pending(True)

    @property
    def has_outside_wait(self) -> bool:
        """Whether one may be waiting for something other than the run's steps, tasks and timers."""
        return not all(branch.is_in_step or branch.is_joining for branch in self.alive)

    @property
    def are_at_rest(self) -> bool:
        """Whether only a step or a timer can make one go on, as far as is known or declared."""
        return all(
            branch.is_in_step or branch.is_joining or (self.containments and branch.awaits_signal)
            for branch in self.alive
        )

    def is_own(self, awaited: object) -> bool:
        """Return whether a future needs nothing but the run's tasks to end."""
        if not asyncio.isfuture(awaited):
            return False
        if awaited in self.by_task or awaited.done():
            return True
        gathered = cast("Iterator[object] | None", getattr(awaited, "_children", None))
        return gathered is not None and all(map(self.is_own, gathered))


def _is_cancellation(error: object) -> bool:
    return isinstance(error, BaseException) and any(isinstance(leaf, RunCancelled) for leaf in leaves(error))

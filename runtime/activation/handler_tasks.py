"""Finds the tasks that handlers have started, so that they can be cancelled with their activation.

A task inherits its creator's context, which holds the current turn. While a loop has few tasks, they are scanned when
an activation ends.

With many tasks, a scan for each ending activation would take quadratic time. A `TaskIndex` then becomes the loop's task
factory and records new tasks. It calls the application's factory, if there is one, and puts it back when the tasks are
few again or a node stops. A task that is constructed directly, as ``asyncio.Task(...)``, bypasses every factory. An
occasional *audit* finds those, so they are cancelled late.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import gc
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from ...actors.turn import Turn, current_turn, running_turn
from ..flow.slices import CHECK, Job, run_slice

if TYPE_CHECKING:
    from .cell import Cell
    from .host import Host

Task = asyncio.Task[Any]

SCAN_MAX = 100
"""The number of tasks on a loop above which they are indexed."""
CHECK_EVERY = 500
"""The number of actors with `on_start`, or of concurrent side turns, after which `index_if_many` is due."""
AUDIT_DELAY = 1.0
"""Minimum seconds from the end of an activation to the audit."""
AUDITS_PER_SECOND = 10_000
"""Maximum tasks audited per second. With more tasks, audits run less often."""


def tasks_by_cell(host: Host) -> Mapping[Cell, Collection[Task]]:
    """Return the tasks that turns have started, by activation. The result is valid until other callbacks run."""
    loop = host.loop
    index = _index_of(loop)
    if index is not None:
        index.audit_later()
        return index.by_cell
    tasks = asyncio.all_tasks(loop)
    found: dict[Cell, list[Task]] = {}
    for task in tasks.difference(host.runners.tasks):
        if (turn := _started_by(task)) is not None:
            found.setdefault(turn[0], []).append(task)
    if len(tasks) > SCAN_MAX:
        with contextlib.suppress(NotImplementedError):  # simulated loops have no task factories
            TaskIndex(loop).install(found)
    return found


def tasks_to_end(cell: Cell) -> list[Task]:
    """Return the tasks that the turns of an ending activation have started."""
    loop, running = cell.host.loop, asyncio.current_task()
    tasks = [task for task in tasks_by_cell(cell.host).get(cell, ()) if task is not running]
    if (index := _index_of(loop)) is not None:
        index.last_turns[cell] = cell.number
    return tasks


def index_if_many(host: Host) -> None:
    """Start the index if the tasks have become many. Called while they grow, so that the first scan is short."""
    if _index_of(host.loop) is None:
        tasks_by_cell(host)


def stop_indexing(loop: asyncio.AbstractEventLoop) -> None:
    """Run a last audit and restore the loop's task factory. Other nodes on the loop index it again if they need to."""
    if (index := _index_of(loop)) is not None:
        for _ in index.audit(asyncio.all_tasks(loop)):
            pass
        index.uninstall()


class TaskIndex:
    """A task factory that records the tasks which turns start. All nodes on a loop share one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wrap the loop's current factory."""
        self.by_cell: dict[Cell, dict[Task, None]] = {}
        self.last_turns: dict[Cell, int] = {}
        """The number of the last turn of each activation that has ended since the previous audit."""
        self._loop = loop
        self._inner: Any = loop.get_task_factory()
        self._timer: asyncio.Handle | None = None
        self._delay = AUDIT_DELAY

    def __call__(self, loop: asyncio.AbstractEventLoop, coro: Any, /, **options: Any) -> Task:
        """Create a task as the loop would have, and record it if it inherits a turn."""
        inner = self._inner
        task: Task = asyncio.Task(coro, loop=loop, **options) if inner is None else inner(loop, coro, **options)
        context = options.get("context")
        turn = running_turn() if context is None else context.get(current_turn)
        if turn is not None:
            self._add(turn[0], task)
        return task

    def __getattr__(self, name: str) -> Any:
        """Expose the wrapped factory's attributes, by which libraries recognise asyncio's eager factory."""
        return getattr(self._inner, name)

    def install(self, existing: Mapping[Cell, Iterable[Task]]) -> None:
        """Become the loop's factory, starting with the result of a scan."""
        self._loop.set_task_factory(self)
        for cell, tasks in existing.items():
            for task in tasks:
                self._add(cell, task)
        self.audit_later()

    def uninstall(self) -> None:
        """Put the wrapped factory back, unless the application has set another one meanwhile."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if _index_of(self._loop) is self:
            self._loop.set_task_factory(self._inner)

    def _add(self, cell: Cell, task: Task) -> None:
        self.by_cell.setdefault(cell, {})[task] = None
        task.add_done_callback(partial(self._discard, cell))

    def _discard(self, cell: Cell, task: Task) -> None:
        tasks = self.by_cell[cell]
        del tasks[task]
        if not tasks:
            del self.by_cell[cell]

    def audit_later(self) -> None:
        """Schedule an audit, unless one is scheduled."""
        if self._timer is None:
            self._timer = self._loop.call_later(self._delay, self._begin_audit, context=contextvars.Context())

    def _begin_audit(self) -> None:
        tasks = asyncio.all_tasks(self._loop)
        self._timer = None
        self._delay = max(AUDIT_DELAY, len(tasks) / AUDITS_PER_SECOND)
        self._continue_audit(self.audit(tasks))
        if len(tasks) <= SCAN_MAX:
            self.uninstall()

    def _continue_audit(self, job: Job) -> None:
        if not run_slice(job):
            self._loop.call_soon(self._continue_audit, job)

    def audit(self, tasks: Iterable[Task]) -> Job:
        """Record the tasks that bypassed the factory, and cancel those whose activation has ended."""
        ended, self.last_turns = self.last_turns, {}
        for task in tasks:
            turn = None if task.done() else _started_by(task)
            if turn is not None and task not in self.by_cell.get(turn[0], ()):
                cell: Cell = turn[0]
                self._add(cell, task)
                if not cell.is_registered or turn[1] <= self.last_turns.get(cell, ended.get(cell, 0)):
                    task.cancel()
            yield CHECK
        while ended:  # these may be the last references, and freeing a cell takes time too
            ended.popitem()
            yield CHECK


def _index_of(loop: asyncio.AbstractEventLoop) -> TaskIndex | None:
    factory = loop.get_task_factory()
    return factory if isinstance(factory, TaskIndex) else None


def _started_by(task: Task) -> Turn | None:
    """Return the turn that started a task; None for other tasks, including those that run turns themselves."""
    context = _context_of(task)
    turn = None if context is None else context.get(current_turn)
    if turn is None:
        return None
    cell: Cell = turn[0]
    side_turn = cell.side.get(turn[1]) if cell.side else None
    return None if cell.host.owns(task) or (side_turn is not None and side_turn[1] is task) else turn


def _context_of(task: Task) -> contextvars.Context | None:
    get_context = getattr(task, "get_context", None)  # Python 3.12 and later
    if get_context is not None:
        context: contextvars.Context = get_context()
        return context
    for held in gc.get_referents(task):  # on 3.11 only the garbage collector exposes a task's context
        if isinstance(held, contextvars.Context):
            return held
    return None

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
import sys
import weakref
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from ...actors.turn import Turn, current_turn, running_turn
from ..flow.slices import CHECK, SHORT, Job, consume, run_slice

if TYPE_CHECKING:
    from .cell import Cell
    from .host import Host

Task = asyncio.Task[Any]

SCAN_MAX = 100
"""The number of tasks on a loop above which they are indexed."""
REGISTRY_MAX = 5000
"""The same limit for all task objects of the process. A scan also passes finished tasks and those of other loops."""
SPARSE_BYTES = 16 << 10
"""The size of asyncio's set of tasks above which its empty slots slow a scan down."""
INDEX_AT = 1000
"""The number of tasks of turns at which the index starts although no activation ends, so that its start is short."""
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
    tasks, are_many = _candidates(host)
    found: dict[Cell, list[Task]] = {}
    for task in tasks:
        if (turn := _started_by(task)) is not None:
            found.setdefault(turn[0], []).append(task)
    if are_many:
        with contextlib.suppress(NotImplementedError):  # simulated loops have no task factories
            TaskIndex(loop).install(found)
    return found


def _candidates(host: Host) -> tuple[Iterable[Task], bool]:
    """Return the unfinished tasks that turns may have started, and whether the loop has too many tasks to scan."""
    loop, registry = host.loop, _registry()
    if registry is not None and len(registry) <= SCAN_MAX:  # most are the node's own, which set operations remove
        return _unfinished(loop, host.not_owned({ref() for ref in list(registry)})), False
    unfinished = _unfinished(loop, _all_tasks(loop))
    is_crowded = len(registry or ()) > REGISTRY_MAX
    tasks = set(islice(unfinished, 0 if is_crowded else SCAN_MAX + 1))
    if are_many := is_crowded or len(tasks) > SCAN_MAX:
        turn_tasks: TurnTasks | None = getattr(loop.get_task_factory(), "turn_tasks", None)
        tasks.update(unfinished if turn_tasks is None else turn_tasks.unfinished())
    return host.not_owned(tasks), are_many


def tasks_to_end(cell: Cell) -> list[Task]:
    """Return the tasks that the turns of an ending activation have started."""
    loop, running = cell.host.loop, asyncio.current_task()
    tasks = [task for task in tasks_by_cell(cell.host).get(cell, ()) if task is not running]
    if (index := _index_of(loop)) is not None:
        index.last_turns[cell] = cell.number
    return tasks


def stop_indexing(loop: asyncio.AbstractEventLoop) -> None:
    """Run a last audit and restore the loop's task factory. Other nodes on the loop index it again if they need to."""
    if (index := _index_of(loop)) is not None:
        for _ in index.audit():
            pass
        index.uninstall()


class TurnTasks:
    """The tasks of turns that `ExitGuard` has created. An index starts from these instead of all tasks of the loop."""

    def __init__(self) -> None:
        """Start empty."""
        self._tasks: set[weakref.ref[Task]] = set()
        self._added = 0

    def add(self, host: Host, task: Task) -> None:
        """Record a new task, and start the index if they have become many."""
        self._tasks.add(weakref.ref(task, self._tasks.discard))
        self._added += 1
        if self._added % INDEX_AT == 0 and len(self._tasks) >= INDEX_AT and _index_of(host.loop) is None:
            tasks_by_cell(host)

    def unfinished(self) -> Iterator[Task]:
        """Return those that are not done."""
        return (task for ref in list(self._tasks) if (task := ref()) is not None and not task.done())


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
        self._timer = None
        self._continue_audit(self.audit())

    def _continue_audit(self, job: Job) -> None:
        if not run_slice(job, SHORT):
            self._loop.call_soon(self._continue_audit, job)

    def audit(self) -> Job:
        """Record the tasks that bypassed the factory, and cancel those whose activation has ended."""
        ended, self.last_turns = self.last_turns, {}
        count = 0
        for task in _all_tasks(self._loop):
            yield CHECK
            if task is None or task.done() or task.get_loop() is not self._loop:
                continue
            count += 1
            turn = _started_by(task)
            if turn is not None and task not in self.by_cell.get(turn[0], ()):
                cell: Cell = turn[0]
                self._add(cell, task)
                if not cell.is_registered or turn[1] <= self.last_turns.get(cell, ended.get(cell, 0)):
                    task.cancel()
        self._delay = max(AUDIT_DELAY, count / AUDITS_PER_SECOND)
        if count <= SCAN_MAX and not self.last_turns:
            self.uninstall()
        while ended:  # these may be the last references, and freeing a cell takes time too
            ended.popitem()
            yield CHECK


def _registry() -> set[weakref.ref[Task]] | None:
    """Return asyncio's private set of all tasks, or None if it has none that is complete."""
    names = vars(asyncio.tasks)
    tasks = names.get("_scheduled_tasks", names.get("_all_tasks")) if sys.version_info < (3, 14) else None
    if tasks is None or names.get("_eager_tasks"):
        return None
    registry: set[weakref.ref[Task]] = tasks.data
    if len(registry) <= REGISTRY_MAX and registry.__sizeof__() > SPARSE_BYTES:
        registry.difference_update(())  # shrinks the set's table, which keeps the size of the largest burst of tasks
    return registry


def _all_tasks(loop: asyncio.AbstractEventLoop) -> Iterator[Task | None]:
    """Yield the loop's tasks, possibly among finished ones, those of other loops, and None.

    Before Python 3.14, `asyncio.all_tasks` takes a microsecond per task. Copying its weak references is far faster.
    """
    if (registry := _registry()) is None:
        yield from asyncio.all_tasks(loop)
        return
    # A few mostly tell whether there are many. `chain` starts iterating inside `set`, so no other thread runs between.
    first: set[weakref.ref[Task]] = set(islice(chain(registry), 2 * SCAN_MAX))
    yield from (ref() for ref in first)
    if len(first) == 2 * SCAN_MAX:
        yield from (ref() for ref in consume(list(registry)) if ref not in first)


def _unfinished(loop: asyncio.AbstractEventLoop, tasks: Iterable[Task | None]) -> Iterator[Task]:
    return (task for task in tasks if task is not None and not task.done() and task.get_loop() is loop)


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

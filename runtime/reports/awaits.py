"""Finds where an actor's turns are suspended and which asks and tasks they wait for, by inspecting their tasks."""

import asyncio
from collections.abc import Iterator
from typing import Any, cast

from ringcast._timing.clock import monotonic
from ringcast.interpreter.awaiting import futures_behind, instance_suspended_in, suspended_at

from ..activation.cell import Cell
from ..activation.tasks.runner import resumed
from ..links.calls import OutstandingCall
from ..routing.node_calls import SYSTEM
from ..tasks.api import _Submission
from ..tasks.results import Results
from .shapes import Activity, Awaited
from .wording import clipped

LISTED_MAX = 10
VISITED_MAX = 1000


def activities(cell: Cell) -> list[Activity]:
    """Describe the running turns of an actor."""
    now = monotonic()
    turns: list[tuple[str, float, str | None]] = []
    if cell.current is not None and cell.is_saving:
        turns.append((cell.current.message.name, cell.since, "the save of its state"))
    elif cell.current is not None and cell.task is not None:
        turns.append(
            (cell.current.message.name, cell.since, suspended_at(_running_task(cell).get_coro(), resumed.__code__))
        )
    for envelope, task, since, _ in list(cell.side_turns)[:LISTED_MAX]:
        turns.append((envelope.message.name, since, suspended_at(task.get_coro(), resumed.__code__)))
    return [{"method": method, "seconds": round(now - since, 3), "at": at} for method, since, at in turns]


def awaited(cell: Cell) -> list[Awaited]:
    """Return the asks that an actor's turns wait for, directly or in tasks that they started, oldest first."""
    if cell.current is None and not cell.side:
        return []
    calls = _calls(_turn_tasks(cell))
    calls = calls or _calls(list(cell.tasks or ()))  # a task group, or `asyncio.wait`
    host = cell.host
    found: list[Awaited] = []
    for call in sorted(calls, key=lambda call: call.number)[:LISTED_MAX]:
        node = host.node_id if call.link is None else call.link.peer
        known = node if node in host.members else None
        found.append({"actor": call.route.name, "method": call.message.name, "node": known})
    return found


def awaited_functions(cell: Cell) -> list[str]:
    """Return the functions for whose `submit` or `map` an actor's turns, or tasks that they started, wait."""
    if cell.current is None and not cell.side:
        return []
    functions: dict[str, None] = {}
    for future in _followed([*_turn_tasks(cell), *(cell.tasks or ())]):
        if not isinstance(future, asyncio.Task):
            continue
        task = cast("asyncio.Task[object]", future)
        coroutine = task.get_coro()
        if instance_suspended_in(coroutine, _Submission.result, resumed.__code__) is not None:
            functions[task.get_name()] = None  # `submit` names its asyncio task after the function
        elif (results := instance_suspended_in(coroutine, Results[object]._fill, resumed.__code__)) is not None:
            functions[results._run.routine.name] = None
    return [clipped(name) for name in functions][:LISTED_MAX]


def _turn_tasks(cell: Cell) -> list[Any]:
    return [_running_task(cell), *(task for _, task, _, _ in cell.side_turns)]


def _running_task(cell: Cell) -> Any:
    """Return the task in which the code of the exclusive turn runs."""
    if cell.requests and cell.current is cell.requests[0].envelope:
        return cell.requests[0].task
    return (
        cell.lifespan.task if cell.lifespan and cell.current and cell.current.message.name == "on_start" else cell.task
    )


def _calls(futures: list[Any]) -> set[OutstandingCall]:
    """Return the pending asks behind some futures."""
    calls = (future for future in _followed(futures) if isinstance(future, OutstandingCall))
    return {call for call in calls if not call.done() and call.route.actor_class.name != SYSTEM}


def _followed(futures: list[Any]) -> Iterator[Any]:
    """Yield futures, and those that they wait for through tasks and `asyncio.gather`."""
    for _ in range(VISITED_MAX):
        if not futures:
            break
        future = futures.pop()
        if future is not None:
            yield future
            futures += futures_behind(future)

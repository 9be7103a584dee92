"""Describes a node's tasks for the operator's commands. The cost does not grow with the number of waiting tasks."""

import asyncio
from typing import TYPE_CHECKING, NotRequired, TypedDict

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from .running.runner import Runner
    from .scheduling.backlog import Backlog
    from .submitting.submitter import Submitter

ITEMS_MAX = 2**53
"""More items are reported as this many. A map over ``range(sys.maxsize)`` must not overflow a report's integers."""


class TaskRow(TypedDict):
    """The tasks on one node that have the same function, state and submitter."""

    function: str
    state: str
    """``waiting`` or ``running``."""
    submitter: str
    count: int
    age: float
    """Seconds since the oldest was queued, or since it was started."""
    items_left: int | None
    """The items without a result of the function's maps that have a length. Only the submitter's waiting row has it."""
    waits_for: str | None
    """Why no node can run some of the tasks; None if there is a node for all."""
    line: NotRequired[str | None]
    """The line that the oldest is running in its worker process; see `add_lines`."""


class TasksWithoutNode(TypedDict):
    """Waiting tasks of one function that no member can run, with the age of the oldest in seconds and the reason."""

    function: str
    count: int
    age: float
    waits_for: str


class SlotCounts(TypedDict):
    """A node's slots: all of them, those that tasks use, and those that are lent to a Dask cluster."""

    total: int
    used: int
    lent: int


def tasks_without_node(backlog: Backlog, lent_slots: int) -> list[TasksWithoutNode]:
    """Return the waiting tasks that no member can run, oldest first. `lent_slots` counts the whole cluster's."""
    now = monotonic()
    found: list[TasksWithoutNode] = []
    for lane in backlog.lanes.values():
        if backlog.eligible_nodes(lane.demand):
            continue
        reason = backlog.missing(lane.demand)
        if lent_slots and lane.demand.needs.slots:
            reason += f", while a Dask cluster holds {lent_slots} of the slots"
        for function, (count, since) in lane.functions().items():
            found.append({"function": function, "count": count, "age": now - since, "waits_for": reason})
    return sorted(found, key=lambda tasks: -tasks["age"])


def task_rows(
    node_id: str, submitter: Submitter, runner: Runner, without_node: list[TasksWithoutNode]
) -> list[TaskRow]:
    """Return the tasks that wait or run on a node, ordered by function, state and submitter."""
    now = monotonic()
    rows: dict[tuple[str, str, str], TaskRow] = {}

    def add(function: str, state: str, submitted_by: str, count: int = 0, since: float = now) -> TaskRow:
        empty: TaskRow = {
            "function": function,
            "state": state,
            "submitter": submitted_by,
            "count": 0,
            "age": 0.0,
            "items_left": None,
            "waits_for": None,
        }
        row = rows.setdefault((function, state, submitted_by), empty)
        row["count"] += count
        row["age"] = max(row["age"], now - since)
        return row

    for lane in submitter.backlog.lanes.values():
        for function, (count, since) in lane.functions().items():
            add(function, "waiting", node_id, count, since)
    for tasks in reversed(without_node):  # the reason of the oldest is written last
        add(tasks["function"], "waiting", node_id)["waits_for"] = tasks["waits_for"]
    for map_run in submitter.maps:
        if items_left := map_run.items_left:
            row = add(map_run.routine.name, "waiting", node_id)
            row["items_left"] = min((row["items_left"] or 0) + items_left, ITEMS_MAX)
    for run in runner.runs.values():
        # A worker runs one task of its chunk at a time, and the others wait.
        running = int(run.task is not None)
        for state, count in (("running", running), ("waiting", run.remaining - running)):
            if count > 0:
                add(run.order.name, state, run.submitter, count, run.ticket.since)
    return [rows[key] for key in sorted(rows)]


async def add_lines(rows: list[TaskRow], runner: Runner) -> None:
    """Ask the worker of each row's oldest running task for its line."""
    running = sorted((run for run in runner.runs.values() if run.task is not None), key=lambda run: -run.ticket.since)
    workers = {(run.order.name, "running", run.submitter): run.worker for run in running}

    async def add_line(row: TaskRow) -> None:
        if worker := workers.get((row["function"], row["state"], row["submitter"])):
            row["line"] = await worker.running_line()

    await asyncio.gather(*map(add_line, rows))

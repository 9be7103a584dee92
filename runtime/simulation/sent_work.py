"""Waits until the nodes of an application's test have done the work that was sent to them.

Work moves from the store to an outbox, to an actor, to a run, and from one node to another. It can slip past a single
survey while it moves. So the nodes count as finished only after two quiet surveys with no delivery between them.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, NodeStopped, StoreError

from ...actors.job_target import JOB_HANDLER
from ...actors.ref import display, is_spawned
from ..durable.access import scan
from ..durable.durable_cell import DurableCell
from ..durable.rows.row_items import AFTER_PARKED
from ..durable.rows.row_names import actor_of_row
from ..durable.workflows.history.records import STEP, as_text
from ..jobs.ledger.keys import JobList

if TYPE_CHECKING:
    from ..durable.workflows.lifecycle.run import WorkflowRun
    from ..jobs.service import JobService
    from ..node.node import Node

SURVEY_INTERVAL = 0.05
"""Seconds between two surveys."""

LINES_SHOWN = 10
"""The most failures, or pieces of unfinished work, that an error lists."""

_PAGE = 500


@dataclass
class WorkSurvey:
    """What one node has left to do.

    Attributes:
        peers: The ids of the members that have the store, and so may have work too.
        delivered: How many sent messages it has delivered since its start, plus a number that grows with each
            change of its queues and ledgers.
        unfinished: A line for each piece of work that is under way.
        failed: A line for each message or run that will not continue without an operator.
    """

    node_id: str
    peers: set[str]
    delivered: int
    unfinished: list[str] = field(default_factory=list[str])
    failed: list[str] = field(default_factory=list[str])


async def wait_until_finished(survey_all: Callable[[], Awaitable[list[WorkSurvey]]], seconds: float) -> None:
    """Survey the nodes until they are quiet; see `ringcast.testing.wait_for_sent_work`."""
    unfinished = ["the nodes or their store did not answer"]
    failed: list[str] = []
    delivered_when_quiet: int | None = None
    try:
        async with asyncio.timeout(seconds):
            while True:
                surveys = await survey_all()
                failed = [line for survey in surveys for line in survey.failed]
                unfinished = [*_unsurveyed_members(surveys), *(line for one in surveys for line in one.unfinished)]
                delivered = sum(survey.delivered for survey in surveys)
                if not unfinished and delivered == delivered_when_quiet:
                    break
                delivered_when_quiet = None if unfinished else delivered
                await asyncio.sleep(SURVEY_INTERVAL)
    except TimeoutError:
        if not failed:
            lines = _as_list(unfinished or ["messages are still being delivered"])
            raise TimeoutError(f"sent work is still under way after {seconds:g} s:{lines}") from None
    if failed:
        raise AssertionError(
            f"sent work has failed:{_as_list(failed)}\nThe node's log has the tracebacks. A failure stays in the "
            "store, so if it comes from an earlier test, give each test an empty store."
        )


def _unsurveyed_members(surveys: list[WorkSurvey]) -> Iterator[str]:
    if not surveys:
        yield "no node is running"
    members = {peer for survey in surveys for peer in survey.peers}
    for node_id in sorted(members - {survey.node_id for survey in surveys}):
        yield f"node {node_id} may have work: it is a member, but was not given to wait_for_sent_work"


def _as_list(lines: list[str]) -> str:
    shown = lines[:LINES_SHOWN]
    if len(lines) > LINES_SHOWN:
        shown.append(f"and {len(lines) - LINES_SHOWN} more")
    return "".join(f"\n  {line}" for line in shown)


async def survey_from_any_loop(node: Node) -> WorkSurvey:
    """Survey a node on its own event loop. Starlette's ``TestClient`` runs that loop in another thread."""
    if node._host.router.stopped is not None:
        raise NodeStopped(f"wait_for_sent_work needs a running node: {node._host.router.stopped}", certainty=NOT_SENT)
    if node._host.loop is asyncio.get_running_loop():
        return await survey_node(node)
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(survey_node(node), node._host.loop))


async def survey_node(node: Node) -> WorkSurvey:
    """Return what a node has left to do. Call it on the node's event loop."""
    durable = node._parts.durable
    peers = {member.id for member in node.members if member.store}
    survey = WorkSurvey(node.id, peers, durable.relay.delivered + durable.runs.run_queues.requests_sent)

    # Tells to plain actors are not surveyed, but a test expects them to have begun, however many there are.
    node._host.bursts.hurry_all()

    # The store comes first, because work moves from there into memory.
    try:
        survey.unfinished += await _due_inactive_actors(node)
    except StoreError as error:
        survey.unfinished.append(str(error))
    survey.unfinished += await durable.enqueuing.refresh()
    durable.enqueuing.poll_soon()

    _add_messages(survey, durable.unsent.describe_stuck(_PAGE), durable.unsent.stats()["messages_unsent"])
    if durable.runs.run_queues.is_busy:
        survey.unfinished.append("a job queue is giving a slot to its next run")
    for cell in node._host.walk():
        if isinstance(cell, DurableCell):
            survey.unfinished += _work_of_actor(cell)
    try:
        await _add_jobs(survey, node._parts.jobs)
    except StoreError as error:
        survey.unfinished.append(str(error))
    return survey


async def _add_jobs(survey: WorkSurvey, service: JobService) -> None:
    """Add the jobs that run on a node, and those in its ledgers."""
    if service.is_busy:
        survey.unfinished.append("a job is on its way to its queue or to a node")
    survey.unfinished += [f"{cell.name}.{JOB_HANDLER} is running" for cell in service.host.job_attempts]
    await service.oversight.refresh()
    for name in service.oversight.heads():
        listing = service.oversight.listing(name)
        head = await listing.head()
        survey.delivered += head.stamp
        ledger = service.ledgers.get(name)
        if head.waiting_times.periods and not head.is_paused:
            line = f"{head.waiting_times.total} job(s) of {name} are queued"
            if ledger is None:
                survey.failed.append(f"{line}, but no node hosts that function")
            elif ledger.function.device is None:  # A device may be held for ever, so that counts as waiting.
                survey.unfinished.append(line)
        for target, count in head.outgoing.items():
            survey.unfinished.append(f"{count} message(s) of {name} have not reached the {target}")
        for listed, lines, verb in (
            (JobList.RETRYING, survey.unfinished, " is retrying after"),
            (JobList.FAILED, survey.failed, ":"),
            (JobList.BLOCKED, survey.failed, ":"),
        ):
            for job in await anext(listing.pages_in(head, listed, _PAGE), ()):
                lines.append(f"{display(name, job.record.id)}.{JOB_HANDLER}{verb} {job.record.error}")


async def _due_inactive_actors(node: Node) -> list[str]:
    """Describe the actors that the node is about to activate, such as those with runs from before its start."""
    durable = node._parts.durable
    classes = node._host.classes
    store = await durable.store.opened()
    await durable.enqueuing.was_prepared()
    lines: list[str] = []
    async for page in scan.due_rows(store, time.time(), AFTER_PARKED, _PAGE):
        for _, row in page:
            class_name, key = actor_of_row(row) or ("", "")
            actor_type = durable.store.class_of(class_name) if class_name else None
            if actor_type is None or is_spawned(key):
                continue
            actor_class = classes.of(actor_type)
            # The row of a failed run stays due.
            is_accounted_for = key in actor_class.cells or (actor_class, key) in durable.runs.failed
            if not is_accounted_for and classes.owner_or_none(actor_class, key) == node.id:
                lines.append(f"{display(class_name, key)} has work that is due")
        if lines:
            break
    return lines


def _add_messages(survey: WorkSurvey, troubles: Iterable[dict[str, Any]], undelivered: int) -> None:
    for trouble in troubles:
        line = f"{trouble['target']}.{trouble['method']}: {trouble['error']}"
        if trouble.get("is_stranded"):  # no node hosts its class, so waiting would not help
            undelivered -= 1
            survey.failed.append(line)
        elif trouble["is_put_aside"]:
            survey.failed.append(line)
        else:
            survey.unfinished.append(line)
    if undelivered > 0:
        survey.unfinished.append(f"{undelivered} message(s) have not been delivered")


def _work_of_actor(cell: DurableCell) -> Iterator[str]:
    if cell.task is not None or cell.queue:
        yield f"{cell.name} is handling a message"
    if cell.runs is not None and cell.runs.slots.is_enqueuing:
        yield f"{cell.name} has a run that has not reached its job queue"
    for run in () if cell.runs is None else cell.runs.table:
        if activity := _activity_of(run):
            yield f"{cell.name}.{run.header.method} {activity}"


def _activity_of(run: WorkflowRun) -> str | None:
    """Return what a run is busy with, or None if it has stopped or is waiting."""
    # A queued run waits for other runs, which are surveyed themselves.
    if run.stop_reason is not None or run.metadata.is_queued:
        return None
    # The engine counts the pause before a retry as waiting, but a test must learn how that step ends.
    for record in run.records.values():
        if record.kind == STEP and record.is_open and record.outcome is not None and not record.is_parked:
            return f"is retrying its step {record.name!r} after {as_text(record.outcome)}"
    return None if run.idleness.is_waiting else "is running"

"""Does in a simulated cluster what operators and deployments do in a real one."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import AsyncGenerator, Collection
from typing import Any, NamedTuple

from ringcast import Actor, handler
from ringcast.actors.actor import actor_type
from ringcast.actors.signatures import why_not_bound
from ringcast.runtime.durable.rows.ledger_rows import LEDGER_CLASS
from ringcast.runtime.jobs.ledger.keys import JobList
from ringcast.runtime.jobs.ledger.owner import JobLedger
from ringcast.runtime.reports.run_queues import run_queues_in
from ringcast.runtime.transport import rpc
from ringcast.testing import Cluster, ClusterNode


def deploy(cls: type[Actor], name: str, **options: Any) -> None:
    """Give a workflow other options. All simulated nodes share one class, so they change together."""

    async def changed() -> None: ...

    marked = handler(resumable=True, **options)(changed)
    object.__setattr__(actor_type(cls).messages[name], "options", vars(marked)["__handler_options__"])


def deploy_parameters(function: Any, *, required: Collection[str] = (), removed: Collection[str] = ()) -> None:
    """Deploy a job in which some parameters have no default, or are gone. With neither, restore its own signature."""
    declared = [one for one in inspect.signature(function.__wrapped__).parameters.values() if one.name not in removed]
    changed = [one.replace(default=one.empty) if one.name in required else one for one in declared]
    actor = inspect.Parameter("_job_actor", inspect.Parameter.POSITIONAL_ONLY)
    vars(function._workflow)["__signature__"] = inspect.Signature([actor, *changed])
    why_not_bound.cache_clear()


async def reports_of(c: Cluster) -> list[Any]:
    """Return the report of each running node."""
    return [await node.run(lambda node: node._instance.reports.report()) for node in c.running]


async def job_counts(c: Cluster, function: Any) -> dict[str, int]:
    """Return how many jobs of a function ``ringcast status`` shows as retrying and as blocked."""
    queues = [queue for queue in run_queues_in(await reports_of(c)) if queue["name"] == f"{function.name}.run"]
    return {
        "retrying": sum(queue.get("retrying", 0) for queue in queues),
        "blocked": sum(queue["blocked"] for queue in queues),
    }


def ledgers_of(c: Cluster) -> list[JobLedger]:
    """Return the ledgers that are open on the running nodes."""
    ledgers = [ledger for node in c.running for ledger in node.node._parts.jobs.ledgers.values()]
    return [ledger for ledger in ledgers if ledger.is_loaded and not ledger.is_closed]


def counts(c: Cluster) -> tuple[int, int]:
    """Return how many runs and jobs hold a slot, and how many wait for one, by the active queues and ledgers."""
    queues = [queue.summary for node in c.running for queue in node.node._parts.durable.runs.run_queues.keepers()]
    ledgers = ledgers_of(c)
    running = sum(queue.running for queue in queues) + sum(len(ledger.holders.grants) for ledger in ledgers)
    queued = sum(queue.queued for queue in queues) + sum(ledger.jobs.head.waiting_times.total for ledger in ledgers)
    return running, queued


def queue_node(c: Cluster, function: Any) -> ClusterNode:
    """Return the node that has the ledger of a job function."""
    jobs = c.running[0].node._parts.jobs
    return next(node for node in c.running if node.id == jobs.owner_of(jobs.class_named(function.name)))


class PauseCounts(NamedTuple):
    running: int
    queued: int


async def set_paused(c: Cluster, function: Any, *, is_paused: bool) -> PauseCounts:
    """Pause or resume the queue of a job function, and return its counts at that moment."""

    async def at_owner(node: Any) -> PauseCounts:
        jobs = node._parts.jobs
        await jobs.ask(jobs.class_named(function.name), rpc.PAUSE_JOBS, is_paused)
        ledger = jobs.ledgers[function.name]
        return PauseCounts(len(ledger.holders.grants), ledger.jobs.head.waiting_times.total)

    return await queue_node(c, function).run(at_owner)


@contextlib.asynccontextmanager
async def only_on(c: Cluster, taker: ClusterNode) -> AsyncGenerator[None]:
    """Keep all nodes but one from taking jobs."""
    others = [node for node in c.running if node is not taker]

    async def pause(node: Any) -> None:
        node._parts.jobs.host.workers.job_line.pause()

    async def resume(node: Any) -> None:
        node._parts.jobs.host.workers.job_line.resume()

    for node in others:
        await node.run(pause)
    yield
    for node in others:
        await node.run(resume)


def stored_entries(c: Cluster) -> int:
    """Return the number of items in the rows of all queues, and in the lines of all ledgers."""
    count = 0
    for row, items in c.sim.store._items.items():
        keys = [key for key, _ in items.page(None, 100_000)]
        if row.startswith('["ringcast:RunQueue"'):
            count += len(keys)
        elif row.startswith(f'["{LEDGER_CLASS}"'):
            count += sum(key.startswith(("g", "w", "o", JobList.QUEUED)) for key in keys)
    return count


async def retry(c: Cluster, ref: Any, run_id: str) -> None:
    """Retry a run as ``ringcast runs retry`` does, if it has failed."""

    async def at_owner(node: Any) -> None:
        requests = node._instance.reports.run_desk(ref._type_name)
        for run in (await requests.listed({"status": "failed", "limit": 100}))["runs"]:
            if run["id"] == run_id:
                await requests.act(run, is_retry=True)

    await c.owner(ref).run(at_owner)

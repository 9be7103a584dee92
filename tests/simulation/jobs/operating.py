"""Does in a simulated cluster what operators and deployments do in a real one."""

from __future__ import annotations

import inspect
from collections.abc import Collection
from typing import Any

from ringcast import Actor, handler
from ringcast.actors.actor import actor_type
from ringcast.actors.signatures import why_not_bound
from ringcast.runtime.durable.workflows.run_queue.rules import QueueName, QueueSummary
from ringcast.runtime.reports.run_queues import run_queues_in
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


def counts(c: Cluster) -> tuple[int, int]:
    """Return how many runs hold a slot, and how many wait for one, according to the active queues."""
    queues = [queue.summary for node in c.running for queue in node.node._parts.durable.runs.run_queues.keepers()]
    return sum(queue.running for queue in queues), sum(queue.queued for queue in queues)


def queue_node(c: Cluster, function: Any) -> ClusterNode:
    """Return the node that has the queue of a job function."""
    owners = c.running[0].node._parts.durable.runs.run_queues.owners()
    return next(node for node in c.running if node.id == owners[QueueName(function.name, "run")])


async def set_paused(c: Cluster, function: Any, *, is_paused: bool) -> QueueSummary:
    """Pause or resume the queue of a job function as ``ringcast runs`` does, and return the counts that it prints."""
    return await queue_node(c, function).run(
        lambda node: node._parts.durable.pause_run_queue(function.name, "run", is_paused=is_paused)
    )


def stored_entries(c: Cluster) -> int:
    """Return the number of items in the rows of all queues."""
    queues = [items for row, items in c.sim.store._items.items() if row.startswith('["ringcast:RunQueue"')]
    return sum(len(items.page(None, 10_000)) for items in queues)


async def retry(c: Cluster, ref: Any, run_id: str) -> None:
    """Retry a run as ``ringcast runs retry`` does, if it has failed."""

    async def at_owner(node: Any) -> None:
        requests = node._instance.reports.run_desk(ref._type_name)
        for run in (await requests.listed({"status": "failed", "limit": 100}))["runs"]:
            if run["id"] == run_id:
                await requests.act(run, is_retry=True)

    await c.owner(ref).run(at_owner)

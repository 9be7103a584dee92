"""Does in a simulated cluster what operators and deployments do in a real one."""

from __future__ import annotations

from typing import Any

from ringcast import Actor, handler
from ringcast.actors.actor import actor_type
from ringcast.testing import Cluster


def deploy(cls: type[Actor], name: str, **options: Any) -> None:
    """Give a workflow other options. All simulated nodes share one class, so they change together."""

    async def changed() -> None: ...

    marked = handler(resumable=True, **options)(changed)
    object.__setattr__(actor_type(cls).messages[name], "options", vars(marked)["__handler_options__"])


def counts(c: Cluster) -> tuple[int, int]:
    """Return how many runs hold a slot, and how many wait for one, according to the active queues."""
    queues = [queue.summary for node in c.running for queue in node.node._parts.durable.runs.run_queues.keepers()]
    return sum(queue.running for queue in queues), sum(queue.queued for queue in queues)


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

"""One node. A burst of jobs is sent in one transaction, and a burst of a `Queue` consists of concurrent puts."""

import asyncio
import sys
import uuid
from typing import Any

from ringcast import Client, Node, NodeConfig, run

from . import ringcast_jobs
from .burst import AT_ONCE, Burst

CLUSTER = uuid.uuid4().hex


def new_node(burst: Burst) -> Node:
    return Node(cluster=CLUSTER, discovery=[], store=burst.database, config=NodeConfig(job_workers=AT_ONCE))


async def measure_queue(burst: Burst) -> None:
    async with new_node(burst) as node:
        queue = node.queue("numbers", int)
        await burst.time_inserts(queue.put)
        worker = asyncio.create_task(queue.serve(burst.job, at_once=AT_ONCE))
        await burst.time_bursts(lambda numbers: asyncio.gather(*map(queue.put, numbers)))
        worker.cancel()


async def measure_jobs(burst: Burst, variant: str) -> None:
    def target(sender: Node | Client, number: int) -> Any:
        if variant == "workflow":
            return sender.ref(ringcast_jobs.LimitedWorkflow, number).work
        return ringcast_jobs.plain_job if variant == "plain" else ringcast_jobs.async_job

    async def send_all(numbers: range) -> None:
        async with burst.pool.acquire() as connection, connection.transaction():
            for number in numbers:
                await node.send(connection, target(node, number), number)

    async with new_node(burst) as node:  # It only creates the tables. A client sends while no node is running.
        client = Client([node.address], cluster=CLUSTER)
    async with burst.pool.acquire() as connection:
        await burst.time_inserts(lambda number: client.send(connection, target(client, number), number))
    async with new_node(burst) as node:
        await burst.time_bursts(send_all)


async def main(variant: str) -> None:
    burst = Burst()
    await burst.open()
    ringcast_jobs.pool = burst.pool
    await (measure_queue(burst) if variant == "queue" else measure_jobs(burst, variant))


if __name__ == "__main__":
    run(main(sys.argv[3]))

"""A node on PostgreSQL for each worker, with ``concurrency=None``. A further node without processes enqueues."""

import asyncio
import os
import sys

from ringcast import Node, NodeConfig, Seeds, run

from .driver import drive, note
from .ringcast_job import work


def new_node(processes: int, discovery: list[Seeds]) -> Node:
    store = os.environ["BENCHMARK_DATABASE"]
    config = NodeConfig(job_workers=processes)
    return Node(cluster="fleet", discovery=discovery, listen="127.0.0.1:0", store=store, config=config)


async def serve(processes: str, seed: str) -> None:
    async with new_node(int(processes), [Seeds([seed])]):
        note("ready", os.getpid())
        await asyncio.Event().wait()


async def main(load: str) -> None:
    def worker_arguments(_number: int, processes: int) -> list[str]:
        return ["-m", "benchmarks.fleet.with_ringcast", "serve", str(processes), node.address]

    async def enqueue(number: int, seconds: float, urgency: int) -> None:
        await node.enqueue(work, number, seconds, urgency)

    async with new_node(0, []) as node:
        await drive(load, worker_arguments, enqueue)
        os._exit(0)  # The other members have been killed, so a leave would only wait for them.


if __name__ == "__main__":
    run(serve(*sys.argv[2:]) if sys.argv[1] == "serve" else main(sys.argv[1]))

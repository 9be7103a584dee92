"""A node that runs short jobs: ``python burst_node.py CLUSTER STORE LOG [SEED]``.

It prints its address, and runs until its input ends. Each attempt appends its beginning and its end to the log.
"""

from __future__ import annotations

import asyncio
import os
import sys

from ringcast import Node, NodeConfig, Seeds, job

LIMIT = 8


def log(line: str) -> None:
    descriptor = os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, f"{line} {os.getpid()}\n".encode())
    os.close(descriptor)


@job(name="burst.work", concurrency=LIMIT)
async def work(number: int) -> None:
    log(f"begin {number}")
    await asyncio.sleep(0.02)
    log(f"end {number}")


async def main() -> None:
    cluster, store, _, *seeds = sys.argv[1:]
    discovery = [Seeds(seeds)] if seeds else []
    config = NodeConfig(task_slots=0)
    async with Node(cluster=cluster, discovery=discovery, store=store, listen="127.0.0.1:0", config=config) as node:
        await node.wait_for_members(1 + len(seeds))
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main())

"""A worker for any release: ``python fleet_node.py CLUSTER STORE LOG PROCESSES [SEED]``.

It prints its address, and enqueues a job for each line of its input, until that ends. Each attempt logs its beginning
and its end. The line ``pins`` asks instead how many actors are pinned here.
"""

from __future__ import annotations

import asyncio
import sys
import time
from pathlib import Path

import ringcast
from ringcast import Node, NodeConfig, Seeds, job


@job(name="beside.render", concurrency=6)
def render(log: str, label: str) -> None:
    with Path(log).open("a", buffering=1) as file:
        file.write(f"begin {label}\n")
        time.sleep(1)
        file.write(f"end {label}\n")


async def main(cluster: str, store: str, log: str, processes: str, *seeds: str) -> None:
    config = NodeConfig(task_slots=0, job_workers=int(processes))
    discovery = [Seeds(list(seeds))] if seeds else []
    async with Node(cluster=cluster, discovery=discovery, store=store, listen="127.0.0.1:0", config=config) as node:
        await node.wait_for_members(1 + len(seeds))
        print(node.address, flush=True)
        while line := (await asyncio.to_thread(sys.stdin.readline)).strip():
            answer = node.stats()["actors_lingering"] if line == "pins" else (await node.enqueue(render, log, line)).id
            print(answer, flush=True)


if __name__ == "__main__":
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its release"
    asyncio.run(main(*sys.argv[1:]))

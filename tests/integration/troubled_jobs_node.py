"""A node with one job, for any release: ``python troubled_jobs_node.py CLUSTER STORE FOLDER PARAMETERS [SEED]``.

It prints its address, and enqueues a job for each line of its input, until that ends. With the parameters ``changed``,
the job requires a second argument. Each attempt logs its beginning and its end, and waits for the file ``gate``.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import ringcast
from ringcast import Backoff, Node, NodeConfig, Seeds, job

CLUSTER, STORE, FOLDER, PARAMETERS, *SEEDS = sys.argv[1:]

as_mail = job(name="beside.mail", concurrency=2, tries=5, backoff=Backoff(3600, limit=3600))


def log(line: str) -> None:
    with Path(FOLDER, "log").open("a") as file:
        print(line, file=file)


async def deliver(user: str) -> None:
    while not Path(FOLDER, "gate").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.05)
    if user.startswith("down"):
        raise ConnectionError("the provider is down")
    log(f"begin {user}")
    await asyncio.sleep(0.3)
    log(f"end {user}")


if PARAMETERS == "changed":

    @as_mail
    async def mail(user: str, site: str) -> None:
        await deliver(user)

else:

    @as_mail
    async def mail(user: str, site: str = "") -> None:
        await deliver(user)


async def main() -> None:
    config = NodeConfig(task_slots=0, drain_timeout=1)
    discovery = [Seeds(SEEDS)] if SEEDS else []
    async with Node(cluster=CLUSTER, discovery=discovery, store=STORE, listen="127.0.0.1:0", config=config) as node:
        await node.wait_for_members(1 + len(SEEDS))
        print(node.address, flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print((await node.enqueue(mail, *line.split())).id, flush=True)


if __name__ == "__main__":
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its release"
    asyncio.run(main())

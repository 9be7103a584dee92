"""A replica that runs jobs: ``python soak_node.py CLUSTER STORE SEED``. It runs until SIGTERM or its input's end."""

import asyncio
import os
import signal
import sys
import time

from ringcast import Backoff, Concurrency, Node, NodeConfig, Seeds, current_job, job

LIMIT = 4


def log(*words: object) -> None:
    descriptor = os.open(os.environ["SOAK_LOG"], os.O_WRONLY | os.O_APPEND)
    os.write(descriptor, f"{' '.join(map(str, words))} {os.getpid()}\n".encode())
    os.close(descriptor)


@job(name="soak.finish", concurrency=LIMIT)
async def finish(number: int) -> None:
    log("begin", number)
    try:
        await asyncio.sleep(0.05)
    except asyncio.CancelledError:
        log("cut", number)
        raise
    log("end", number)


@job(name="soak.prepare", concurrency=Concurrency(None, group_by="tenant"), tries=3, backoff=Backoff(first=0.5))
def prepare(tenant: int, number: int) -> None:
    this = current_job()
    assert this is not None
    this.enqueue(finish, number)
    time.sleep(0.5 if number % 20 == 0 else 0.02)
    if number % 7 == 0 and this.attempt == 1:
        raise ConnectionError("planned")


async def main(cluster: str, store: str, seed: str) -> None:
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, stopping.set)
    loop.add_reader(sys.stdin, stopping.set)
    config = NodeConfig(task_slots=0, job_workers=2)
    async with Node(cluster=cluster, discovery=[Seeds([seed])], store=store, listen="127.0.0.1:0", config=config):
        print("ready", flush=True)
        await stopping.wait()
        loop.remove_reader(sys.stdin)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

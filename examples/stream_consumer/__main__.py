"""Runs a node that reads two streams, and prints the reports and the rejected values."""

import asyncio
import os
import sys
from functools import partial

from ringcast import Node, run, tell

from .meters import Log, Reader
from .redis_log import RedisLog

PARTITIONS = ("readings:0", "readings:1")


async def main() -> None:
    async with Node(store="sqlite:///meters.db", provide={Log: RedisLog}) as node:
        for partition in PARTITIONS:
            await tell(node.ref(Reader, partition).start)
        # A report enters its queue exactly once. A crash just after it was printed would print it again.
        printing = asyncio.gather(
            node.queue("reports", str).serve(partial(print, flush=True)),
            node.queue("rejected", bytes).serve(partial(print, "rejected:", flush=True)),
        )
        await node.serve_forever()
    await printing  # ends once the node has left


if __name__ == "__main__":
    if "REDIS_URL" not in os.environ:
        sys.exit("Set REDIS_URL, for example to redis://127.0.0.1:6379")
    run(main())

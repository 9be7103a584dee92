"""One node for `connections`. For each number that it reads, it calls for so many seconds, and prints its calls.

The last release runs this file too, so it imports nothing from the benchmarks.
"""

import asyncio
import random
import sys
import time

from ringcast import DurableActor, Node, RingcastError, run

CALLERS = 16
ACCOUNTS = 2000


class Account(DurableActor[int], name="footprint.Account"):
    async def add(self) -> int:
        self.state += 1
        return self.state


async def successful_calls(node: Node, end: float) -> int:
    calls = 0
    while time.monotonic() < end:
        try:
            await node.ref(Account, random.randrange(ACCOUNTS)).add()
        except RingcastError as error:
            print(f"a call has failed: {error!r}", file=sys.stderr)
        else:
            calls += 1
    return calls


async def main(nodes: int) -> None:
    async with Node() as node:
        print("started", flush=True)
        await node.wait_for_members(nodes, 240)
        print("complete", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            end = time.monotonic() + float(line)
            print(sum(await asyncio.gather(*(successful_calls(node, end) for _ in range(CALLERS)))), flush=True)


if __name__ == "__main__":
    run(main(int(sys.argv[1])))

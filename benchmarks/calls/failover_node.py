"""A node of the failover benchmark: ``failover_node CLUSTER SPLIT_BRAIN STORE SIZE [SEED SEED_PID]``."""

import asyncio
import contextlib
import os
import signal
import sys
import time
from typing import Any

from ringcast import Actor, CallError, Node, NodeConfig, Seeds, run, using

from .worker import serve

KEYS = 100
SETTLE_SECONDS = 3
"""The time that a new cluster gets to choose its voters and to distribute its keys."""


class Locator(Actor, name="benchmarks.Locator"):
    async def pid(self) -> int:
        return os.getpid()


class Failover:
    """Sends a signal to another node's process, and times how long its actors take to answer from elsewhere."""

    def __init__(self, node: Node, size: int, victim: int, fault: signal.Signals) -> None:
        self._node = node
        self._size = size
        self._victim = victim
        self._fault = fault

    async def warm_up(self) -> None:
        await self._node.wait_for_members(self._size, 60)
        await asyncio.sleep(SETTLE_SECONDS)

    async def round(self, seconds: float) -> tuple[int, float]:
        """Cause the fault after `seconds`. Return the number of actors that moved, and the time until the last did."""
        await asyncio.sleep(seconds)
        refs = [self._node.ref(Locator, key) for key in range(KEYS)]
        affected = [ref for ref in refs if await ref.pid() == self._victim]
        if not affected:
            raise RuntimeError("the node that is about to fail hosts no actor")
        began = time.perf_counter()
        os.kill(self._victim, self._fault)
        async with asyncio.timeout(60):
            await asyncio.gather(*map(self._wait_until_moved, affected))
        return len(affected), time.perf_counter() - began

    async def _wait_until_moved(self, ref: Locator) -> None:
        while True:
            with contextlib.suppress(CallError):
                if await using(ref, timeout=0.25).pid() != self._victim:
                    return
            await asyncio.sleep(0.01)


async def main(cluster: str, split_brain: Any, store: str, size: str, seed: str = "", seed_pid: str = "") -> None:
    async with Node(
        cluster=cluster,
        discovery=[Seeds([seed])] if seed else [],
        split_brain=split_brain,
        store=store or None,
        config=NodeConfig(profile="lan"),  # The default on the loopback has shorter timeouts.
    ) as node:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: asyncio.create_task(node.leave()))
        faults = (signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP) if seed else ()
        await serve({fault.name: Failover(node, int(size), int(seed_pid), fault) for fault in faults}, node.address)


if __name__ == "__main__":
    run(main(*sys.argv[1:]))

"""Asks many keys from every ready node, while a fault lasts."""

from __future__ import annotations

import asyncio
import time

from ringcast import Actor, Node, using
from ringcast.testing import Cluster

from ..record import record

KEYS = 40
"""Enough keys that each node owns some."""


class Echo(Actor, name="swarm.Echo"):
    async def echo(self) -> None: ...


def block_loop(seconds: float) -> None:
    """Block the caller's event loop. It is here because `time` is virtual only in modules that define actors."""
    time.sleep(seconds)


async def ask_every_key(c: Cluster, seconds: float) -> None:
    """Record the keys that do not answer within some seconds through a node that says it is ready."""

    async def ask(node: Node) -> None:
        if not node.ready:
            return
        calls = [using(node.ref(Echo, key), timeout=seconds).echo() for key in range(KEYS)]
        errors = [error for error in await asyncio.gather(*calls, return_exceptions=True) if error is not None]
        record.ready_nodes_asked += 1
        if errors:
            record.silent_keys.append(
                f"{len(errors)} of {KEYS} from {record.here()} at {record.now:.3f}: {errors[0]!r}"
            )

    await asyncio.gather(*(node.run(ask) for node in c.running))

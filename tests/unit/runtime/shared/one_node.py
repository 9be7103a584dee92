"""Runs a test on a single node in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ringcast import Node, NodeConfig
from ringcast.testing import cluster, simulated


def on_one_node(test: Callable[[Node], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    async def story() -> None:
        async with cluster(1, hosts=[test.__module__], config=NodeConfig(pickle=True)) as c:
            await c.node(0).run(test)

    story.__name__, story.__module__ = test.__name__, test.__module__
    return simulated(story)


def now() -> float:
    return asyncio.get_running_loop().time()

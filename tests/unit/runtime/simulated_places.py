"""The virtual-time counterpart of `places.a_place`, for tests that assert how long something takes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from ringcast import NodeConfig
from ringcast.testing import ClusterNode, cluster
from tests.unit.runtime.places import LOCAL


@asynccontextmanager
async def simulated_place(where: str, **config: Any) -> AsyncIterator[tuple[ClusterNode, ClusterNode]]:
    """Yield the calling node and the node that hosts all actors. They are the same node if `where` is `LOCAL`."""
    async with cluster(1 if where == LOCAL else 2, config=NodeConfig(**config)) as nodes:
        caller, owner = nodes.nodes[-1], nodes.nodes[0]
        if caller is not owner:
            await nodes.leave(caller)
            await nodes.start(caller, hosts=[])
            await nodes.settled()
        yield caller, owner

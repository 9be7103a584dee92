"""The actors of generated trees of unnamed children. `serve` runs a node that hosts them.

Nodes of the release before run this file too, so it imports nothing else of the tests.
"""

from __future__ import annotations

import os
from typing import Any

from ringcast import PERMANENT, TEMPORARY, TRANSIENT, Actor, Labels, Local, Node, NodeConfig, Seeds, props

POLICIES = {"permanent": PERMANENT, "transient": TRANSIENT, "temporary": TEMPORARY}

LIVING: dict[str, dict[str, tuple[int, str]]] = {}
"""By node id and life: the number of each running twig, and the life of the parent that has spawned it."""


class Twig(Actor, name="trees.Twig"):
    """An actor that spawns unnamed children on request. A *life* is the id of one of its activations."""

    def __init__(self, number: int = 0, parent_life: str = "") -> None:
        self._number = number
        self._parent_life = parent_life
        self._life = os.urandom(8).hex()

    async def on_start(self) -> None:
        LIVING.setdefault(self.context.node_id, {})[self._life] = self._number, self._parent_life

    async def on_stop(self, reason: str) -> None:
        LIVING.get(self.context.node_id, {}).pop(self._life, None)

    async def grow(self, number: int, policy: str, where: str) -> tuple[Any, str]:
        """Spawn a child, and return it with this life. `where` is a node's label, "local", or empty."""
        on = Local() if where == "local" else Labels(at=where) if where else None
        return await self.context.spawn(props(Twig, number, self._life), restart=POLICIES[policy], on=on), self._life

    async def prune(self, child: Any) -> None:
        await self.context.stop(child)

    async def fail(self) -> None:
        raise LookupError("as planned")

    async def node(self) -> str:
        return self.context.node_id


class TwigCensus(Actor, name="trees.TwigCensus"):
    async def living(self) -> dict[str, tuple[int, str]]:
        return LIVING.get(self.context.node_id, {})


async def serve(cluster: str, label: str, *seeds: str) -> None:
    config = NodeConfig(task_slots=0, job_workers=0)
    discovery = [Seeds(list(seeds))] if seeds else []
    options: dict[str, Any] = {"cluster": cluster, "listen": "127.0.0.1:0", "labels": {"at": label}, "config": config}
    async with Node(discovery=discovery, hosts=[__name__], **options) as node:
        print(node.id, node.address, flush=True)
        await node.serve_forever()

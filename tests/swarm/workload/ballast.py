"""Durable actors that keep running and do nothing. Their rows are always due, and no chore has business with them."""

from __future__ import annotations

from ringcast import DurableActor, Node

ROWS = 8


class Ballast(DurableActor[str], name="swarm.Ballast"):
    async def load(self) -> None:
        self.state = "x" * 2000
        await self.context.keep_running()


def is_ballast(row: str) -> bool:
    return row.startswith('["swarm.Ballast"')


async def load(node: Node) -> None:
    for key in range(ROWS):
        await node.ref(Ballast, key).load()

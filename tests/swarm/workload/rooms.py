"""A stored list that every node writes and follows, and a presence that every node enters and watches."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from random import Random

from ringcast import DurableActor, Node, NodeStopped, handler, stored_list

from ..record import Follower, Onlooker, record
from .actors import TIRELESS, Planned
from .operations import ERRORS


class Lounge(DurableActor[None], name="swarm.Lounge", idle_after=0.5, supervision=TIRELESS):
    lines = stored_list(int, followed=True)

    @handler(shares_commit=True)
    async def say(self, id: int, fails: bool) -> None:
        await self.lines.append(id)
        record.worked()
        if fails:
            raise Planned(id)

    @handler(read_only=True)
    async def all_lines(self) -> list[int]:
        return [id async for id in self.lines.items()]


async def say(node: Node, rng: Random) -> None:
    with contextlib.suppress(Planned):
        await node.ref(Lounge, 0).say(next(record.ids), "crashes" in record.on and rng.random() < 0.1)


async def follow(node: Node, rng: Random) -> None:
    """Read the list until the node leaves. Now and then, start again from the position."""
    follower = Follower(record.here())
    record.followers.append(follower)
    position = ""
    while True:
        try:
            async with node.follow(node.ref(Lounge, 0), Lounge.lines, after=position) as lines:
                async for id in lines:
                    follower.lines.append(id)
                    position = lines.position
                    record.worked()
                    if rng.random() < 0.05:
                        break
        except NodeStopped:
            return
        except ERRORS:
            await asyncio.sleep(0.1)


@contextlib.asynccontextmanager
async def _present(node: Node) -> AsyncGenerator[None]:
    process = record.here()
    async with node.presence("lounge", str).enter(process) as me:
        record.present[me.id] = process
        try:
            yield
        finally:
            del record.present[me.id]


async def visit(node: Node, rng: Random) -> None:
    async with _present(node):
        await asyncio.sleep(rng.choice([0, 0.1, 2.0]))


async def stay_and_watch(node: Node, rng: Random) -> None:
    """Be present, and keep a list of everyone who is, until the node leaves."""
    onlooker = Onlooker(record.here())
    record.onlookers.append(onlooker)
    while True:
        try:
            async with _present(node), node.presence("lounge", str).subscribe() as inbox:
                async for changes in inbox:
                    merged = onlooker.entries | changes
                    onlooker.entries = {id: process for id, process in merged.items() if process is not None}
                    record.worked()
        except NodeStopped:
            return
        except ERRORS:
            await asyncio.sleep(0.1)

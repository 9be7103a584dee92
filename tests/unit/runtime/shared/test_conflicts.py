"""Uses of one name whose settings cannot meet."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from ringcast import ConfigError, Node
from ringcast.testing import ClusterNode, cluster, simulated


async def on(one: ClusterNode, use: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
    await one.run(lambda node: use(node, *args))


async def subscribe(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).subscribe().__aenter__()


async def publish(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).publish(1)


@simulated
async def test_the_later_of_a_kept_and_a_plain_use_of_a_topic_is_refused() -> None:
    async with cluster(2, hosts=[]) as c:
        for name, first, keep, later in (
            ("a", subscribe, 60, publish),
            ("b", subscribe, None, publish),
            ("c", publish, 60, subscribe),
            ("d", publish, None, subscribe),
        ):
            await on(c.node(0), first, name, keep)
            for one in c.running:
                with pytest.raises(ConfigError, match=f"topic '{name}' is used with keep="):
                    await on(one, later, name, None if keep else 60)
                await on(one, publish, name, keep and 2 * keep)
        await c.leave(1)
        await c.start(1)
        await c.settled()
        await asyncio.sleep(130)
        with pytest.raises(ConfigError, match="topic 'a'"):
            await on(c.node(1), publish, "a", None)
        await on(c.node(1), publish, "c", None)  # the other use has ended
        await on(c.node(1), publish, "d", 60)


@simulated
async def test_a_limiter_refuses_another_period_while_its_entries_count() -> None:
    async def enter(node: Node, limit: int, period: float) -> None:
        async with node.limiter("smtp", limit, period):
            pass

    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), enter, 5, 6.0)
        for one in c.running:
            with pytest.raises(ConfigError, match="in use with a period of 6 s"):
                await on(one, enter, 100, 0.05)
            await on(one, enter, 10, 6.0)
        await asyncio.sleep(7)
        await on(c.node(1), enter, 100, 0.05)

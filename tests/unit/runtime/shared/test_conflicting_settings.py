"""Uses of one name whose settings cannot meet."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from ringcast import ConfigError, Node
from ringcast.testing import Cluster, ClusterNode, cluster, simulated


async def on(one: ClusterNode, use: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
    await one.run(lambda node: use(node, *args))


async def subscribe(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).subscribe().__aenter__()


async def publish(node: Node, name: str, keep: float | None) -> None:
    await node.topic(name, int, keep=keep).publish(1)


async def enter(node: Node, limit: int, period: float) -> None:
    async with node.limiter("smtp", limit, period, timeout=1):
        pass


def warned_of(c: Cluster, field: str) -> list[str]:
    return [entry.values[field] for entry in c.sim.log if entry.level == "warning" and field in entry.values]


@pytest.mark.slow
@simulated
async def test_the_later_of_a_kept_and_a_plain_use_of_a_topic_is_warned_once() -> None:
    async with cluster(2, hosts=[]) as c:
        for name, first, keep, later in (
            ("a", subscribe, 60, publish),
            ("b", subscribe, None, publish),
            ("c", publish, 60, subscribe),
            ("d", publish, None, subscribe),
        ):
            await on(c.node(0), first, name, keep)
            await on(c.node(1), publish, name, keep and 2 * keep)
            assert name not in warned_of(c, "topic")
            for count, one in enumerate(c.running, 1):
                for _ in range(2):
                    await on(one, later, name, None if keep else 60)
                assert warned_of(c, "topic").count(name) == count
        await on(c.node(0), subscribe, "e", 60)
        await on(c.node(0), publish, "f", 60)
        await c.leave(1)
        await c.start(1)
        await c.settled()
        await asyncio.sleep(130)
        for name in "ef":  # the other use of the second has ended
            await on(c.node(1), publish, name, None)
        assert {"e", "f"} & {*warned_of(c, "topic")} == {"e"}


@simulated
async def test_one_name_serves_a_live_topic_and_a_kept_one() -> None:
    async def both(node: Node) -> list[int]:
        live, kept = node.topic("paid", int), node.topic("paid", int, keep=60)
        async with live.subscribe() as screen, kept.subscribe(cursor="books") as books:
            await live.publish(1)
            await kept.publish(2)
            await live.publish(3)
            return [await anext(screen), await anext(books), await anext(screen)]

    async with cluster(2, hosts=[]) as c:
        assert await c.node(0).run(both) == [1, 2, 3]


@simulated
async def test_a_release_changes_the_period_of_a_limiter_while_old_nodes_use_it() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), enter, 100, 3600.0)
        assert warned_of(c, "limiter") == []
        for number in (1, 0, 1, 1):
            await on(c.node(number), enter, *((5, 60.0) if number else (100, 3600.0)))
        with pytest.raises(TimeoutError):
            await on(c.node(1), enter, 5, 60.0)
        await asyncio.sleep(62)
        await on(c.node(1), enter, 5, 60.0)
        assert warned_of(c, "limiter") == ["smtp"]


@simulated
async def test_a_node_that_alternates_between_two_periods_is_refused() -> None:
    async with cluster(2, hosts=[]) as c:
        await on(c.node(0), enter, 5, 6.0)
        await on(c.node(0), enter, 100, 0.05)
        with pytest.raises(ConfigError, match="has just replaced the period of 6 s"):
            await on(c.node(0), enter, 5, 6.0)
        await asyncio.sleep(7)
        await on(c.node(0), enter, 5, 6.0)

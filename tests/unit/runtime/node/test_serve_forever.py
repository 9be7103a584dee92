"""`Node.serve_forever` returns when the node is told to stop, raises when it fails, and leaves no handler behind."""

from __future__ import annotations

import asyncio
import signal
import time

import pytest

from ringcast import Actor, Node, NodeConfig, NodeStopped, props
from ringcast.system.signals import STOPPING
from ringcast.testing import cluster, simulated

stop_reasons: list[str] = []


class Heater(Actor):
    async def on_stop(self, reason: str) -> None:
        stop_reasons.append(reason)

    async def block(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251


def handlers() -> list[object]:
    return [signal.getsignal(number) for number in STOPPING]


async def serving(node: Node) -> asyncio.Task[None]:
    task = asyncio.create_task(node.serve_forever())
    await asyncio.sleep(0)
    return task


@pytest.mark.parametrize("number", STOPPING)
async def test_a_signal_ends_every_wait_and_the_actors_stop(number: int) -> None:
    stop_reasons.clear()
    before = handlers()
    async with Node(discovery=[]) as node:
        await (await node.spawn(props(Heater))).block(0)
        cancelled, *waits = [await serving(node) for _ in range(3)]
        cancelled.cancel()
        await asyncio.wait([cancelled])
        signal.raise_signal(number)
        assert handlers() == before  # so a second signal works even if the loop is blocked
        await asyncio.gather(*waits)
    assert stop_reasons == ["leaving"]


async def test_it_needs_a_started_node_and_returns_once_that_has_left() -> None:
    before = handlers()
    node = Node(discovery=[])
    with pytest.raises(NodeStopped, match="has not started"):
        await node.serve_forever()
    async with node:
        wait = await serving(node)
    await wait
    await node.serve_forever()
    assert handlers() == before


async def test_it_works_outside_the_main_thread() -> None:
    async def main() -> bool:
        async with Node(discovery=[]) as node:
            wait = await serving(node)
            was_waiting = not wait.done()
        await wait
        return was_waiting

    assert await asyncio.to_thread(asyncio.run, main())


@simulated
async def test_it_raises_if_a_blocked_loop_has_ended_the_node() -> None:
    async def main(node: Node) -> None:
        wait = await serving(node)
        await asyncio.gather(node.ref(Heater, 1).block(20), return_exceptions=True)
        await wait

    async with cluster(1, config=NodeConfig(stuck_after=10)) as c:
        with pytest.raises(NodeStopped, match=r"has failed: the event loop .* stood still"):
            await c.node(0).run(main)

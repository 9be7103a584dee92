"""A membership thread that lacks CPU time still renews its lease, and does not blame the network."""

import asyncio
import socket
import time

from ringcast import Node
from ringcast.discovery.transport.networks import accepts_connection
from ringcast.runtime.simulation.loop import VirtualLoop
from ringcast.testing import cluster, simulated


async def is_ready(node: Node) -> bool:
    """Ask on the node's own machine, because a lease ends by that machine's clock."""
    return node.ready


@simulated
async def test_timers_run_although_each_iteration_brings_a_message() -> None:
    async with cluster(1) as c:
        membership = c.node(0).node._instance.membership
        driver, thread = membership._driver, membership._thread
        assert driver is not None
        assert thread is not None
        loop = thread.loop
        assert isinstance(loop, VirtualLoop)

        def handle_messages(left: int) -> None:
            loop.block(0.05)
            driver.emptied()  # like each message, this recomputes the timer
            if left:
                loop.call_soon(handle_messages, left - 1)

        thread.call(handle_messages, 200)
        for _ in range(9):
            await asyncio.sleep(1)
            assert await c.node(0).run(is_ready)


async def test_a_slow_loop_does_not_make_an_address_look_unreachable() -> None:
    async def slow_down() -> None:
        while True:
            time.sleep(0.03)  # noqa: ASYNC251
            await asyncio.sleep(0)

    with socket.create_server(("127.0.0.1", 0)) as server:
        slowing = asyncio.create_task(slow_down())
        try:
            assert await accepts_connection(f"127.0.0.1:{server.getsockname()[1]}", 0.02)
        finally:
            slowing.cancel()

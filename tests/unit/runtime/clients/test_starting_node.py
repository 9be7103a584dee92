"""A client that cannot connect names the likely cause, and claims nothing about calls that it has not sent."""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Any

from structlog.testing import capture_logs

from ringcast import Client, Node, Seeds
from tests.servers import free_port
from tests.unit.runtime.places import new_cluster


async def first_warning(client: Client) -> str:
    """Let a client dial until it warns that no node is connected, and return its reason."""
    with capture_logs() as entries:
        connecting = asyncio.create_task(client.start())
        while not (reasons := [entry["reason"] for entry in entries if "no node is connected" in entry["event"]]):
            assert not connecting.done()
            await asyncio.sleep(0.01)
        connecting.cancel()
        await asyncio.wait([connecting])
    return reasons[0]


async def wait_until_listening(port: int) -> None:
    while True:
        with contextlib.suppress(ConnectionRefusedError):
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.close()
            return
        await asyncio.sleep(0.01)


async def test_a_node_that_has_not_joined_is_named_as_a_cause() -> None:
    port = free_port()
    shared: dict[str, Any] = {"cluster": new_cluster(), "secret": os.urandom(32)}
    address = f"127.0.0.1:{port}"
    node = Node(listen=address, discovery=[Seeds([address])], hosts=[], expect=3, **shared)
    starting = asyncio.create_task(node.start())
    try:
        await wait_until_listening(port)
        reason = await first_warning(Client(address, connect_timeout=100, **shared))
    finally:
        starting.cancel()
        await asyncio.wait([starting])
    assert "may not have joined its cluster yet" in reason
    assert "executed" not in reason


async def test_a_closed_port_is_not_taken_for_a_node() -> None:
    client = Client(f"127.0.0.1:{free_port()}", cluster=new_cluster(), secret=os.urandom(32), connect_timeout=100)
    assert "joined" not in await first_warning(client)

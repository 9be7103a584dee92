"""Tests programs of docs/guides/always-on.md. test_docs.py runs this in the folder that has them."""

import asyncio
from unittest.mock import AsyncMock

import aiomqtt
import pytest
from bridge import Bridge
from devices import Device
from rooms import Room

from ringcast import Node, tell
from ringcast.testing import cluster, simulated


async def next_frame(node: Node) -> int:
    async with node.topic("frames/arena", int).subscribe() as frames:
        return await anext(frames)


@simulated
async def test_a_room_outlives_its_node() -> None:
    async with cluster(3) as c:
        await c.ref(Room, "arena").open()
        await asyncio.sleep(1.5)
        await c.kill(c.owner(c.ref(Room, "arena")))
        assert await c.running[0].run(next_frame) > 20


@simulated
async def test_a_closed_room_stays_closed() -> None:
    async with cluster(1) as c:
        room = c.ref(Room, "arena")
        await room.open()
        await room.close()
        await room.step()  # a late message
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(c.node(0).run(next_frame), 5)


@simulated
async def test_a_silent_device_goes_offline() -> None:
    client = AsyncMock()
    client.messages.__aiter__.return_value = [aiomqtt.Message("devices/pump", b"", 0, False, 1, None)]
    async with cluster(1, provide={aiomqtt.Client: lambda: client}) as c:
        await tell(c.ref(Bridge, "main").start)
        await c.skip(20)
        assert await c.ref(Device, "devices/pump").is_online()
        await c.skip(20)
        assert not await c.ref(Device, "devices/pump").is_online()

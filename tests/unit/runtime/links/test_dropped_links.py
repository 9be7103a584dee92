"""A connection that a node gives up ends, although its peer reads no more."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from ringcast import Actor, Node, tell
from ringcast.testing import cluster, simulated


class Sink(Actor):
    async def take(self, data: bytes) -> None: ...


@simulated
async def test_unsent_data_does_not_keep_the_connection_to_a_former_incarnation() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        sender, reader = c.node(0), c.node(1)
        key, peer = next(key for key in range(99) if c.owner(c.ref(Sink, key)) is reader), reader.id
        await sender.ref(Sink, key).take(b"")

        async def flood_and_drop(node: Node) -> int:
            peers = node._parts.peers
            connection = peers.links[peer].connection
            assert connection is not None
            assert connection.transport is not None
            sock = connection.transport.get_extra_info("socket")
            await tell(node.ref(Sink, key).take, bytes(4 << 20))
            await asyncio.sleep(0.1)
            assert connection.transport.get_write_buffer_size()
            later = (replace(one, incarnation=one.incarnation + (one.id == peer)) for one in node.view.members)
            peers.install(replace(node.view, members=tuple(later)))
            await asyncio.sleep(0.1)
            return int(sock.fileno())

        await c.block(reader, 1.0)
        assert await sender.run(flood_and_drop) == -1

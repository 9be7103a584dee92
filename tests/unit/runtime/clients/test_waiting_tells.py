"""A client that tells faster than its actors work is slowed down, and loses nothing."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import ClassVar

import pytest

from ringcast import Actor, Client, MailboxFull, Node, NodeConfig, Seeds, Unreachable, tell
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import eventually, new_cluster


class Sluice(Actor, expose=True):
    opened: ClassVar[asyncio.Event]
    passed: ClassVar[list[tuple[int, int]]]

    async def take(self, number: int) -> None:
        await self.opened.wait()
        self.passed.append((self.context.key, number))

    async def ping(self) -> None: ...


@pytest.fixture(autouse=True)
def _new_sluice() -> None:  # pyright: ignore[reportUnusedFunction]
    Sluice.opened, Sluice.passed = asyncio.Event(), []


@pytest.mark.parametrize("clients", [1, 3])
@pytest.mark.parametrize("config", [NodeConfig(client_calls=50), NodeConfig(client_in_flight_bytes=65536)])
async def test_tells_beyond_a_limit_wait_and_so_does_the_ask_behind_them(config: NodeConfig, clients: int) -> None:
    async def send(client: Client, key: int) -> None:
        for number in range(300):
            await tell(client.ref(Sluice, key).take, number)
        await client.ref(Sluice, key).ping()
        assert client.dead_letters.total == 0

    async with Node(cluster=new_cluster(), discovery=[], config=config) as node, contextlib.AsyncExitStack() as stack:
        senders = [await stack.enter_async_context(Client(node.address, cluster=node.cluster)) for _ in range(clients)]
        sending = asyncio.gather(*(send(client, key) for key, client in enumerate(senders)))
        await eventually(lambda: node.stats()["client_calls_pending"] >= 50)
        assert node.stats()["client_calls_pending"] < 100
        Sluice.opened.set()
        await sending
    for key in range(clients):
        assert [number for one, number in Sluice.passed if one == key] == list(range(300))


async def test_closing_does_not_lose_the_tells_that_the_node_has_not_read() -> None:
    async with Node(cluster=new_cluster(), discovery=[], config=NodeConfig(client_calls=50)) as node:
        async with Client(node.address, cluster=node.cluster) as client:
            for number in range(3000):
                await tell(client.ref(Sluice, number % 10).take, number)
            asyncio.get_running_loop().call_later(0.05, Sluice.opened.set)
        await eventually(lambda: len(Sluice.passed) == 3000, 20)


class Slow(Actor, expose=True):
    count = 0

    async def work(self, seconds: float, ballast: bytes = b"") -> int:
        await asyncio.sleep(seconds)
        self.count += 1
        return self.count


@simulated(tls=True)
async def test_a_long_wait_in_the_middle_of_a_frame_is_not_blamed_on_the_client() -> None:
    async def send(client: Client) -> int:
        slow = client.ref(Slow, 1)
        await tell(slow.work, 3)
        for _ in range(30):
            await tell(slow.work, 0, bytes(7000))
        return await slow.work(0)

    async with cluster(1, config=NodeConfig(client_calls=2, half_frame_timeout=0.5)) as c:
        assert await (await c.client()).run(send) == 32


@simulated(tls=True)
async def test_a_client_moves_on_when_the_machine_of_its_node_loses_power() -> None:
    async with cluster(3) as c:
        web = await c.client(ask_timeout=60)
        await c.power_off(next(node for node in c.nodes if node.id == web.client.node))
        await c.settled()
        with contextlib.suppress(Unreachable):  # the first call may be the one that finds out
            await web.ref(Slow, 1).work(0)
        assert await web.ref(Slow, 2).work(0) == 1


async def test_a_client_waits_for_a_node_that_is_still_joining() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        seeds = [f"127.0.0.1:{probe.getsockname()[1]}"]
    first = Node(cluster=new_cluster(), listen=seeds[0], discovery=[Seeds(seeds)], expect=2)
    client = Client(seeds, cluster=first.cluster, connect_timeout=60)
    starting = asyncio.gather(first.start(), client.start())
    await eventually(lambda: any(not isinstance(one, ConnectionRefusedError) for one in client._uplink.errors.values()))
    async with Node(cluster=first.cluster, discovery=[Seeds(seeds)], expect=2):
        await starting
        await client.ref(Sluice, 1).ping()
        await client.close()
        await first.leave()


@simulated(tls=True)
async def test_a_client_waits_for_tells_that_are_stuck_only_for_an_ask_timeout() -> None:
    async def send(client: Client) -> None:
        for key in range(2):
            await tell(client.ref(Slow, key).work, 3600)
        with pytest.raises(MailboxFull, match="client_calls=2"):
            await client.ref(Slow, 2).work(0)

    async with cluster(1, config=NodeConfig(client_calls=2, ask_timeout=5)) as c:
        client, began = await c.client(ask_timeout=60), c.now
        await client.run(send)
        assert 4.5 < c.now - began < 6
        await client.close()
        await c.until(lambda: not c.node(0).stats()["clients"], 1, "the connection's end")


@simulated(tls=True)
async def test_two_nodes_that_are_full_of_their_clients_tells_for_each_other_pass_them_on() -> None:
    async def send(client: Client, keys: range) -> list[int]:
        for key in keys:
            await tell(client.ref(Slow, key).work, 0.1, bytes(100_000))
        return [await client.ref(Slow, key).work(0) for key in keys]

    async with cluster(2, config=NodeConfig(in_flight_bytes=65536)) as c:
        one = await c.client(c.node(0))
        other = await c.client(c.node(1))
        counts = await asyncio.gather(
            one.run(lambda client: send(client, range(40))),
            other.run(lambda client: send(client, range(40, 80))),
        )
        assert counts == [[2] * 40, [2] * 40]

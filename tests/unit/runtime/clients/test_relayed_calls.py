"""What a gateway does for a client keeps the promises of order and certainty. In virtual time."""

import asyncio
from typing import Any

import pytest

from ringcast import NOT_SENT, Actor, CallError, Client, handler, tell, using
from ringcast.runtime.clients.client_link import GRANT_DELAY
from ringcast.runtime.transport.frames import WINDOW
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

STARTED: list[object] = []


@pytest.fixture(autouse=True)
def _started() -> None:
    STARTED.clear()


class Narrow(Actor, mailbox=1, expose=True):
    async def work(self, number: int) -> None:
        STARTED.append(number)
        await asyncio.sleep(0.1)


class Reader(Actor, expose=True):
    async def block(self) -> None:
        await asyncio.sleep(3)

    @handler(read_only=True)
    async def read(self) -> None:
        STARTED.append("read")
        await asyncio.sleep(3)


def key_on(c: Cluster, cls: type[Actor], node: ClusterNode) -> int:
    return next(key for key in range(1000) if c.owner(c.ref(cls, key)) is node)


@simulated(tls=True)
async def test_an_ask_with_a_key_does_not_overtake_tells_that_wait_for_room() -> None:
    async with cluster(1) as c:
        client = await c.client(0)

        async def send(client: Client) -> None:
            narrow = client.ref(Narrow, 0)
            for number in range(5):
                await tell(narrow.work, number)
            await using(narrow, idempotency_key="last").work(5)

        await client.run(send)
        assert STARTED == [0, 1, 2, 3, 4, 5]


@simulated(tls=True)
async def test_a_read_that_the_gateway_has_repeated_is_not_reported_as_not_sent() -> None:
    async with cluster(3) as c:
        client, key = await c.client(0), key_on(c, Reader, c.node(1))

        async def read(client: Client) -> None:
            await using(client.ref(Reader, key), timeout=2).read()

        reading = asyncio.ensure_future(client.run(read))
        await c.until(lambda: bool(STARTED), 1, "the first attempt")
        blocking = asyncio.ensure_future(c.node(2).run(lambda node: node.ref(Reader, key).block()))
        await asyncio.sleep(0.1)
        await c.reset(c.node(0), c.node(1))
        with pytest.raises(CallError) as raised:
            await reading
        assert raised.value.certainty is not NOT_SENT
        await blocking


@simulated(tls=True)
async def test_a_gateway_does_not_repeat_a_tell_to_a_read_only_handler() -> None:
    async with cluster(2) as c:
        client, key = await c.client(0), key_on(c, Reader, c.node(1))

        async def send(client: Client) -> None:
            await tell(client.ref(Reader, key).read)

        await client.run(send)
        await c.until(lambda: bool(STARTED), 1, "the first attempt")
        await c.reset(c.node(0), c.node(1))
        await c.until(lambda: not c.node(0).stats()["client_calls_pending"], 10, "its end")
        assert STARTED == ["read"]


@pytest.mark.parametrize("goes", ["client", "gateway"])
@simulated(tls=True)
async def test_a_tell_that_expires_after_its_way_back_has_gone_is_one_dead_letter(goes: str) -> None:
    async with cluster(3) as c:
        gateway, owner = c.node(0), c.node(1)
        client, key = await c.client(gateway), key_on(c, Reader, owner)

        async def send(client: Client) -> None:
            await tell(client.ref(Reader, key).block)
            await tell(using(client.ref(Reader, key), timeout=2).block)

        await client.run(send)
        await asyncio.sleep(0.1)
        await (client.close() if goes == "client" else c.leave(gateway))
        await asyncio.sleep(4)
        parties: list[Any] = [client, *c.running]
        letters = [(party, letter.method) for party in parties for letter in party.dead_letters]
        assert letters == [(gateway if goes == "client" else owner, "block")]


class Tally(Actor, expose=True):
    count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


@simulated(tls=True)
async def test_a_client_never_waits_for_credit_that_its_gateway_owes() -> None:
    async def call(client: Client) -> None:
        tally, clock = client.ref(Tally, 0), asyncio.get_running_loop().time
        began = clock()
        await asyncio.gather(*(tally.add() for _ in range(WINDOW + 1)))
        assert clock() - began < GRANT_DELAY

    async with cluster(1) as c:
        await (await c.client(0)).run(call)

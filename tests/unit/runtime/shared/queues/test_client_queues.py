"""Queues as clients see them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import ActorName, Identity, Node, NodeConfig, NotAllowed, Seeds
from ringcast.runtime.stores import MemoryStore
from tests.unit.runtime.outside import Line
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.shared.queues.test_queues import taken
from tests.unit.runtime.shared.topics.test_client_topics import SECRET, client_of


def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
    return (caller.name, actor.class_name, actor.key, method) != ("banned", "ringcast:Queue", "lines", "put")


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Node, Node]]:
    store = MemoryStore()
    options: dict[str, Any] = {"cluster": new_cluster(), "secret": SECRET.render().encode(), "hosts": []}
    options |= {"authorize": authorize, "config": NodeConfig(client_share=1.0), "store": lambda: store}
    async with Node(discovery=[], **options) as one, Node(discovery=[Seeds([one.address])], **options) as two:
        await asyncio.gather(one.wait_for_members(2, 60), two.wait_for_members(2, 60))
        yield one, two


async def test_clients_put_into_what_is_exposed_and_allowed(nodes: tuple[Node, Node]) -> None:
    gateway, other = nodes
    lines = other.queue("lines", Line, expose=True)
    other.queue("closed", Line)
    other.topic("closed", Line, expose=True)
    line, writer = Line("tea", 2), client_of(gateway, allow=["lines.put", "closed.*"])
    queue: Any = writer.queue("lines", Line)
    async with writer, client_of(gateway, allow=["lines.publish"]) as narrow, client_of(gateway, "banned") as banned:
        await asyncio.gather(*(queue.put(line, id=number % 50) for number in range(100)))
        assert (await lines.waiting(), await taken(lines)) == (50, line)
        for put, error, text in (
            (writer.queue("closed").put(line), NotAllowed, "not exposed"),
            (narrow.queue("lines").put(line), NotAllowed, r"not lines\.put"),
            (narrow.topic("lines").publish(line), NotAllowed, "not exposed"),
            (banned.queue("lines").put(line), NotAllowed, "authorize refused"),
            (queue.put("tea"), TypeError, "holds Line"),
            (writer.queue("lines").put("tea"), TypeError, "holds Line"),
            (queue.put(line, delay=-1), ValueError, "delay"),
            (queue.put(line, id=1.5), TypeError, "key"),
        ):
            with pytest.raises(error, match=text):
                await put
        assert await lines.waiting() == 49

        gateway.queue("lines", Line, expose=True)
        await other.leave()
        await queue.put(line)
        assert await gateway.queue("lines").waiting() == 50


async def test_a_clients_put_waits_for_room(nodes: tuple[Node, Node]) -> None:
    numbers = nodes[1].queue("numbers", int, max_waiting=1, expose=True)
    async with client_of(nodes[0]) as client:
        queue = client.queue("numbers", int)
        await queue.put(1)
        second = asyncio.create_task(queue.put(2))
        assert not (await asyncio.wait([second], timeout=0.2))[0]
        assert await taken(numbers) == 1
        await second
        assert await taken(numbers) == 2

"""More large replies than ``unsent_bytes`` reach a peer that reads them, and take a bounded amount of memory."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from ringcast import EXECUTED, Actor, CallError, Client, Labels, Node, NodeConfig, handler, submit
from ringcast.runtime.transport.connection import Connection
from ringcast.runtime.transport.large_sender import LargeSender
from ringcast.testing import Cluster, Quality, cluster, simulated

LIMIT = 256 << 10
REPLY = 100 << 10
CONFIG = NodeConfig(unsent_bytes=LIMIT, client_unsent_bytes=LIMIT, half_frame_timeout=1)


class Weights(Actor, expose=True):
    async def pull(self) -> bytes:
        return bytes(REPLY)

    @handler(read_only=True)
    async def pull_later(self) -> bytes:
        await asyncio.sleep(1)
        return bytes(REPLY)

    async def work(self) -> str:
        await asyncio.sleep(3)
        return "done"


class Left(Weights, name="replies.Left", placement=Labels(side="left")):
    async def pull_from_right(self) -> bytes:
        return await self.context.ref(Right, "leaf").pull()


class Right(Weights, name="replies.Right", placement=Labels(side="right")):
    async def pull_from_left(self) -> bytes:
        return await self.context.ref(Left, "leaf").pull()


@pytest.fixture
def waiting(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the bytes of replies that wait for a peer, whenever they grow."""
    sizes: list[int] = []
    add = LargeSender.add

    def add_and_record(sender: LargeSender, message: Any) -> None:
        add(sender, message)
        sizes.append(sender.reply_bytes)

    monkeypatch.setattr(LargeSender, "add", add_and_record)
    return sizes


async def two_sides(c: Cluster) -> None:
    for side in ("left", "right"):
        await c.add(labels={"side": side})
    await c.settled()
    await c.degrade(0, 1, Quality(delay=0.02))
    await c.degrade(1, 0, Quality(delay=0.02))


@pytest.mark.parametrize("actors", [1, 40])
@simulated()
async def test_a_member_gets_all_replies_however_long_it_takes_to_read_them(actors: int, waiting: list[int]) -> None:
    async def pull(node: Node) -> list[Any]:
        bystander = submit(node.ref(Left, "bystander").work)
        replies = await asyncio.gather(*(node.ref(Left, number % actors).pull() for number in range(40)))
        return [await bystander, *map(len, replies)]

    async with cluster(0, hosts=[__name__], config=CONFIG) as c:
        await two_sides(c)
        assert await c.node(1).run(pull) == ["done", *[REPLY] * 40]
        assert LIMIT < max(waiting) < LIMIT + 2 * REPLY


@simulated()
async def test_two_nodes_that_are_both_behind_do_not_deadlock() -> None:
    async def from_right(node: Node) -> list[bytes]:
        return await asyncio.gather(*(node.ref(Right, number % 3).pull_from_left() for number in range(24)))

    async def from_left(node: Node) -> list[bytes]:
        return await asyncio.gather(*(node.ref(Left, number % 3).pull_from_right() for number in range(24)))

    async with cluster(0, hosts=[__name__], config=NodeConfig(unsent_bytes=REPLY - 1)) as c:
        await two_sides(c)
        replies = await asyncio.gather(c.node(0).run(from_right), c.node(1).run(from_left))
        assert replies == [[bytes(REPLY)] * 24] * 2


@simulated()
async def test_replies_that_cannot_be_put_off_fail_one_by_one_far_above_the_limit(waiting: list[int]) -> None:
    async def pull(node: Node) -> list[Any]:
        bystander = node.ref(Left, "bystander").work()
        calls = [node.ref(Left, 0).pull_later() for _ in range(40)]
        return await asyncio.gather(bystander, *calls, return_exceptions=True)

    async with cluster(0, hosts=[__name__], config=CONFIG) as c:
        await two_sides(c)
        of_bystander, *outcomes = await c.node(1).run(pull)
        assert of_bystander == "done"
        assert max(waiting) < 4 * LIMIT + 2 * REPLY
        errors = [outcome for outcome in outcomes if outcome != bytes(REPLY)]
        assert 0 < len(errors) <= 40 - 4 * LIMIT // REPLY
        for error in errors:
            assert isinstance(error, CallError)
            assert error.certainty is EXECUTED
            assert "unsent_bytes" in str(error)


@simulated()
async def test_a_member_that_stops_reading_is_cut_off_and_frees_the_actor(monkeypatch: pytest.MonkeyPatch) -> None:
    async def pull(node: Node) -> list[Any]:
        return await asyncio.gather(*(node.ref(Left, 0).pull() for _ in range(40)), return_exceptions=True)

    reasons: list[str] = []
    abort = Connection.abort

    def record_and_abort(connection: Connection, why: str) -> None:
        reasons.append(why)
        abort(connection, why)

    async with cluster(0, hosts=[__name__], config=CONFIG) as c:
        await two_sides(c)
        monkeypatch.setattr(Connection, "abort", record_and_abort)
        monkeypatch.setattr(Connection, "acknowledged", lambda connection, count: None)
        began = c.now
        pulling = asyncio.ensure_future(c.node(1).run(pull))
        await asyncio.sleep(0.5)
        await c.node(0).ref(Left, 0).pull()
        assert 1 < c.now - began < 2
        assert "has read nothing for 1 s" in reasons[0]
        await pulling


@simulated(tls=True)
async def test_a_client_that_asks_for_too_much_at_once_keeps_its_connection(waiting: list[int]) -> None:
    async def pull(client: Client, count: int) -> list[Any]:
        bystander = client.ref(Left, "bystander").work()
        calls = [client.ref(Left, 0).pull() for _ in range(count)]
        return await asyncio.gather(bystander, *calls, return_exceptions=True)

    async with cluster(0, hosts=[__name__], config=CONFIG) as c:
        await two_sides(c)
        client = await c.client(0)
        await c.degrade(client, 0, Quality(delay=0.02))
        assert await client.run(partial(pull, count=3)) == ["done", *[bytes(REPLY)] * 3]
        of_bystander, *outcomes = await client.run(partial(pull, count=40))
        assert of_bystander == "done"
        assert max(waiting) < LIMIT + 2 * REPLY
        errors = [outcome for outcome in outcomes if outcome != bytes(REPLY)]
        assert errors
        assert all("client_unsent_bytes" in str(error) for error in errors)

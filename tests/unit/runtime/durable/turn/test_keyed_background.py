"""A durable actor stores the reply of a background call under its idempotency key."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import CodecError, DurableActor, NodeConfig, WrongArguments, handler, submit, using
from ringcast.testing import cluster, simulated

BEGUN: list[str] = []


@pytest.fixture(autouse=True)
def forget_calls() -> Iterator[None]:
    yield
    BEGUN.clear()


class Writer(DurableActor[list[str]], name="keyed_background.Writer", expose=True):
    @handler(background=True)
    async def write(self, text: str) -> list[str]:
        BEGUN.append(text)
        await asyncio.sleep(1)
        if text == "bad":
            raise ValueError(text)
        async with self.context.turn():
            self.state.append(text)
        return self.state

    @handler(background=True)
    async def unstorable(self, size: int) -> object:
        BEGUN.append("unstorable")
        return "x" * size if size else len

    @handler(background=True)
    async def count(self) -> int:
        BEGUN.append("count")
        await asyncio.sleep(1)
        return len(BEGUN)

    async def note(self) -> None:
        BEGUN.append("note")

    @handler(read_only=True)
    async def read(self) -> None:
        BEGUN.append("read")

    async def write_slowly(self) -> None:
        await asyncio.sleep(5)

    @handler(read_only=True)
    async def read_slowly(self) -> None:
        await asyncio.sleep(5)


def keyed(ref: Writer) -> Writer:
    return using(ref, idempotency_key="k")


@pytest.mark.parametrize("end", ["stop", "leave", "kill"])
@simulated
async def test_a_retry_gets_the_first_reply_in_a_later_activation(end: str) -> None:
    async with cluster(3 if end == "kill" else 2) as c:
        writer = c.ref(Writer, 1)
        assert await keyed(writer).write("a") == ["a"]
        assert await writer.write("b") == ["a", "b"]
        owner = c.owner(writer)
        await (owner.stop(writer) if end == "stop" else getattr(c, end)(owner))
        await c.settled()
        writer = c.ref(Writer, 1)
        assert await keyed(writer).write("a") == ["a"]
        assert BEGUN == ["a", "b"]


@simulated(tls=True)
async def test_so_does_a_client_whose_call_was_running_when_the_node_left() -> None:
    async with cluster(2) as c:
        owner = c.owner(c.ref(Writer, 1))
        client = await c.client(*(node for node in c.nodes if node is not owner))
        exposed = keyed(client.ref(Writer, 1))
        first = asyncio.ensure_future(exposed.write("a"))
        await asyncio.sleep(0.5)
        await c.leave(owner)
        assert await first == await exposed.write("a") == ["a"]
        assert BEGUN == ["a"]


@simulated
async def test_other_arguments_are_refused_and_an_error_is_not_stored() -> None:
    async with cluster(1) as c:
        writer = keyed(c.ref(Writer, 1))
        with pytest.raises(ValueError, match="bad"):
            await writer.write("bad")
        assert await writer.write("a") == ["a"]
        await c.node(0).stop(c.ref(Writer, 1))
        with pytest.raises(WrongArguments, match="with other arguments"):
            await writer.write("b")
        assert await writer.write("a") == ["a"]
        assert BEGUN == ["bad", "a"]


@pytest.mark.parametrize("size", [0, 5000])
@simulated
async def test_a_result_that_cannot_be_stored_reaches_its_caller_and_is_not_computed_again(size: int) -> None:
    async with cluster(1, config=NodeConfig(pickle=True, max_state_bytes=4096)) as c:
        writer = keyed(c.ref(Writer, 1))
        assert await writer.unstorable(size)
        await c.node(0).stop(c.ref(Writer, 1))
        with pytest.raises(CodecError, match="has already run for this idempotency key"):
            await writer.unstorable(size)
        assert BEGUN == ["unstorable"]


@simulated
async def test_no_message_overtakes_a_call_whose_reply_is_looked_up() -> None:
    async with cluster(1) as c:
        writer = c.ref(Writer, 1)
        await keyed(writer).write("a")
        await c.node(0).stop(writer)
        await c.degrade_store(delay=0.1)
        await writer.note()
        calls: list[Any] = [submit(keyed(writer).count), submit(writer.read), submit(writer.note)]
        await asyncio.gather(*calls)
        assert BEGUN[2:] == ["count", "read", "note"]


@simulated
async def test_the_caller_gets_its_reply_although_the_store_fails() -> None:
    async with cluster(1) as c:
        writer = keyed(c.ref(Writer, 1))
        counting = submit(writer.count)
        await asyncio.sleep(0.5)
        await c.degrade_store(refuses=1)
        assert await counting == 1
        assert any("reply was not stored" in entry.event for entry in c.sim.log)


@pytest.mark.parametrize("other", ["write_slowly", "read_slowly"])
@simulated
async def test_a_long_turn_does_not_hold_the_reply_back_and_it_is_still_stored(other: str) -> None:
    async with cluster(2) as c:
        writer = c.ref(Writer, 1)
        owner = c.owner(writer)
        counting = submit(using(writer, idempotency_key="k", timeout=3).count)
        await asyncio.sleep(0.5)
        long_call = submit(getattr(writer, other))
        assert await counting == 1
        await asyncio.gather(long_call, c.leave(owner))
        assert await keyed(c.ref(Writer, 1)).count() == 1

"""A reply larger than the caller's node accepts fails the call and keeps the connection open."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from ringcast import Actor, CallError, CodecError
from tests.unit.runtime.places import REMOTE, a_place


class Chatty(Actor):
    async def fail(self) -> None:
        raise LookupError("x" * 300_000)

    async def each(self) -> AsyncIterator[list[int]]:
        yield [1]
        yield list(range(100_000))


async def test_an_oversized_item_or_error_does_not_close_the_connection() -> None:
    async with a_place(REMOTE, max_message_bytes=100_000) as place:
        chatty, link = place.node.ref(Chatty, "c"), place.node._parts.peers.link(place.owner.id)
        with pytest.raises(CallError, match="cannot travel"):
            await chatty.fail()
        connection = link.connection
        items = aiter(chatty.each())
        assert await anext(items) == [1]
        with pytest.raises(CodecError, match="larger than"):
            await anext(items)
        assert link.connection is connection is not None

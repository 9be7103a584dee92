"""A busy actor knows a new idempotency key without asking the store, and still answers every retry from it."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, Node, handler, using
from ringcast.runtime.activation.messages import idempotency
from ringcast.runtime.durable.turn import recent_replies
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import simulated


class Till(DurableActor[int], name="recent.Till"):
    @handler(shares_commit=True)
    async def add(self) -> int:
        self.state += 1
        return self.state


class CountingStore(MemoryStore):
    lookups = 0

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        self.lookups += id.startswith('["recent.Till"')
        return await super().reply(id, key, now)


@pytest.mark.parametrize("at_once", [1, 5])
@simulated
async def test_only_retries_are_looked_up(at_once: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "REMEMBERED_MAX", 1)
    monkeypatch.setattr(recent_replies, "_STORED_MAX", 20)
    store = CountingStore()

    async def add(first: int, end: int) -> list[int]:
        calls = [using(node.ref(Till, 1), idempotency_key=str(number)).add for number in range(first, end)]
        bursts = (calls[start : start + at_once] for start in range(0, len(calls), at_once))
        return [total for burst in bursts for total in await asyncio.gather(*(call() for call in burst))]

    async with Node(discovery=[], store=store) as node:
        assert await add(0, 20) == list(range(1, 21))
        store.lookups = 0
        assert await add(20, 50) == list(range(21, 51))
        assert store.lookups == 0
        assert await add(30, 55) == list(range(31, 56))
        assert store.lookups == 20
        await node.stop(node.ref(Till, 1))
        assert await add(0, 5) == list(range(1, 6)), "the next activation knows nothing"

"""A busy actor knows a new idempotency key without asking the store, and still answers every retry from it."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, MailboxFull, Node, handler, using
from ringcast.runtime.activation.messages import idempotency
from ringcast.runtime.durable.turn import recent_replies
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import cluster, simulated


class Till(DurableActor[int], name="recent.Till", expose=True):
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
    monkeypatch.setattr(recent_replies, "BUSY_FROM", 10)
    store = CountingStore()

    async def add(first: int, end: int) -> list[int]:
        calls = [using(node.ref(Till, 1), idempotency_key=str(number)).add for number in range(first, end)]
        bursts = (calls[start : start + at_once] for start in range(0, len(calls), at_once))
        return [total for burst in bursts for total in await asyncio.gather(*(call() for call in burst))]

    async with Node(discovery=[], store=store) as node:
        assert await add(0, 20) == list(range(1, 21))
        await asyncio.sleep(1)
        store.lookups = 0
        assert await add(20, 50) == list(range(21, 51))
        assert store.lookups == 0
        assert await add(30, 55) == list(range(31, 56))
        assert store.lookups == 20
        await node.stop(node.ref(Till, 1))
        assert await add(0, 5) == list(range(1, 6)), "the next activation knows nothing"
        assert await add(55, 70) == list(range(56, 71))
        await asyncio.sleep(1)
        assert await add(0, 5) == list(range(1, 6)), "it has listed the keys of the activation before"


@simulated
async def test_a_reply_is_kept_however_many_follow() -> None:
    async with Node(discovery=[], store="memory:") as node:
        till = node.ref(Till, 1)
        for first in range(0, 5400, 200):
            await asyncio.gather(*(using(till, idempotency_key=str(n)).add() for n in range(first, first + 200)))
        assert await using(till, idempotency_key="0").add() == 1


@simulated(tls=True)
async def test_a_client_is_refused_beyond_its_share_until_its_keys_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "REMEMBERED_MAX", 1)
    monkeypatch.setattr(recent_replies, "BUSY_FROM", 2)
    monkeypatch.setattr(recent_replies, "CLIENT_KEYS_MAX", 4)
    async with cluster(1) as nodes:
        shop = (await nodes.client()).ref(Till, 1)
        for number in range(4):
            await using(shop, idempotency_key=str(number)).add()
            await asyncio.sleep(1)
        with pytest.raises(MailboxFull, match="4 replies"):
            await using(shop, idempotency_key="4").add()
        assert await using(shop, idempotency_key="0").add() == 1, "a retry is still answered"
        for number in range(7):  # The keys of members have no limit.
            await using(nodes.ref(Till, 1), idempotency_key=str(number)).add()
        await nodes.skip(idempotency.REPLY_TTL + 60)
        assert await using(shop, idempotency_key="4").add() == 12

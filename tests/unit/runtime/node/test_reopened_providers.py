"""`context.reopen` replaces a provider's value that has failed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from ringcast import Actor, ConfigError, provided
from ringcast.testing import cluster, simulated


class Link:
    def __init__(self, number: int) -> None:
        self.number = number


class Broker:
    def __init__(self) -> None:
        self.is_up, self.opened = True, 0
        self.open: set[int] = set()

    async def connect(self) -> AsyncIterator[Link]:
        await asyncio.sleep(0.1)
        if not self.is_up:
            raise ConnectionError("refused")
        self.opened = number = self.opened + 1
        self.open.add(number)
        yield Link(number)
        self.open.remove(number)


class User(Actor, name="reopen.User"):
    link = provided(Link)

    async def use(self) -> int:
        self.used = self.link
        return self.used.number

    async def mend(self) -> int:
        return (await self.context.reopen(Link, self.used)).number

    async def mend_another(self) -> None:
        await self.context.reopen(Broker)


@simulated
async def test_all_actors_share_one_new_value_and_an_attempt_that_fails_can_be_repeated() -> None:
    broker = Broker()
    async with cluster(1, hosts=[__name__], provide={Link: broker.connect}) as c:
        ann, bob, late = (c.ref(User, name) for name in ("ann", "bob", "late"))
        assert [await user.use() for user in (ann, bob, late)] == [1, 1, 1]
        assert list(await asyncio.gather(ann.mend(), bob.mend())) == [2, 2]
        assert (await late.mend(), await ann.use(), broker.open) == (2, 2, {2})
        broker.is_up = False
        with pytest.raises(ConnectionError):
            await ann.mend()
        assert (await bob.use(), broker.open) == (2, set())
        broker.is_up = True
        assert await late.mend() == 3
        with pytest.raises(ConfigError, match=r"does not provide .*Broker"):
            await ann.mend_another()
    assert not broker.open


@simulated
async def test_a_node_that_leaves_ends_an_attempt() -> None:
    broker = Broker()

    async def connect() -> AsyncIterator[Link]:
        await asyncio.sleep(1000 * broker.opened)
        async for link in broker.connect():
            yield link

    async with cluster(1, hosts=[__name__], provide={Link: connect}) as c:
        await c.ref(User, "ann").use()
        with pytest.raises(TimeoutError):
            await c.ref(User, "ann").mend()
    assert (broker.opened, broker.open) == (1, set())

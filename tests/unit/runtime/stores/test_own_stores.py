"""An application's store gets a later method or field only if the class that defines its `write` has the methods."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from ringcast import NOT_SENT, ConfigError, DurableActor, StoreError, index
from ringcast.stores import Claim, Claimed, MemoryStore, Told, Write, Written
from ringcast.testing import cluster, simulated

LATER = "read_rows", "heads", "entries", "count_entries", "remove_rows", "remove_items", "leftovers"


class Inner(MemoryStore):
    """Notes which of the later methods are called."""

    def __init__(self) -> None:
        super().__init__()
        self.used: set[str] = set()

    async def read_rows(self, ids: Sequence[str], item: str) -> Any:
        self.used.add("read_rows")
        return await super().read_rows(ids, item)

    async def leftovers(self, after: str | None) -> Any:
        self.used.add("leftovers")
        return await super().leftovers(after)


class Compressing:
    """Changes payloads, and can lose the writes of one row as if its node had ended."""

    inner: Any
    loses = "no row"
    lengths: frozenset[int] = frozenset()

    async def claim(self, claim: Claim) -> Claimed | None:
        found: Claimed | None = await MemoryStore.claim(self.inner, claim)
        return found and replace(found, payload=found.payload and zlib.decompress(found.payload))

    async def write(self, write: Write) -> Written:
        assert isinstance(write, Write)
        self.lengths |= {len(write), len(write._asdict()), len(write._replace(due=None))}
        if self.loses in write.id:
            raise StoreError("it is away", certainty=NOT_SENT)
        return await MemoryStore.write(
            self.inner, write._replace(payload=write.payload and zlib.compress(write.payload))
        )


class Wrapper(Compressing):
    def __init__(self) -> None:
        self.inner = Inner()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)


class PromptWrapper(Wrapper):
    def begin(self, write: Write, told: Told[Written], /) -> None:
        def tell(done: asyncio.Future[Written]) -> None:
            error: Any = done.exception()
            told(None if error else done.result(), error)

        asyncio.ensure_future(self.write(write)).add_done_callback(tell)


class Subclass(Compressing, Inner):
    def __init__(self) -> None:
        super().__init__()
        self.inner = self


class OptedIn(Wrapper):
    """Has the later methods, but leaves the payloads that they read compressed."""

    def __init__(self) -> None:
        super().__init__()
        vars(self).update({name: getattr(self.inner, name) for name in LATER})


class Account(DurableActor[int], name="own.Account"):
    by_balance = index(int)

    async def pay(self, to: str) -> None:
        self.state -= 1
        await self.context.send(self.context.ref(Account, to).credit)

    async def credit(self) -> None:
        self.state += 1

    async def balance(self) -> int:
        return self.state


@pytest.mark.parametrize("kind", [Wrapper, PromptWrapper, Subclass, OptedIn])
@simulated
async def test_a_sent_message_takes_effect_once_whatever_a_store_does_to_payloads(kind: type[Any]) -> None:
    store = kind()
    async with cluster(1, store=store) as c:
        await c.ref(Account, "ann").pay("bob")
        store.loses = '"ann"'
        await asyncio.sleep(90)
        await c.kill(0)
        store.loses = "no row"
        await c.start(0)
        await c.ref(Account, "ann").balance()
        await asyncio.sleep(10)
        assert [await c.ref(Account, name).balance() for name in ("ann", "bob")] == [-1, 1]
    assert (store.lengths, bool(store.inner.used)) == (({11}, True) if kind is OptedIn else ({9}, False))


@pytest.mark.parametrize("kind", [Wrapper, Subclass])
@simulated
async def test_a_feature_that_needs_the_later_methods_says_where_they_belong(kind: type[Any]) -> None:
    async with cluster(1, store=kind()) as c:
        await c.ref(Account, "ann").credit()
        remedy = rf"{kind.__name__} must .*read_rows.* in the class that defines write"
        with pytest.raises(ConfigError, match=remedy):
            await c.count(Account.by_balance)
        with pytest.raises(ConfigError, match=remedy):
            await c.node(0).erase(c.ref(Account, "ann"))
        assert sum("indexes of a class are not kept" in str(line) for line in c.sim.log) == 1
        assert [line.level for line in c.sim.log if "receipts are kept" in str(line)] == ["warning"]


@simulated
async def test_a_wrapper_that_leaves_write_alone_has_all_that_its_store_has() -> None:
    class Passing:
        def __init__(self) -> None:
            self.inner = Inner()

        def __getattr__(self, name: str) -> Any:
            return getattr(self.inner, name)

    store: Any = Passing()
    async with cluster(1, store=store) as c:
        await c.ref(Account, "ann").credit()
        assert await c.count(Account.by_balance) == 1

"""Dicts and caches as an application uses them."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

import pytest

from ringcast import Node, NodeConfig, NotAllowed, StoreError, task
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node


@dataclass
class Cart:
    items: list[str] = field(default_factory=list[str])


@dataclass
class Basket:
    goods: list[str]


@task
def add(cart: Cart, item: str) -> int:
    cart.items.append(item)
    return len(cart.items) // len(item)


@task
def size(cart: Cart) -> int:
    return len(cart.items)


@on_one_node
async def test_dicts_and_caches_have_the_same_methods(node: Node) -> None:
    keys: list[Any] = ["1", 1, b"1", ("1", 1), UUID(int=1), "", "\0é'; --", "k" * 900]
    values = {key: Cart(["x"] * number) for number, key in enumerate(keys)}
    for carts in (node.dict("carts", Cart), node.cache("carts", Cart)):
        assert (await carts.get("1"), await carts.pop("1", 0), await carts.contains("1")) == (None, 0, False)
        await carts.set_many(values)
        assert await carts.get_many([*keys, "missing"]) == {key: cart async for key, cart in carts.items()} == values
        assert {key async for key, _ in carts.filter(lambda cart: size(cart) < 2)} == {"1", 1}
        assert await carts.reduce(size, max) == 7
        await carts.set(1, Cart(["y"]))
        assert await carts.setdefault(1, Cart()) == await carts.pop(1) == Cart(["y"])
        assert await carts.setdefault(1, Cart()) == await carts.get(1) == Cart()


@on_one_node
async def test_an_update_is_a_transaction(node: Node) -> None:
    carts, counts = node.dict("carts", Cart), node.dict("counts", int)
    assert sorted(await asyncio.gather(*(carts.update("ann", add, item="t") for _ in range(3)))) == [1, 2, 3]
    with pytest.raises(ZeroDivisionError):
        await carts.update("ann", add, "")
    with pytest.raises(TypeError, match="in place, and also returned"):
        await carts.update("ann", lambda cart: add(cart, "t") and Cart())
    with pytest.raises(TypeError, match="plain functions"):
        _ = await counts.update("ann", asyncio.sleep)
    assert await carts.reduce(size, sum, workers=True) == 3
    assert await counts.update("ann", lambda count: count + 2) == 2
    assert await counts.update("ann", lambda count: count > 1) is True
    assert await counts.get("ann") == 2
    with pytest.raises(KeyError, match="bob"):
        await node.dict("baskets", Basket).update("bob", repr)


@on_one_node
async def test_values_are_stored_by_fields_and_migrated(node: Node) -> None:
    await node.dict("carts", Cart).set("ann", Cart(["tea"]))
    for wrong, why in ((Basket, "a field 'items'"), (int, "of the type dict, not of")):
        with pytest.raises(StoreError, match=f"dict 'carts'.*{why}"):
            await node.dict("carts", wrong).get("ann")
    baskets = node.dict("carts", Basket, schema=2, migrate=lambda old, _: {"goods": old["items"]})
    await baskets.update("ann", lambda basket: basket.goods.append("jam"))
    assert await baskets.get("ann") == Basket(["tea", "jam"])
    with pytest.raises(StoreError, match="newer code"):
        await node.dict("carts", Cart).get("ann")


async def test_without_pickle_only_declared_functions_run() -> None:
    async with Node(discovery=[], hosts=[], store="memory:", config=NodeConfig(pickle=False)) as node:
        carts = node.dict("carts", Cart)
        assert await carts.update("ann", add, "t") == await carts.reduce(size, sum) == 1
        assert await node.dict("counts", int).update("n", bool) is False
        with pytest.raises(NotAllowed, match="@task"):
            await carts.update("ann", print)


@on_one_node
async def test_a_cache_evicts_the_least_recently_used_and_frees_what_has_expired(node: Node) -> None:
    cache = node.cache("thumbs", bytes, ttl=5, max_bytes=3100)
    for key in "abcd":
        await cache.set(key, bytes(1000))
        await cache.get("a")
    await cache.set("d", bytes(4000))
    assert list(await cache.get_many(list("abcd"))) == ["a", "c"]
    await asyncio.sleep(5)
    assert await cache.get("a") is None
    await asyncio.sleep(60)
    assert node._shared.snapshot()["caches"] == [{"name": "thumbs", "values": 0, "bytes": 0}]
    assert node.stats()["state_claims"] == 0


@simulated
async def test_get_or_makes_a_value_once_in_the_cluster() -> None:
    made: list[str] = []

    async def make(text: str) -> int:
        made.append(text)
        await asyncio.sleep(1)
        return int(text)

    async def ask(node: Node, text: str = "7") -> list[Any]:
        calls = [node.cache("numbers", int).get_or(text, make, text) for _ in range(3)]
        return await asyncio.gather(*calls, return_exceptions=True)

    async def give_up(node: Node) -> int:
        first = asyncio.create_task(node.cache("numbers", int).get_or("8", make, "8"))
        await asyncio.sleep(0.3)
        asyncio.get_running_loop().call_later(0.3, first.cancel)
        return await node.cache("numbers", int).get_or("8", make, "8")

    async with cluster(2, hosts=[]) as c:
        assert await asyncio.gather(*(one.run(ask) for one in c.running)) == [[7] * 3] * 2
        assert all(isinstance(error, ValueError) for error in await c.node(0).run(lambda node: ask(node, "x")))
        assert await c.node(0).run(give_up) == 8
    assert made == ["7", "x", "8", "8"]


@on_one_node
async def test_concurrent_sets_share_writes_and_are_not_overtaken(node: Node) -> None:
    counts = node.dict("counts", int)
    await asyncio.gather(*(counts.set(number % 2, number) for number in range(100)))
    assert node.stats()["state_saves"] <= 2
    assert list(await asyncio.gather(counts.set(0, 7), counts.get(0), counts.get(1))) == [None, 7, 99]


@simulated
async def test_a_read_is_repeated_when_its_node_is_lost() -> None:
    async def read(node: Node) -> list[int | None]:
        return await asyncio.gather(*map(node.dict("counts", int).get, range(20)))

    async with cluster(3, hosts=[]) as c:
        await c.node(0).run(lambda node: node.dict("counts", int).set_many({n: n for n in range(20)}))
        await c.power_off(1)
        assert await c.node(0).run(read) == list(range(20))


@on_one_node
async def test_buffered_and_stored_values_agree_with_a_plain_dict(node: Node) -> None:
    values: Any = node.dict("values", bytes)
    chance, model = random.Random(1), dict[int, bytes]()
    part = values._locate(0)[0]
    keys = [key for key in range(1000) if values._locate(key)[0] == part][:6]
    for step in range(200):
        key, action = chance.choice(keys), chance.random()
        if action < 0.1:
            assert await values.pop(key) == model.pop(key, None)
        elif action < 0.2:
            await node.stop(part)
        else:
            model[key] = chance.randbytes(chance.choice([0, 10, 10, 300, 300, 9000]))
            await values.set(key, model[key])
        assert await values.get_many(keys) == model
        if step % 40 == 0:
            assert sorted([item async for item in values.items()]) == sorted(model.items())


@on_one_node
async def test_concurrent_sets_after_a_single_one_share_one_write(node: Node) -> None:
    counts = node.dict("counts", int)
    await counts.set(0, -1)
    before = node.stats()["state_saves"]
    await asyncio.gather(*(counts.set(0, number) for number in range(10)))
    assert node.stats()["state_saves"] == before + 1
    assert await counts.get(0) == 9

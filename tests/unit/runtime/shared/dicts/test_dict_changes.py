"""Changes of dicts and caches that must neither lose a value nor keep an outdated one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Dict, Node, StoreError
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import on_one_node
from tests.unit.runtime.shared.queues.test_queue_failures import Letter, Sms
from tests.unit.runtime.shared.queues.test_queues import Mail
from tests.unit.runtime.troubles import Trouble, TroubledStore


@dataclass
class Report:
    before: dict[str, Any]


@on_one_node
async def test_update_stores_a_new_value_but_not_an_item_that_was_added_or_removed(node: Node) -> None:
    start = {"a": {"b": 1}}
    cases: list[tuple[Callable[[Any], Any], Any, Any]] = [
        (lambda d: d.pop("a"), {"b": 1}, {}),
        (lambda d: d.setdefault("c", {}), {}, start | {"c": {}}),
        (lambda d: d.update(c=2) or d, start | {"c": 2}, start | {"c": 2}),
        (lambda d: (Report(d), d.copy()), (Report(start), start), start),
        (lambda d: {**d, "old": d}, start | {"old": start}, start | {"old": start}),
        (lambda d: d | {"c": d.get("c", 0) + 1}, start | {"c": 1}, start | {"c": 1}),
    ]
    for dicts in (node.dict("typed", dict[str, Any]), node.dict("untyped")):
        for fn, result, stored in cases:
            await dicts.set("k", start)
            assert (await dicts.update("k", fn), await dicts.get("k")) == (result, stored)
    lists = node.dict("lists", list[list[int]])
    await lists.set("k", [[1], [2], [3]])
    assert await lists.update("k", list[list[int]].pop) == [3]
    assert await lists.update("k", lambda rows: rows[::-1]) == await lists.get("k") == [[2], [1]]


@on_one_node
async def test_a_result_is_never_dropped_in_silence(node: Node) -> None:
    counts: Dict[str, Any] = node.dict("counts", int)
    await counts.set("k", 10)
    with pytest.raises(TypeError, match=r"dict 'counts' holds int, not float"):
        await counts.transform("k", lambda n: n * 1.1)
    assert [await counts.mutate("k", lambda n: n * 2), await counts.transform("k", lambda n: n + 1)] == [20, 11]
    dicts: Dict[str, Any] = node.dict("dicts", dict[str, Any])
    assert await dicts.mutate("k", lambda d: d.update(a={"b": 1}) or dict[str, Any]()) == {}
    assert await dicts.transform("k", lambda d: d["a"]) == await dicts.get("k") == {"b": 1}


@on_one_node
async def test_pop_leaves_a_value_that_does_not_load(node: Node) -> None:
    mails, letters = node.dict("notes", Mail), node.dict("notes", Letter)
    await letters.set("k", Letter("high street"))
    with pytest.raises(StoreError, match="street"):
        await mails.pop("k")
    assert await letters.get("k") == Letter("high street")
    await mails.set("k", Mail("ann"))
    popped, _ = await asyncio.gather(mails.pop("k"), letters.set("k", Letter("low street")), return_exceptions=True)
    assert (type(popped), await letters.get("k")) in ((StoreError, Letter("low street")), (Mail, Letter("low street")))
    assert [await mails.discard("k"), await mails.discard("k")] == [True, False]


@on_one_node
async def test_a_record_loads_under_a_union_as_its_own_class(node: Node) -> None:
    await node.dict("notes", Mail).set("k", Mail("ann"))
    assert (
        await node.dict("notes", Mail | None).get("k")
        == await node.dict("notes", Letter | Mail).get("k")
        == Mail("ann")
    )
    assert await node.dict("notes", Sms | Mail).get("k") == Mail("ann")
    assert await node.dict("notes", Mail | Sms, schema=2, migrate=lambda old, _: Mail(**old)).get("k") == Mail("ann")


@on_one_node
async def test_clear_removes_stored_and_buffered_values(node: Node) -> None:
    for values in (node.dict("values", int), node.cache("values", int)):
        part: Any = values._locate(0)[0]  # type: ignore[attr-defined]
        crowded = [key for key in range(20_000) if values._locate(key)[0] == part]  # type: ignore[attr-defined]
        await values.set_many({key: key for key in [*crowded, *range(100)]})
        await values.set("buffered", 1)
        await values.clear()
        assert [item async for item in values.items()] == []


@on_one_node
async def test_a_cached_value_that_does_not_load_is_a_miss(node: Node) -> None:
    mails, letters = node.cache("notes", Mail), node.cache("notes", Letter)
    await letters.set_many({"a": Letter("high street"), "b": Letter("low street")})
    assert (await mails.get("a"), await mails.get_many(["a"]), await mails.pop("b")) == (None, {}, None)
    assert await mails.get_or("a", Mail, "ann") == await mails.get("a") == Mail("ann")
    assert not await letters.contains("b")


@simulated
async def test_an_invalidation_voids_the_loads_that_began_before_it() -> None:
    database = {"tea": 0}

    async def load() -> int:
        price = database["tea"]
        await asyncio.sleep(1)
        return price

    async def ask(node: Node) -> int:
        return await node.cache("prices", int).get_or("tea", load)

    ways: list[Callable[[Any], Any]] = [
        lambda cache: cache.pop("tea"),
        lambda cache: cache.discard("tea"),
        lambda cache: cache.clear(),
    ]
    async with cluster(2, hosts=[]) as c:
        for price, invalidate in enumerate(ways):
            await c.node(0).run(lambda node: node.cache("prices").clear())
            early = asyncio.create_task(c.node(0).run(ask))
            await asyncio.sleep(0.5)
            database["tea"] += 1
            await c.node(1).run(lambda node: invalidate(node.cache("prices", int)))  # noqa: B023
            assert await asyncio.gather(early, *(one.run(ask) for one in c.running)) == [price, price + 1, price + 1]


@simulated
async def test_a_cache_works_while_the_store_refuses_everything() -> None:
    store = TroubledStore()
    store.troubles = [Trouble.REFUSED] * 10_000
    async with cluster(1, hosts=[], store=store) as c:
        assert await c.node(0).run(lambda node: node.cache("titles", str).get_or("ann", str.title, "ann")) == "Ann"

"""A stored result of a changed type is converted, or raises for its reader. Nothing runs again."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from typing import Any

import pytest

from ringcast import CodecError, Node, start, using
from ringcast.actors.patience import AUTOMATIC_KEY
from ringcast.runtime.codec.field_history import FieldHistory
from ringcast.runtime.codec.result_stamp import ResultStamp
from ringcast.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.codec.test_field_history import as_0_12, lasting_store
from tests.unit.runtime.durable.deployments import deployed, undeploy

__all__ = ["undeploy"]

SHOP = """
from ringcast import handler
RUNS = []
def charged():
    RUNS.append(1)
    return [1999]

class Till(DurableActor[int], name="results.Till"):
    async def total(self) -> {0}: return charged()
    @handler(resumable=True)
    async def flow(self) -> {0}: return charged()

@job(name="results.pay", keep=1000)
async def pay() -> {0}: return charged()
"""


async def readers(node: Node, shop: Any, ids: dict[str, str]) -> list[Callable[[], Awaitable[Any]]]:
    """Return a reader of each kind of stored result. A job and a run are started unless `ids` has them."""
    till = node.ref(shop.Till, 1)
    keyed = using(till, idempotency_key="k")
    if not ids:
        ids["job"] = (await node.enqueue(shop.pay)).id
        ids["delayed job"] = (await node.enqueue(shop.pay.using(delay=1))).id
    jobs = [node.job_handle(shop.pay, id).result for id in ids.values()]
    run = await start(using(till, idempotency_key="started").flow)
    return [keyed.total, keyed.flow, run.result, *jobs]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("list[int]", "str", None),
        ("list[int]", "list[str]", None),
        ("list[int]", "tuple[int, ...]", (1999,)),
        ("list[int]", "list[int] | str", [1999]),
        ("str", "str", [1999]),
    ],
    ids=["changed", "changed items", "converted", "widened", "never exact"],
)
@simulated
async def test_a_stored_result_is_read_by_its_present_type(old: str, new: str, expected: object) -> None:
    store = MemoryStore("shop")
    ids: dict[str, str] = {}
    async with deployed(store, shop=SHOP.format(old)) as (node, shop):
        for read in await readers(node, shop, ids):
            assert await read() == [1999]
    async with deployed(store, shop=SHOP.format(new)) as (node, shop):
        for read in await readers(node, shop, ids):
            if expected is None:
                with pytest.raises(CodecError, match=r"has already run.*its result.* is stored as"):
                    await read()
            else:
                assert await read() == expected
        assert shop.RUNS == []


@simulated
async def test_a_result_of_0_12_has_the_first_type_of_the_history() -> None:
    store = lasting_store()
    ids: dict[str, str] = {}
    for number, annotation in enumerate(["list[int]", "list[int]", "str"]):
        with as_0_12(store) if number == 0 else contextlib.nullcontext():
            async with deployed(store, shop=SHOP.format(annotation)) as (node, shop):
                for read in await readers(node, shop, ids):
                    with pytest.raises(CodecError, match="already run") if number == 2 else contextlib.nullcontext():
                        assert await read() == [1999]
                await asyncio.sleep(1)


@simulated
async def test_a_reply_under_an_automatic_key_is_compared_too() -> None:
    store = MemoryStore("shop")
    source = SHOP.replace("total(self) -> {0}: return", "total(self) -> {0}: self.state += 1; return")
    for annotation, expected in [("list[int]", [1999]), ("tuple[int, ...]", (1999,))]:
        async with deployed(store, shop=source.format(annotation)) as (node, shop):
            till = node.ref(shop.Till, 1)
            assert await using(till, idempotency_key=f"{AUTOMATIC_KEY}k").total() == expected
            assert await node.read(till) == 1


FLOW = """
from ringcast import handler
RUNS, SEEN = [], {{}}
async def charge() -> {0}:
    RUNS.append(1)
    return [1999]

class Till(DurableActor[int], name="results.Till"):
    async def own(self) -> {0}: return await charge()
    @handler(resumable=True)
    async def flow(self):
        calls = dict(function=charge, method=self.own, other=self.context.ref(Till, "other").own)
        result = await self.context.step("charge", calls[self.context.key.rstrip("01")])
        await self.context.sleep(7, name="rest")
        SEEN[self.context.key] = result
"""


@pytest.mark.parametrize("callee", ["function", "method", "other"])
@pytest.mark.parametrize(
    ("annotations", "expected"),
    [
        (["list[int]", "str"], None),
        (["list[int]", "tuple[int, ...]"], (1999,)),
        (["list[int]", "list[int] | str"], [1999]),
        (["str", "str"], [1999]),
        (["int", "str", "str"], [1999]),
        (["tuple[int, ...]", "list[int]", "tuple[int, ...]"], (1999,)),
    ],
    ids=["changed", "converted", "widened", "never exact", "inexact since a change", "changed back"],
)
@simulated
async def test_a_replay_reads_a_step_by_its_present_type(callee: str, annotations: list[str], expected: object) -> None:
    store = lasting_store()
    for number, annotation in enumerate(annotations[:-1]):
        async with deployed(store, shop=FLOW.format(annotation)) as (node, shop):
            key = f"{callee}{number}"
            await start(using(node.ref(shop.Till, key), idempotency_key="k").flow)
            await asyncio.sleep(5)
    async with deployed(store, shop=FLOW.format(annotations[-1])) as (node, shop):
        await asyncio.sleep(60)
        assert shop.SEEN.get(key) == expected
        assert shop.RUNS == []


LIST_OF_3 = b"\x91\x03"


def test_a_step_of_a_script_has_the_same_history_when_that_is_imported(monkeypatch: pytest.MonkeyPatch) -> None:
    def stamp_of(module: str, annotation: str) -> ResultStamp:
        names: dict[str, Any] = {"__name__": module}
        exec(f"def quote() -> {annotation}: ...", names)
        return ResultStamp.of_step(names["quote"])

    history = FieldHistory()
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "__main__", module_from_spec(ModuleSpec("shop", None)))
        recorded = stamp_of("__main__", "int").stamped_step(LIST_OF_3, history)
    [stamp] = history.unrecorded_stamps
    for name, version in stamp.versions.items():
        history.add_start(name, version)

    with pytest.raises(CodecError, match="stored as int, but declared as str"):
        stamp_of("shop", "str").fitted_step(3, recorded, history)

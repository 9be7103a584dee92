"""A stored result of a changed type is converted, or raises for its reader. Nothing runs again."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ringcast import CodecError, Node, start, using
from ringcast.stores import MemoryStore
from ringcast.testing import simulated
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

"""The error about stored data that no longer fits says how to discard it."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest

from ringcast import StoreError
from ringcast.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.durable.deployments import deployed, undeploy
from tests.unit.runtime.durable.rows.test_changed_types import KEEPER, PLACES, REFUSED, stored_by

__all__ = ["undeploy"]

OLD, NEW, _ = REFUSED["enum"]


async def test_it_names_the_file_of_a_sqlite_store(tmp_path: Path) -> None:
    store: Any = f"sqlite:///{tmp_path}/shop.db"
    async with deployed(store, shop=OLD + KEEPER) as (node, shop):
        await node.ref(shop.Keeper, "state").put()
    async with deployed(store, shop=NEW + KEEPER) as (node, shop):
        with pytest.raises(StoreError) as raised:
            await node.ref(shop.Keeper, "state").get()
    [file] = re.findall(r"stop the program and delete (\S+)", str(raised.value))
    Path(file).unlink()  # noqa: ASYNC240
    async with deployed(store, shop=NEW + KEEPER) as (node, shop):
        assert await node.ref(shop.Keeper, "state").get() == "Kept(status=None)"


@simulated
async def test_it_names_the_command_for_another_store() -> None:
    async with deployed(await stored_by(OLD), shop=NEW + KEEPER) as (node, shop):
        for place in PLACES:
            with pytest.raises(StoreError, match=r"To start anew .* `ringcast state delete`"):
                await node.ref(shop.Keeper, place).get()


@simulated
async def test_it_does_not_suggest_discarding_what_newer_code_uses() -> None:
    store = MemoryStore("shop")
    async with deployed(store, shop=OLD + KEEPER + "    schema = 2\n") as (node, shop):
        await node.ref(shop.Keeper, "state").put()
    async with deployed(store, shop=OLD + KEEPER) as (node, shop):
        with pytest.raises(StoreError, match="deploy that code") as raised:
            await node.ref(shop.Keeper, "state").get()
    assert "anew" not in str(raised.value)


@simulated
async def test_a_shared_dict_and_a_queue_name_what_clears_them() -> None:
    store = MemoryStore("shop")
    async with deployed(store, shop=OLD) as (node, shop):
        await node.dict("kept", shop.Kept).set("k", shop.VALUE)
        await node.queue("to do", shop.Kept).put(shop.VALUE)
    async with deployed(store, shop=NEW) as (node, shop):
        values, queue = node.dict("kept", shop.Kept), node.queue("to do", shop.Kept, tries=1)
        with pytest.raises(StoreError, match=re.escape("`await node.dict('kept').clear()`")) as raised:
            await values.get("k")
        await node.dict("kept").clear()
        assert await values.get("k") is None
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5), queue.take():
                pass
        [failed] = [one async for one in queue.failed()]
    assert "`ringcast queue clear 'to do'` and `ringcast queue drop 'to do' --all`" in failed.error
    assert "paid" not in f"{raised.value} {failed.error}"

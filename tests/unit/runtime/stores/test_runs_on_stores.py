"""Handles, listings, kept runs and `ringcast runs` work on every store."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ringcast import DurableActor, Node, NodeConfig, RunCancelled, RunHandle, current_job, handler, job, start, using
from ringcast.runtime.durable.workflows.handles import expiry, listing
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster
from tests.unit.runtime.stores.conftest import KINDS, address, empty

calls: Counter[str] = Counter()


class Account(DurableActor[int], name="stored.Account"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Order(DurableActor[int], name="stored.Order"):
    @handler(resumable=True, keep=3600)
    async def place(self, failures: int) -> int:
        def act(name: str, failures: int) -> None:
            calls[name] += 1
            self.context.emit(f"{name} {calls[name]}")
            if calls[name] <= failures:
                raise OSError("\x1b[2J down")

        await self.context.step("reserve", act, "reserve", 0)
        charged = await self.context.step("charge", self.context.ref(Account, 1).add)
        await self.context.step("ship", act, "ship", failures)
        return charged

    @handler(resumable=True, keep=0.001)
    async def brief(self) -> None:
        await self.context.step("say", self.context.emit, "hello")

    @handler(resumable=True)
    async def wait(self) -> None:
        await self.context.sleep(3600, name="nap")


@pytest_asyncio.fixture(params=KINDS)
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    calls.clear()
    await empty(where := address(request.param, request, tmp_path))
    config = NodeConfig(task_slots=0, drain_timeout=0.5)
    async with Node(cluster=new_cluster(), discovery=[], store=where, hosts=[__name__], config=config) as node:
        yield node


async def runs(node: Node, *words: object) -> Result:
    return await invoke("runs", *words, "--node", node.address, "--cluster", node.cluster, "--timeout", WAIT_LIMIT)


async def stored_items(node: Node) -> list[str]:
    ids = '["ringcast:Index","stored.Order"]', '["stored.Order",1]'
    return [key for id in ids for key, _ in await node._parts.store.items(id, "", 1000)]


async def test_an_operator_lists_shows_cancels_and_retries_runs(node: Node) -> None:
    async def document(*words: object) -> Any:
        return json.loads((await runs(node, *words, "--json")).stdout)

    order = node.ref(Order, 1)
    failed = await start(using(order, idempotency_key="o-1").place, 2)
    assert [event.item async for event in failed.follow()] == ["reserve 1", "ship 1"]
    waiting = await start(node.ref(Order, "two").wait)
    first = await document("list", "--limit", 1)
    rest = await document("list", "Order", "--after", first["after"])
    assert ([one["id"] for one in first["runs"] + rest["runs"]], rest["after"]) == ([waiting.id, "o-1"], None)
    for words in (("list", "--status", "failed"), ("show", "o-1")):
        text = (await runs(node, *words)).stdout
        assert ("o-1" in text, "down" in text, waiting.id in text, "\x1b" in text) == (True, True, False, False)
    assert [step["status"] for step in (await document("show", "o-1"))["steps"]] == ["done", "done", "failed"]

    for wrong, why in [
        (("retry", waiting.id), "only one that has failed"),
        (("retry", "o-1", "--from", "pack"), "no step 'pack'"),
        (("cancel", "o-1"), "has ended"),
        (("show", "o-2"), "no run 'o-2'"),
        (("list", "--after", "made-up"), "cursor"),
        (("list", "Account"), "resumable"),
    ]:
        refused = await runs(node, *wrong)
        assert (refused.exit_code, why in refused.error) == (1, True), refused

    assert (await runs(node, "retry", "o-1", "--from", "charge")).exit_code == 0  # while it is put aside
    with pytest.raises(OSError, match="down"):
        await failed.result()
    assert (await runs(node, "retry", "o-1")).exit_code == 0  # and when a caller has seen its failure
    assert (await failed.result(), "--from" in (await runs(node, "retry", "o-1")).error) == (2, True)
    assert (await runs(node, "retry", "o-1", "--from", "charge")).exit_code == 0
    assert (await failed.result(), calls) == (3, {"reserve": 1, "ship": 4})
    assert [event.item async for event in failed.follow()][-2:] == [None, "ship 4"]
    assert [one["status"] for one in (await document("list"))["runs"]][1:] == ["done"]

    assert (await runs(node, "cancel", waiting.id)).exit_code == 0
    with pytest.raises(RunCancelled):
        await waiting.result()
    forced = await start(node.ref(Order, "two").wait)
    assert "is ended by force" in (await runs(node, "cancel", forced.id, "--force")).stdout
    with pytest.raises(RunCancelled, match="by force"):
        await forced.result()
    await start(using(node.ref(Order, 3), idempotency_key="o-1").wait)
    assert "2 runs have the id" in (await runs(node, "cancel", "o-1")).error


async def test_the_entries_of_a_run_expire_although_they_were_left_by_an_erasure(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def forget(*_: object) -> bool:  # as in release 0.3
        return False

    order, durable = node.ref(Order, 1), node._parts.durable
    await order.brief()
    monkeypatch.setattr(listing.RunIndex, "forget", forget)
    await node.erase(order)
    assert len(await stored_items(node)) == 2
    monkeypatch.setattr(expiry, "GRACE", -10.0)
    assert durable.retention.collector is not None
    await durable.runs.index.sweep(durable.retention.collector.store)
    assert await stored_items(node) == []


async def test_an_expiry_and_an_erasure_leave_nothing(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    order, durable = node.ref(Order, 1), node._parts.durable
    await using(order, idempotency_key="k").brief()
    assert len(await stored_items(node)) > 5
    async with asyncio.timeout(WAIT_LIMIT):
        while await RunHandle(order.brief, "k").status():  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    monkeypatch.setattr(expiry, "GRACE", -1.0)
    assert durable.retention.collector is not None
    await durable.runs.index.sweep(durable.retention.collector.store)
    assert await stored_items(node) == []
    await start(order.wait)
    await order.place(0)
    assert (await node.erase(order), await stored_items(node), [one async for one in node.runs(Order)]) == (
        True,
        [],
        [],
    )


@job(name="stored.export", keep=3600)
async def export() -> None:
    this = current_job()
    assert this is not None
    this.emit("begun")
    await asyncio.Event().wait()


@pytest.mark.parametrize("is_running", [False, True])
async def test_the_retry_of_a_cancelled_job_says_to_enqueue_it_again(node: Node, is_running: bool) -> None:
    handle = await node.enqueue(export if is_running else export.using(delay=3600))
    if is_running:
        async for _ in handle.follow():
            break
    await handle.cancel()
    with pytest.raises(RunCancelled):
        await handle.result()

    for options in ([], ["--from", "run"]):
        refused = await runs(node, "retry", handle.id, *options)
        assert refused.exit_code != 0
        assert "enqueue it again" in refused.error

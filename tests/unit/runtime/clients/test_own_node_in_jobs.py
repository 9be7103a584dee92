"""Through `own_node`, a plain job cannot wait for another, and sends the carried variables that it has set."""

from __future__ import annotations

import decimal
import os
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

import pytest

from ringcast import Actor, CallTimeout, DurableActor, Node, NodeConfig, handler, job, own_node, task
from ringcast.testing import cluster, simulated

me = own_node()
tenant: ContextVar[str] = ContextVar("tenant", default="-")


class Ledger(Actor, name="in_jobs.Ledger"):
    async def book(self) -> str:
        return tenant.get()

    async def entries(self) -> AsyncIterator[str]:
        yield tenant.get()


class Report(DurableActor[None], name="in_jobs.Report"):
    def initial_state(self) -> None: ...

    @handler(resumable=True)
    async def build(self) -> str:
        await self.context.sleep(1, name="pause")
        return "built"


def book_for(name: str | None) -> str:
    if name is not None:
        tenant.set(name)
    booked = me.call(me.ref(Ledger, 1).book)
    assert list(me.stream(me.ref(Ledger, 1).entries)) == [booked]
    return booked


@job(name="in_jobs.bill")
def bill(names: list[str | None]) -> list[str]:
    return list(map(book_for, names))


@task
def bill_in_task(name: str | None) -> str:
    return book_for(name)


@job(name="in_jobs.precision")
def precision(digits: int | None) -> int:
    if digits is not None:
        decimal.setcontext(decimal.Context(digits))
    return decimal.getcontext().prec


@job(name="in_jobs.render")
def render() -> str:
    return "rendered"


@job(name="in_jobs.fetch")
async def fetch() -> str:
    return "fetched"


def wait(how: str, id: str = "") -> Any:
    match how:
        case "result":
            return me.call(me.enqueue(render).result)
        case "timeout":
            return me.call(me.enqueue(render).result, 60)
        case "follow":
            return list(me.stream(me.enqueue(render).follow))
        case "thread":
            with ThreadPoolExecutor() as threads:
                return threads.submit(wait, "result").result()
        case "poll":
            return me.call(me.enqueue(render.using(delay=60)).result, timeout=0)
        case "ended":
            return me.call(me.job_handle(render, id).result)
        case "async":
            return me.call(me.enqueue(fetch).result)
        case _:
            return me.call(me.start(me.ref(Report, 1).build).result)


@job(name="in_jobs.waiting")
def waiting(how: str, id: str = "") -> Any:
    return wait(how, id)


@task
def waiting_in_task() -> Any:
    return wait("result")


async def result_of(node: Any, function: Any, *args: object) -> Any:
    return await (await node.enqueue(function, *args)).result()


@pytest.mark.parametrize("how", ["result", "timeout", "follow"])
@simulated
async def test_a_plain_job_cannot_wait_for_a_plain_job(how: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(RuntimeError, match=r"cannot wait for the job .*current_job\(\).enqueue.*workflow"):
            await result_of(c, waiting, how)


@simulated
async def test_other_waits_are_allowed() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        ended = await c.enqueue(render)
        await ended.result()
        assert await result_of(c, waiting, "ended", ended.id) == "rendered"
        assert await result_of(c, waiting, "async") == "fetched"
        assert await result_of(c, waiting, "workflow") == "built"
        assert await c.node(0).run(lambda node: node.submit(waiting_in_task)) == "rendered"
        with pytest.raises(CallTimeout):
            await result_of(c, waiting, "poll")


async def check_tenants(node: Node) -> None:
    tenant.set("admin")
    assert await result_of(node, bill, [None, "acme", "zeta"]) == ["admin", "acme", "zeta"]
    assert await result_of(node, bill, [None, "zeta"]) == ["admin", "zeta"]
    assert await node.tasks().map(bill_in_task, ["acme", None] * 10) == ["acme", "admin"] * 10


@simulated
async def test_a_call_has_the_carried_values_that_the_code_has_set() -> None:
    async with cluster(1, hosts=[__name__], carry=[tenant]) as c:
        await c.node(0).run(check_tenants)


def real_node(**config: Any) -> Node:
    return Node(
        discovery=[],
        listen="127.0.0.1:0",
        secret=os.urandom(32),
        store="memory:",
        carry=[tenant],
        config=NodeConfig(job_workers=1, task_slots=1, **config),
    )


@pytest.mark.slow
async def test_the_rules_hold_in_a_process_which_keeps_no_variables() -> None:
    async with real_node() as node:
        await check_tenants(node)
        assert [await result_of(node, precision, digits) for digits in (7, None)] == [7, 28]
        with pytest.raises(RuntimeError, match="cannot wait for the job"):
            await result_of(node, waiting, "thread")


async def test_an_inline_job_sends_the_values_that_it_has_set() -> None:
    async with real_node(inline_jobs=True) as node:
        assert await result_of(node, bill, [None, "acme"]) == ["-", "acme"]

"""Context variables that follow calls, and the application's functions around its handlers."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import pytest
from structlog.testing import capture_logs

from ringcast import (
    Actor,
    Call,
    Client,
    CodecError,
    ConfigError,
    DurableActor,
    Node,
    Proceed,
    WrongArguments,
    handler,
    tell,
)
from ringcast.testing import cluster, simulated

request_id: ContextVar[Any] = ContextVar("request_id", default=None)
seen: list[Any] = []


@pytest.fixture(autouse=True)
def _nothing_seen() -> None:  # pyright: ignore[reportUnusedFunction]
    seen.clear()


class Desk(Actor, expose=True):
    async def get(self, hops: int = 0) -> Any:
        if hops:
            return await self.context.ref(Desk, self.context.key + 1).get(hops - 1)
        return request_id.get()

    async def log(self) -> None:
        self.context.log.warning("asked")

    async def note(self) -> None:
        seen.append(request_id.get())

    @handler(background=True)
    async def feed(self) -> AsyncIterator[Any]:
        await asyncio.sleep(0.1)
        yield request_id.get()

    async def hold(self) -> AsyncIterator[Any]:
        yield request_id.get()


class Ledger(DurableActor[int], expose=True):
    async def add(self, n: int) -> int:
        self.state += n
        await tell(self.context.ref(Desk, 0).note)
        return self.state


@simulated
async def test_values_follow_asks_tells_and_streams_and_no_other_call() -> None:
    async def scenario(node: Node) -> None:
        for key, value in enumerate(["ä-1", 2, UUID(int=3), ("t", 4), ["five"], "six"]):
            desk, token = node.ref(Desk, key), request_id.set(value)
            assert [await desk.get(hops=6), *[one async for one in desk.feed()]] == [value, value]
            await tell(desk.note)
            await node.ref(Ledger, key).add(1)
            request_id.reset(token)
            assert await desk.get() is None
            await asyncio.sleep(0.1)
            assert [seen.pop(), seen.pop()] == [value, value]

    async with cluster(3, carry=[request_id]) as c:
        await c.node(0).run(scenario)


async def test_values_are_logged_and_bounded(tmp_path: Any) -> None:
    async with Node(cluster=tmp_path.name, discovery=[], carry=[request_id]) as node:
        request_id.set("r-1")
        with capture_logs() as logs:
            await node.ref(Desk, 0).log()
        assert [(line["request_id"], "r-1" in line["trace"]) for line in logs] == [("r-1", False)]
        for value, why in (("x" * 1000, "the most is 900"), (object(), "request_id")):
            request_id.set(value)
            with pytest.raises(CodecError, match=why):
                await node.ref(Desk, 0).get()


@dataclass
class Tenant:
    name: str

    def __post_init__(self) -> None:
        if not self.name:
            raise ValueError("a tenant needs a name")


def invalid_tenant() -> Tenant:
    """Return a value that can be encoded, but not decoded."""
    tenant = Tenant("acme")
    tenant.name = ""
    return tenant


@simulated
async def test_a_handler_never_runs_without_a_value_that_it_cannot_decode() -> None:
    async def scenario(node: Node) -> None:
        request_id.set(invalid_tenant())
        for key in range(6):  # on both nodes
            with pytest.raises(WrongArguments, match="a carried variable cannot be decoded"):
                await node.ref(Desk, key).get()
            await tell(node.ref(Desk, key).note)
        async with node.lock("built in"):
            await asyncio.sleep(0.1)

    async with cluster(2, carry=[request_id]) as c:
        await c.node(0).run(scenario)
        assert seen == []
        events = [entry.event for entry in c.sim.log]
        assert "dead letter" in events
        assert "actor failed" not in events


async def test_a_value_that_a_node_does_not_carry_need_not_be_decoded(tmp_path: Any) -> None:
    tenant = ContextVar[Tenant]("tenant")
    async with (
        Node(cluster=tmp_path.name, discovery=[], carry=[request_id]) as node,
        Client([node.address], cluster=tmp_path.name, carry=[tenant, request_id]) as client,
    ):
        tenant.set(invalid_tenant())
        request_id.set("r-1")
        assert await client.ref(Desk, 0).get() == "r-1"


class Invoice(DurableActor[int]):
    @handler(resumable=True)
    async def bill(self) -> None:
        await self.context.step("draft", int, 7)
        await self.context.sleep(60, name="due")
        await self.context.step("send", seen.append, request_id.get().name)


@simulated
async def test_a_waiting_run_is_blocked_by_code_that_cannot_decode_its_value(monkeypatch: pytest.MonkeyPatch) -> None:
    async def begin(node: Node) -> None:
        request_id.set(Tenant("acme"))
        await tell(node.ref(Invoice, 1).bill)

    def reject(self: Tenant) -> None:
        raise ValueError("a stricter release")

    async with cluster(1, carry=[request_id]) as c:
        await c.node(0).run(begin)
        await asyncio.sleep(1)
        await c.leave(0)
        with monkeypatch.context() as release:
            release.setattr(Tenant, "__post_init__", reject)
            await c.start(0)
            await asyncio.sleep(100)
            assert seen == []
            assert "a run cannot go on" in [entry.event for entry in c.sim.log]
            await c.leave(0)
        await c.start(0)
        await asyncio.sleep(400)
        assert seen == ["acme"]


async def outer(call: Call, proceed: Proceed) -> Any:
    seen.append((call.actor, call.key, call.method, call.args, call.kwargs, request_id.get()))
    if call.key == 9:
        raise PermissionError(repr(call))
    if call.key == 8:
        return "instead"
    value = await proceed()
    if value == 13:
        raise ValueError("unlucky")
    return value


async def inner(call: Call, proceed: Proceed) -> Any:
    seen.append(call.caller and call.caller.role)
    return await proceed()


@simulated
async def test_middleware_runs_around_the_applications_handlers_inside_the_transaction() -> None:
    async def scenario(node: Node) -> None:
        request_id.set("r")
        async with node.lock("built in"):
            assert await node.ref(Desk, 1).get(hops=0) == "r"
        assert seen == [(Desk, 1, "get", (), {"hops": 0}, "r"), None]
        with pytest.raises(PermissionError, match=r"Desk\[9\].get"):
            await node.ref(Desk, 9).get()
        with pytest.raises(WrongArguments):
            await node.ref(Desk, 1).get(1, 2)  # type: ignore[call-arg]
        assert await node.ref(Desk, 8).get() == "instead"
        assert [[one async for one in node.ref(Desk, key).feed()] for key in (1, 8)] == [["r"], []]
        with pytest.raises(ValueError, match="unlucky"):
            await node.ref(Ledger, 1).add(13)
        assert await node.ref(Ledger, 1).add(1) == 1

    async with cluster(2, carry=[request_id], middleware=[outer, inner]) as c:
        await c.node(0).run(scenario)


class Order(DurableActor[int]):
    async def reveal(self) -> None:
        seen.append(self.context)

    @handler(resumable=True)
    async def place(self, *, is_held: bool) -> int:
        return await self.context.step("reserve", int, 7)


@simulated
async def test_middleware_runs_around_a_run_but_cannot_hold_a_turn_for_it() -> None:
    async def holding(call: Call, proceed: Proceed) -> Any:
        if call.method == "reveal":
            return await proceed()
        async with seen[0].turn() if call.kwargs["is_held"] else nullcontext():
            return await proceed() + 1

    async def scenario(node: Node) -> None:
        order = node.ref(Order, 1)
        await order.reveal()
        with pytest.raises(RuntimeError, match="a run holds no turn"):
            await order.place(is_held=True)
        assert await order.place(is_held=False) == 8

    async with cluster(1, middleware=[holding]) as c:
        await c.node(0).run(scenario)


@simulated
async def test_an_error_of_a_middleware_after_the_last_item_reaches_the_reader() -> None:
    async def commit(call: Call, proceed: Proceed) -> None:
        await proceed()
        await asyncio.sleep(0.1)
        raise ConnectionError("the commit has failed")

    async def scenario(node: Node) -> None:
        request_id.set("r")
        for key in range(6):  # on both nodes
            for items in (node.ref(Desk, key).feed(), node.ref(Desk, key).hold()):
                assert await anext(items) == "r"
                with pytest.raises(ConnectionError, match="commit has failed"):
                    await anext(items)

    async with cluster(2, carry=[request_id], middleware=[commit]) as c:
        await c.node(0).run(scenario)
        assert [node.stats()["streams_open"] for node in c.nodes] == [0, 0]


async def test_a_client_carries_values_but_no_identity(tmp_path: Any) -> None:
    options: dict[str, Any] = {"cluster": tmp_path.name, "carry": [request_id]}
    async with Node(discovery=[], middleware=[inner], **options) as node, Client([node.address], **options) as client:
        request_id.set("from a client")
        assert await client.ref(Desk, 0).get(1) == "from a client"
        assert seen == ["client", None]
        await tell(client.ref(Desk, 0).note)
        request_id.set(None)
        assert await client.ref(Desk, 0).get() is None
        assert "from a client" in seen


@pytest.mark.parametrize(
    "options",
    [
        {"carry": request_id},
        {"carry": ["request_id"]},
        {"carry": [request_id, ContextVar[str]("request_id")]},
        {"middleware": inner},
        {"middleware": [shutil.copyfile]},
        {"middleware": [asyncio.current_task]},
    ],
)
def test_wrong_options_are_refused_when_the_node_is_made(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=next(iter(options))):
        Node(discovery=[], **options)

"""Carried variables are stored with a sent message, and set for its handler."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Any

import pytest

from ringcast import Actor, DurableActor, Node, current_job, handler, job
from ringcast.runtime.durable.outbox.message import OutboxMessage
from ringcast.testing import cluster, simulated
from tests.fake_tables import FakeTables

tenant: ContextVar[str] = ContextVar("tenant", default="default")
seen: list[tuple[str, str]] = []
closed: set[str] = set()


@pytest.fixture(autouse=True)
def _nothing_seen() -> None:  # pyright: ignore[reportUnusedFunction]
    seen.clear()
    closed.clear()


class Ledger(DurableActor[list[str]], name="carried.Ledger"):
    @handler(shares_commit=True)
    async def note(self) -> None:
        if "ledger" in closed:
            raise ValueError("it is closed")
        self.state.append(tenant.get())


class Bell(Actor, name="carried.Bell"):
    async def ring(self) -> None:
        seen.append(("bell", tenant.get()))


@job(name="carried.note")
async def note(what: str) -> None:
    seen.append((what, tenant.get()))


class Order(DurableActor[None], name="carried.Order"):
    async def place(self, *others: str) -> None:
        ledger = self.context.ref(Ledger, 1)
        await self.context.send(ledger.note)
        for other in others:
            tenant.set(other)
            await self.context.send(ledger.note)

    @handler(resumable=True)
    async def ship(self) -> None:
        await self.context.sleep(1, name="rest")
        await self.context.step("announce", self.announce)

    async def announce(self) -> None:
        await self.context.send(self.context.ref(Bell, 1).ring)
        await self.context.send(note, "job")


@simulated
async def test_each_message_has_the_values_of_its_send() -> None:
    async with cluster(2, carry=[tenant]) as c:
        token = tenant.set("acme")
        await c.ref(Order, 1).place("other")
        await c.ref(Order, 1).ship()
        tenant.reset(token)
        await c.ref(Order, 1).place()
        await asyncio.sleep(2)
        assert await c.read(c.ref(Ledger, 1)) == ["acme", "other", "default"]
        assert sorted(seen) == [("bell", "acme"), ("job", "acme")]


@simulated
async def test_the_values_outlast_a_crash_of_the_sender() -> None:
    async with cluster(1, carry=[tenant]) as c:
        closed.add("ledger")
        token = tenant.set("acme")
        await c.ref(Order, 1).place()
        tenant.reset(token)
        await c.kill(c.node(0))
        closed.clear()
        await c.add(carry=[tenant])
        await asyncio.sleep(30)
        assert await c.read(c.ref(Ledger, 1)) == ["acme"]


@job(name="carried.mourn")
async def mourn(error: str) -> None:
    seen.append(("failure", tenant.get()))


@job(name="carried.fail", on_failure=mourn)
async def fail() -> None:
    raise ValueError


@job(name="carried.fan_out")
def fan_out() -> None:
    this = current_job()
    assert this is not None
    this.enqueue(note, "inherited")
    tenant.set("other")
    this.enqueue(note, "set")


@job(name="carried.fan_out_async")
async def fan_out_async() -> None:
    fan_out()


@simulated
async def test_the_jobs_that_follow_a_job_have_its_values() -> None:
    async def enqueue(node: Node) -> None:
        tenant.set("acme")
        for first in (fail, fan_out, fan_out_async):
            await node.enqueue(first)

    async with cluster(1, carry=[tenant]) as c:
        await c.node(0).run(enqueue)
        await asyncio.sleep(5)
        assert sorted(seen) == [("failure", "acme"), *[("inherited", "acme")] * 2, *[("set", "other")] * 2]


@simulated
async def test_a_send_in_the_applications_transaction_has_them_too() -> None:
    async def send(node: Node) -> None:
        tenant.set("acme")
        session: Any = FakeTables[int]()()
        await node.send(session, node.ref(Ledger, 1).note)
        await node.send(session, note, "job")
        await session.commit()

    async with cluster(2, carry=[tenant]) as c:
        await c.node(0).run(send)
        await asyncio.sleep(5)
        assert (await c.read(c.ref(Ledger, 1)), seen) == (["acme"], [("job", "acme")])


@pytest.mark.parametrize("error", [None, "", "note", "ValueError: no"])
def test_a_message_with_values_has_the_five_parts_of_every_other(error: str | None) -> None:
    codec = Node(discovery=[], store="memory:")._parts.store.codec
    message = OutboxMessage(1, "id", ("Ledger", (1, "a"), None), "note", b"\x93", error, " \0values")
    value = message.to_value(codec)
    id, (class_name, key, node), method, packed, stored_error = codec.unpack_stored(value)
    assert (id, (class_name, key, node), method, packed) == message[1:5]
    assert (stored_error or "").strip() == (error or "")
    assert OutboxMessage.from_item(("o:1", value), codec).trace == message.trace

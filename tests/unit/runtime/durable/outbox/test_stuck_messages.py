"""Sent messages that crash their node, hang, or have no active sender."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import At, Backoff, DurableActor, Node, OneForOne, handler, testing
from ringcast.runtime.durable.outbox.channel import CRASHES_MAX
from ringcast.runtime.stores import MemoryStore

events: list[str] = []


@pytest.fixture(autouse=True)
def _no_events_yet() -> None:
    events.clear()


class Desk(DurableActor[list[str]], name="test.StuckDesk"):
    async def take(self, item: str) -> None:
        events.append(item)
        if item == "hangs":
            await asyncio.Event().wait()
        if item == "raises":
            raise ValueError(item)
        self.state.append(item)

    @handler(read_only=True)
    async def taken(self) -> list[str]:
        return self.state


class Clerk(DurableActor[int], name="test.StuckClerk", supervision=OneForOne(backoff=Backoff(first=600, limit=600))):
    async def post(self, *items: str) -> int:
        await self.context.remind("later", At(4e9), self.post)
        for item in items:
            await self.context.send(self.context.ref(Desk, 0).take, item)
        self.state += 1
        return self.state


class Visit(DurableActor[int], name="test.StuckVisit", idle_after=10):
    async def on_start(self) -> None:
        events.append("start")

    async def click(self) -> None:
        events.append("click")

    async def on_stop(self, reason: str) -> None:
        await self.context.send(self.context.ref(Desk, 0).take, "fee")


async def operate(cluster: testing.Cluster, what: str, ids: list[str] | None = None) -> list[Any]:
    answers = [await one.run(lambda node: node._parts.durable.unsent.answer(what, ids)) for one in cluster.running]
    assert not [error for answer in answers for error in answer["errors"]]
    return [found for answer in answers for found in answer["messages" if what == "unsent" else "ids"]]


@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.slow)])
@testing.simulated
async def test_a_message_during_which_nodes_keep_ending_is_put_aside(size: int) -> None:
    async with testing.cluster(size) as cluster:
        await cluster.ref(Clerk, 0).post("before", "hangs", "after")
        crashes = 0
        while "after" not in events:
            await asyncio.sleep(0.5)
            if "hangs" in events:
                events.remove("hangs")
                crashes += 1
                assert crashes <= CRASHES_MAX + 2
                await cluster.kill(victim := cluster.owner(cluster.ref(Desk, 0)))
                await cluster.start(victim)
                await cluster.settled()
        await asyncio.sleep(1)
        [aside] = await operate(cluster, "unsent")
        assert (aside["is_put_aside"], "crash the process" in aside["error"]) == (True, True)
        assert await cluster.ref(Desk, 0).taken() == ["before", "after"]
        await operate(cluster, "drop sent")
        assert await cluster.sim.store.items('["test.StuckClerk",0]', None, 9) == []


@testing.simulated
async def test_orderly_ends_of_the_sender_are_no_lost_tries() -> None:
    async with testing.cluster(1) as cluster:
        clerk = cluster.ref(Clerk, 0)
        await clerk.post("hangs", "after")
        for _ in range(CRASHES_MAX + 2):
            await cluster.node(0).stop(clerk)
            await asyncio.sleep(2)
        await cluster.kill(0)
        await cluster.start(0)
        await asyncio.sleep(15)
        [held] = await operate(cluster, "unsent")
        assert (events, held["is_put_aside"], held["waiting"]) == (["hangs"] * 2, False, 2)
        assert "waiting or running for" in held["error"]


@testing.simulated
async def test_dropping_a_message_ends_its_backoff() -> None:
    async with testing.cluster(1) as cluster:
        await cluster.ref(Clerk, 0).post("raises", "after")
        await asyncio.sleep(1)
        [held] = await operate(cluster, "unsent")
        await operate(cluster, "drop sent", [held["id"]])
        assert await operate(cluster, "unsent") == []
        await asyncio.sleep(1)
        assert events == ["raises", "after"]


@testing.simulated
async def test_messages_of_a_sender_that_does_not_load_are_listed_and_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    async with testing.cluster(2) as cluster:
        clerk, store = cluster.ref(Clerk, 0), cluster.sim.store
        await clerk.post("raises", "after")
        await asyncio.sleep(1)

        def refuse(*_: object) -> None:
            raise ValueError("it is of a newer release")

        with monkeypatch.context() as patch:
            patch.setattr("ringcast.runtime.durable.rows.row_format.RowFormat.unpack", refuse)
            await cluster.node(0).stop(clerk)
            await asyncio.sleep(6)
            first, second = await operate(cluster, "unsent")
            assert (first["actor"], "not active" in first["error"]) == ("test.StuckClerk[0]", True)
            assert await operate(cluster, "drop sent") == []
            assert await operate(cluster, "drop sent", [first["id"]]) == [first["id"]]
            assert await operate(cluster, "unsent") == [second]
            assert await operate(cluster, "drop sent", [second["id"]]) == [second["id"]]
            assert await store.due(1e12, None, 9) == [(4e9, '["test.StuckClerk",0]')]
        await cluster.leave(cluster.owner(clerk))  # with it goes the backoff of the failed start
        assert (await cluster.ref(Clerk, 0).post(), "after" in events) == (2, False)


@testing.simulated
async def test_what_on_stop_sends_does_not_run_the_hooks_again() -> None:
    async with testing.cluster(1) as cluster:
        visit = cluster.ref(Visit, 0)
        await visit.click()
        await cluster.until(lambda: "fee" in events, 30, "the first fee")
        await asyncio.sleep(2)  # it is active again, only to delete that message
        await visit.click()
        await asyncio.sleep(100)
        assert events == ["start", "click", "fee"] * 2
        assert cluster.running[0].stats()["actors"] == 1


async def test_a_class_made_in_a_function_gets_its_messages_after_a_restart() -> None:
    arrived = asyncio.Event()

    def create(release: int) -> Any:
        class Account(DurableActor[int], name="test.StuckAccount"):
            async def pay(self) -> None:
                await self.context.send(self.context.ref(Account, "to").receive)

            async def receive(self) -> None:
                if release == 1:
                    raise ValueError("not yet")
                arrived.set()

        return Account

    store, old, new = MemoryStore("factory"), create(1), create(2)
    async with Node(discovery=[], store=store) as node:
        await node.ref(old, "from").pay()
    old.__class_options__ = Visit.__class_options__  # as if it were gone with its process
    async with Node(discovery=[], store=store), asyncio.timeout(30):
        await arrived.wait()  # although nobody has called the sender
    del new

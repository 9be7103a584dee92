"""Runs take turns as their handler's `overlap` says."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import (
    RunCancelled,
    RunHandle,
    WrongArguments,
    start,
    tell,
    using,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    BusyError,
    Chat,
    aside,
    credential,
    forget,
    listed,
)

forgotten = pytest.fixture(autouse=True)(forget)


@simulated
async def test_queued_runs_take_turns_in_order_whatever_becomes_of_one() -> None:
    async with cluster(3) as c:
        chat = aside(c)
        runs = [await start(chat.queued, name, int(name == "b")) for name in "abcde"]
        assert await runs[2].cancel()
        await asyncio.sleep(30)
        assert [await run.status() for run in runs] == ["waiting", "queued", "cancelled", "queued", "queued"]
        assert [id for _, id, _ in await listed(c, "queued")] == [runs[at].id for at in (4, 3, 1)]
        await asyncio.sleep(15)
        assert c.owner(chat).stats()["actors"] == 0
        await c.kill(c.owner(chat))
        await runs[-1].result()
        assert await chat.notes() == [sign + name for name in "abde" for sign in "+-"]
        assert [await run.status() for run in runs] == ["done", "failed", "cancelled", "done", "done"]


@simulated
async def test_a_replacing_run_begins_when_the_last_has_compensated() -> None:
    async with cluster(1) as c:
        chat = c.ref(Chat, "a")
        first = await start(chat.replaced, "a")
        await asyncio.sleep(10)
        second, third = await start(chat.replaced, "b"), await start(chat.replaced, "c")
        assert (await third.result(), await chat.notes()) == ("c", ["+a", "-a", "+c", "-c"])
        for run in (first, second):
            with pytest.raises(RunCancelled):
                await run.result()


@simulated
async def test_a_skipped_call_joins_the_run() -> None:
    async with cluster(1) as c:
        chat = using(c.ref(Chat, "a"), timeout=100)
        await tell(chat.skipped, "a")
        joined = await start(using(chat, idempotency_key="b").skipped, "b")
        assert (await RunHandle(chat.skipped, "b").status(), await chat.skipped("c")) == ("running", "a")
        again = await start(using(chat, idempotency_key="b").skipped, "b")
        assert (again, await again.result(), await chat.notes()) == (joined, "a", ["+a", "-a"])
        await c.ref(Chat, "cron").schedule()
        await asyncio.sleep(545)
        assert (await c.ref(Chat, "cron").notes()).count("+tick") == 3


@simulated
async def test_the_key_of_a_skipped_call_counts_while_its_run_is_put_aside() -> None:
    async with cluster(1) as c:
        await start(c.ref(Chat, "a").skipped, "a", 1, 1)
        keyed = using(c.ref(Chat, "a"), idempotency_key="b")
        joined = await start(keyed.skipped, "b")
        with pytest.raises(WrongArguments, match="other arguments"):
            await start(keyed.skipped, "c")
        await asyncio.sleep(20)
        assert (await joined.status(), await start(keyed.skipped, "b")) == ("failed", joined)
        with pytest.raises(BusyError):
            await keyed.skipped("b")
        assert await keyed.notes() == ["+a", "-a"]


@simulated(tls=True)
async def test_a_skipped_client_gets_an_id_that_it_can_use_and_not_the_key_of_another() -> None:
    async with cluster(1) as c:
        ann, bob = [(await c.client(credential=credential(name))).ref(Chat, "a") for name in ("ann", "bob")]
        first = await start(using(ann, idempotency_key="private").skipped, "a", 5)
        again, other = await start(ann.skipped, "b"), await start(bob.skipped, "c")
        assert (first.id, again.id, other.id == "private") == ("private", "private", False)
        assert await RunHandle(bob.skipped, other.id).result() == "a"


@pytest.mark.parametrize("is_seen", [False, True])
@simulated
async def test_a_retried_run_stays_at_the_back_while_its_actor_is_out_of_memory(is_seen: bool) -> None:
    async with cluster(1) as c:
        chat = c.ref(Chat, "a")
        runs = [await start(chat.queued, name, int(name == "a")) for name in "abc"]
        await asyncio.sleep(70)
        if is_seen:  # so it is retried from the archive
            with pytest.raises(BusyError):
                await runs[0].result()
        desk = c.node(0).node._instance.reports.run_desk("handles.Chat")
        [failed] = (await desk.listed({"status": "failed", "limit": 5}))["runs"]
        await desk.act(failed | {"from": "begin"}, is_retry=True)
        await start(chat.queued, "d")
        await asyncio.sleep(30)
        assert c.owner(chat).stats()["actors"] == 0
        await asyncio.sleep(170)
        assert [note[1] for note in await chat.notes() if note[0] == "+"] == list("abcad")

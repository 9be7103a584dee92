"""A run can be started now, and asked about later, from anywhere."""

from __future__ import annotations

import asyncio
import pickle
from datetime import timedelta
from typing import Any, cast

import pytest
from pydantic import BaseModel

from ringcast import (
    CallTimeout,
    ConfigError,
    Node,
    RunHandle,
    UnknownRun,
    WrongArguments,
    handler,
    props,
    start,
    using,
)
from ringcast.testing import cluster, simulated
from ringcast.types import RunEvent
from tests.unit.runtime.durable.workflows.chats import (
    MODULE,
    WHOLE,
    BusyError,
    Chat,
    Visit,
    act,
    aside,
    calls,
    chatter,
    forget,
    listed,
    quick,
    shown,
    slow,
    stored_items,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def failing(chat: Chat) -> str:
    await chat.context.step("one", act, "one")
    return await chat.context.step("two", act, "two", 1, 1)


@simulated(tls=True)
async def test_a_result_follows_its_run_through_a_move_and_a_crash() -> None:
    async with cluster(4) as c:
        client = await c.client()
        run = await start(client.ref(Chat, "a").run, slow)
        result = asyncio.ensure_future(run.result())
        assert await run.status() == "running"
        await asyncio.sleep(20)
        assert await run.status() == "waiting"
        began = c.now
        await c.leave(c.owner(c.ref(Chat, "a")))
        assert c.now - began < 5, "the wait has not held the actor"
        await c.settled()
        await c.kill(c.owner(c.ref(Chat, "a")))
        with pytest.raises(CallTimeout, match="It goes on"):
            await run.result(timeout=1)
        assert (await result, await run.status(), calls["one"], calls["two"]) == ("two", "done", 1, 1)
        assert [(step.name, step.status) for step in await run.steps()] == [(n, "done") for n in ("one", "nap", "two")]


@simulated
async def test_a_key_gives_one_run_for_as_long_as_that_is_kept() -> None:
    async with cluster(2) as c:
        chat = using(c.ref(Chat, "a"), idempotency_key="q-17")
        first, second = await asyncio.gather(start(chat.kept, slow), start(chat.kept, slow))
        assert (first.id, first) == ("q-17", second)
        await first.result()
        await c.skip(timedelta(days=29))
        assert (await (await start(chat.kept, slow)).result(), await chat.kept(slow), calls["one"]) == ("two", "two", 1)
        with pytest.raises(WrongArguments, match="other arguments"):
            await start(chat.kept, quick)
        later = RunHandle(c.node(1).ref(Chat, "a").kept, "q-17")
        assert [(step.name, round((step.ended or 0) - (step.began or 0))) for step in await later.steps()] == [
            ("one", 5),
            ("nap", 100),
            ("two", 0),
        ]
        await c.skip(timedelta(days=2))
        assert (await later.status(), await listed(c)) == (None, [])
        with pytest.raises(UnknownRun, match="no run 'q-17'"):
            await later.result()
        await c.leave(1)
        await c.leave(0)
        await c.start(0)
        await asyncio.sleep(90)  # a node that starts looks for what has expired
        assert (calls["one"], stored_items(c)) == (1, [])


@simulated
async def test_without_keep_a_started_run_has_its_outcome_for_a_day_and_an_asked_one_its_reply() -> None:
    async with cluster(1) as c:
        chat = c.ref(Chat, "a")
        run = await start(chat.run, quick)
        await using(chat, idempotency_key="asked").run(quick)
        await c.skip(timedelta(hours=23))
        asked = await start(using(chat, idempotency_key="asked").run, quick)
        assert (await run.result(), await asked.result(), await asked.status(), calls["one"]) == (
            "one",
            "one",
            "done",
            2,
        )
        assert (await RunHandle(chat.kept, run.id).status(), await run.cancel()) == (None, False)
        await c.skip(timedelta(hours=2))
        assert (await run.status(), await asked.status()) == (None, None)


@simulated
async def test_a_failure_is_put_aside_until_a_result_has_shown_it() -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Chat, "a").run, failing)
        await asyncio.sleep(30)
        assert (await run.status(), c.node(0).stats()["messages_put_aside"]) == ("failed", 1)
        for _ in range(2):
            assert [(step.name, step.status) for step in await run.steps()] == [("one", "done"), ("two", "failed")]
            assert [one.error async for one in c.runs(Chat, "failed")] == [f"{MODULE}:BusyError: two"]
            with pytest.raises(BusyError):
                await run.result()
            assert (await run.status(), c.node(0).stats()["messages_put_aside"]) == ("failed", 0)


@simulated(tls=True)
async def test_a_handle_is_stored_and_sent_like_a_ref() -> None:
    async with cluster(2) as c:
        run = await start(using(c.ref(Chat, "a"), idempotency_key="k").run, slow)
        await c.ref(Chat, "b").note(run)
        await asyncio.sleep(30)
        [stored] = await (await c.client()).ref(Chat, "b").notes()
        assert (stored, repr(stored), await stored.result()) == (run, "<run 'k' of handles.Chat['a'].run>", "two")
        assert pickle.loads(pickle.dumps(RunHandle(c.node(0).node.ref(Chat, "a").run, "k"))) == run


@simulated
async def test_kept_runs_hold_no_state_from_expiring_and_go_with_an_erasure() -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Visit, 1).count)
        await run.result()
        await c.skip(timedelta(hours=2))
        assert (await c.read(c.ref(Visit, 1)), await run.result()) == (None, 1)
        waiting = await start(c.ref(Chat, "a").kept, chatter)
        await asyncio.sleep(4)
        assert (await c.erase(c.ref(Visit, 1)), await c.erase(c.ref(Chat, "a"))) == (True, True)
        assert (await run.status(), await waiting.status(), stored_items(c)) == (None, None, [])


@simulated
async def test_the_runs_of_a_spawned_actor_are_kept_and_expire_too() -> None:
    async with cluster(1) as c:
        run = await start((await c.node(0).spawn(props(Chat), "one")).run, chatter)
        await run.result()
        assert (shown([event async for event in run.follow()]), await listed(c)) == (WHOLE, [])
        await c.skip(timedelta(days=2))
        await c.leave(0)
        await c.start(0)
        await asyncio.sleep(90)
        assert stored_items(c) == []


@story
async def approved(chat: Chat) -> bool:
    return bool(await chat.context.until(lambda: chat.state, timedelta(days=3), name="approval"))


@simulated
async def test_a_result_and_a_follower_outlast_days_and_an_outage_of_the_store() -> None:
    async def events() -> list[RunEvent]:
        return [event async for event in run.follow()]

    async with cluster(2) as c:
        run = await start(aside(c).run, approved)
        await asyncio.sleep(20)
        await c.degrade_store(refuses=1)
        waiting = asyncio.gather(run.result(), events())
        await asyncio.sleep(50)
        await c.heal_store()
        await asyncio.sleep(50)
        await c.skip(timedelta(days=3))
        assert list(await waiting) == [False, []]
        await c.degrade_store(refuses=1)  # the actor is active, and only the ended run cannot be read
        again = asyncio.gather(run.result(), run.status())
        await asyncio.sleep(3)
        await c.heal_store()
        assert list(await again) == [False, "done"]


class Ticket(BaseModel):
    run: RunHandle[str]


@simulated
async def test_a_handle_is_a_field_of_a_model() -> None:
    async with cluster(1) as c:

        async def stored(node: Node) -> str:
            chat = node.ref(Chat, "a")
            await chat.note(Ticket(run=await start(chat.run, quick)))
            await asyncio.sleep(20)
            return str(await (await chat.notes())[0].run.result())

        assert await c.node(0).run(stored) == "one"


def test_wrong_options_are_refused_by_name() -> None:
    for options in ({"overlap": "queue"}, {"resumable": True, "overlap": "wait"}, {"resumable": True, "keep": 0}):
        with pytest.raises(TypeError, match=r"overlap|keep"):
            handler(**cast("Any", options))


@simulated
async def test_a_handle_takes_only_a_resumable_handler_and_a_text() -> None:
    async with cluster(1) as c:
        chat = c.ref(Chat, "a")
        with pytest.raises(TypeError, match="resumable"):
            await start(chat.notes)
        with pytest.raises(ConfigError, match="at most 1,024"):
            RunHandle(chat.run, "x" * 2000)
        with pytest.raises(WrongArguments, match="story"):
            await start(chat.run)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
        for made_up in ("", "0" * 32, "\0", "half \ud83c"):
            run = RunHandle(chat.run, made_up)
            for operation in (run.result(), run.cancel(), run.steps(), anext(run.follow())):
                with pytest.raises(UnknownRun):
                    await operation

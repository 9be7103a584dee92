"""With ``strict=True`` a replay matches its history, or the run is blocked before it starts any step."""

from __future__ import annotations

import asyncio
import contextlib
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from ringcast import handler, start
from ringcast.actors.actor import actor_type
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, acts, deploy, log_entries, use


def doing(*names: str) -> Script:
    """Return a script of plain steps. "paid" waits, "&x" starts x in a task, "-x" drops x, and "!" raises."""

    async def script(trip: Trip) -> None:
        tasks: list[asyncio.Task[Any]] = []
        for name in names:
            if name == "!":
                raise KeyError("oops")
            if name.startswith("&"):
                tasks.append(asyncio.create_task(trip._do(name[1:])))
                await asyncio.sleep(0)
            elif name.startswith("-"):
                trip.context.is_recorded(name[1:])
            elif name.startswith("sleep "):
                await trip.context.sleep(1, name=name[6:])
            else:
                await (trip._wait(name) if name == "paid" else trip._do(name))
        await asyncio.gather(*tasks)

    return script


FIRST = doing("look", "book", "paid", "ship")
CHANGES = {
    "added": (doing("look", "audit", "book", "paid", "ship"), "'book'", "'audit'"),
    "added before the wait": (doing("look", "book", "audit", "paid", "ship"), "'paid'", "'audit'"),
    "added in a task": (doing("&audit", "look", "book", "paid", "ship"), "'look'", "'audit'"),
    "removed": (doing("book", "paid", "ship"), "'look'", "'book'"),
    "the wait removed": (doing("look", "book", "ship"), "'paid'", "'ship'"),
    "swapped": (doing("book", "look", "paid", "ship"), "'look'", "'book'"),
    "another kind": (doing("look", "sleep book", "paid", "ship"), "'book'", "sleep"),
    "returns early": (doing("look"), "'book'", "returned"),
    "raises": (doing("look", "!"), "'book'", "oops"),
}


@pytest.mark.parametrize("change", CHANGES)
@simulated()
async def test_a_change_behind_a_run_blocks_it_until_the_code_matches_again(change: str) -> None:
    changed, record, instead = CHANGES[change]
    use(FIRST)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).strict)
        await asyncio.sleep(20)
        await deploy(c, changed)
        await c.ref(Trip, 1).note("paid")
        await asyncio.sleep(60)
        history, _, handler_did = log_entries(c, "a run cannot go on")[0]["error"].partition("but the handler")
        assert (acts, record in history, instead in handler_did) == (["look", "book"], True, True)
        assert [found.status async for found in c.runs(Trip)] == ["blocked"]

        await deploy(c, FIRST)
        assert (acts, [found.status async for found in c.runs(Trip) if found.id == run.id]) == (
            ["look", "book", "ship"],
            ["done"],
        )


@simulated()
async def test_a_change_ahead_of_a_run_is_free() -> None:
    use(FIRST)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).strict)
        await asyncio.sleep(20)
        await deploy(c, doing("look", "book", "paid", "&mail", "pack"))
        await c.ref(Trip, 1).note("paid")
        await asyncio.sleep(5)
        assert (acts, log_entries(c, "a run cannot go on")) == (["look", "book", "mail", "pack"], [])


async def polls_for_long(trip: Trip) -> None:
    await trip._do("look")
    for _ in range(320):  # the last of these timers get no records
        await asyncio.sleep(1)
    await FIRST_WITHOUT_LOOK(trip)


async def awaits_something_slow(trip: Trip) -> None:
    await trip._do("look")
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[None] = loop.create_future()
    loop.call_later(50, answer.set_result, None, context=Context())  # as a thread would, outside the workflow
    await asyncio.shield(answer)
    await FIRST_WITHOUT_LOOK(trip)


FIRST_WITHOUT_LOOK = doing("book", "paid", "ship")


@pytest.mark.parametrize("script", [polls_for_long, awaits_something_slow])
@simulated()
async def test_unchanged_code_may_take_long_between_its_steps(script: Script) -> None:
    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).strict)
        await asyncio.sleep(400)
        await c.ref(Trip, 1).note("paid")
        await asyncio.sleep(200)
        assert (acts, log_entries(c, "a run cannot go on")) == (["look", "book", "ship"], [])


async def gives_up(trip: Trip, limit: float | None = 1) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limit):
            await trip._do("hotel", 10)
    await FIRST_WITHOUT_LOOK(trip)


@simulated()
async def test_a_removed_timeout_blocks_a_run_in_which_it_has_fired() -> None:
    use(gives_up)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).strict)
        await asyncio.sleep(20)
        await deploy(c, partial(gives_up, limit=None))
        assert (acts, "a timer of asyncio" in log_entries(c, "a run cannot go on")[0]["error"]) == (
            ["hotel", "book"],
            True,
        )


@pytest.mark.parametrize(("adds_a_step", "status"), [(False, "done"), (True, "blocked")])
@simulated()
async def test_it_applies_to_a_waiting_run_and_accepts_a_dropped_step_with_its_line(
    adds_a_step: bool, status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    use(FIRST)
    handlers = actor_type(Trip).messages
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(20)
        await deploy(c, doing("-look", "book", "paid", "ship"))
        monkeypatch.setitem(handlers, "lenient", replace(handlers["lenient"], options=handlers["strict"].options))
        await deploy(c, doing("-look", "book", *["audit"] * adds_a_step, "paid", "ship"))
        await c.ref(Trip, 1).note("paid")
        await asyncio.sleep(5)
        assert ([found.status async for found in c.runs(Trip)], "audit" in acts) == ([status], False)


def test_the_option_is_for_workflows() -> None:
    untyped: Any = handler
    with pytest.raises(TypeError, match="add resumable=True"):
        untyped(strict=True)
    with pytest.raises(TypeError, match="True or False"):
        untyped(resumable=True, strict="yes")


@simulated()
async def test_by_default_each_inserted_step_is_logged_and_so_is_a_skipped_record_without_its_line() -> None:
    use(doing("look", "sleep nap", "book", "paid", "ship"))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(20)
        for dropped in (["-look"], ["-look", "-nap"]):
            await deploy(c, doing(*dropped, "book", "count", "check", "paid", "ship"))
        assert [entry["step"] for entry in log_entries(c, "a new step runs")] == ["count", "check"]
        assert [entry["step"] for entry in log_entries(c, "a run skips")] == ["nap"]

"""``patched`` is False exactly where a run had already gone on without it, and each answer stays."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from ringcast import start
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, log_entries, use


async def subscription(trip: Trip, mails: str = "never") -> None:
    for month in range(4):
        await trip._do(f"charge {month}")
        is_patched = mails != "never" and await trip.context.patched(f"mail {month}")
        if month >= 2 if mails == "from 2" else is_patched:
            await trip._do(f"mail {month}")
        await trip._wait(f"month {month}")


@pytest.mark.parametrize("method", ["lenient", "strict"])
@simulated()
async def test_past_rounds_keep_the_old_code_and_the_old_branch_may_be_removed_later(method: str) -> None:
    use(subscription)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(getattr(c.ref(Trip, 1), method))
        await c.ref(Trip, 1).note("month 0")
        await asyncio.sleep(20)
        await deploy(c, partial(subscription, mails="patched"))
        assert acts == ["charge 0", "charge 1"]
        await c.ref(Trip, 1).note("month 1")
        await asyncio.sleep(20)
        await deploy(c, partial(subscription, mails="patched"))
        await deploy(c, partial(subscription, mails="from 2"))
        for month in (2, 3):
            await c.ref(Trip, 1).note(f"month {month}")
        await asyncio.sleep(5)
        assert acts[2:] == ["charge 2", "mail 2", "charge 3", "mail 3"]
        assert [found.status async for found in c.runs(Trip)] == ["done"]
        assert [
            entry.event for entry in c.sim.log if entry.level in ("warning", "error") and "run" in entry.event
        ] == []


@simulated()
async def test_a_new_run_takes_the_new_code_in_each_replay() -> None:
    async def script(trip: Trip) -> None:
        await trip._do("first", 5)
        await trip._do("new" if await trip.context.patched("change") else "old")

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await start(c.ref(Trip, 1).strict)
        await run.result()
        assert (acts, [step.name for step in await run.steps()]) == (["first", "new"], ["first", "new"])
        assert log_entries(c, "a run cannot go on") == []


@simulated()
async def test_no_step_of_the_new_code_starts_before_the_answer_is_saved() -> None:
    async def script(trip: Trip) -> float:
        now = asyncio.get_running_loop().time
        asked_at = now()
        assert await trip.context.patched("change")
        return await trip.context.step("new", now) - asked_at

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await c.ref(Trip, 1).note("loaded")
        await c.degrade_store(delay=1)
        assert await c.ref(Trip, 1).lenient() > 0.1, "the step has waited for a write"


@simulated()
async def test_a_name_is_used_once_and_the_answer_must_be_awaited() -> None:
    async def twice(trip: Trip) -> None:
        await trip.context.patched("a")
        await trip.context.patched("a")

    async def unawaited(trip: Trip) -> None:
        await trip._do("new" if bool(trip.context.patched("a")) else "old")

    async with cluster(1, hosts=[MODULE]) as c:
        for script, error in ((twice, "twice"), (unawaited, "add `await`")):
            use(script)
            with pytest.raises(RuntimeError, match=error):
                await c.ref(Trip, 1).lenient()
            assert acts == []


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize(("method", "ending"), [("lenient", "leave"), ("strict", "leave"), ("strict", "kill")])
@simulated()
async def test_a_step_that_was_cut_off_counts_as_started(method: str, ending: str, is_child: bool) -> None:
    async def script(trip: Trip, *child_of: int, has_patch: bool = False) -> None:
        if child_of:
            await trip._do("charge", 1000)
        elif has_patch and await trip.context.patched("provider"):
            await trip._do("charge elsewhere")
        elif is_child:
            await trip.context.step("pay", trip.context.ref(Trip, 2).lenient, 1)
        else:
            await trip._do("charge", 1000)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(getattr(c.ref(Trip, 1), method))
        await asyncio.sleep(0.5)
        await getattr(c, ending)(0)
        Trip.script = partial(script, has_patch=True)
        await c.start(0)
        await asyncio.sleep(100)
        assert acts == ["charge", "charge"]

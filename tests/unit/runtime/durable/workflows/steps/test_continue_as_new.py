"""A run that continues as new stays the same run for everybody else, and leaves nothing of its old rounds behind."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import Any

import pytest

from ringcast import CodecError, DurableActor, RunCancelled, handler, start, using
from ringcast.actors.actor import actor_type
from ringcast.runtime.durable.workflows.history import event_log
from ringcast.runtime.durable.workflows.replay import execution
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, log_entries, use


class Till(DurableActor[int], name="continuing.Till"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Countdown(DurableActor[int], name="continuing.Countdown"):
    @handler(resumable=True)
    async def count(self, left: int, *, seen: str = "") -> str:
        if left:
            await self.context.continue_as_new(left - 1, seen=f"{seen}{left}")
        return seen


@simulated()
async def test_the_next_round_gets_the_keyword_arguments() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        assert await c.ref(Countdown, 1).count(3) == "321"


async def stored_keys(c: Cluster, cls: type[Any] = Trip) -> list[str]:
    async def read(node: Any) -> list[str]:
        store = node._parts.store
        return [key for key, _ in await store.items(store.row_of(actor_type(cls), 1), "", 10_000)]

    keys: list[str] = await c.node(0).run(read)
    return keys


async def counting(trip: Trip, left: int, label: str = "") -> int:
    context = trip.context
    total: int = await context.step("add", context.ref(Till, 1).add)
    await context.step("tick", context.emit, f"{label}{left}")
    await context.sleep(10, name="pause")
    if left:
        await context.continue_as_new(left - 1, label)
    return total


@pytest.mark.parametrize("fault", ["none", "kill", "replay"])
@simulated()
async def test_callers_followers_and_the_queue_see_one_run(fault: str) -> None:
    use(counting)
    async with cluster(3, hosts=[MODULE, __name__], replay=fault == "replay") as c:
        first = await start(using(c.ref(Trip, 1), idempotency_key="first").queued, 3, "a")
        second = await start(c.ref(Trip, 1).queued, 0, "b")
        await asyncio.sleep(15)
        for victim in (1, 2) if fault == "kill" else ():
            await c.kill(victim)
            await c.settled()
            await c.start(victim)
        events = [event.item async for event in first.follow()]
        # The till counts each round, so the step's id, which is its idempotency key, has differed in each.
        assert (events, await first.result(), await second.result()) == (["a3", "a2", "a1", "a0"], 4, 5)
        assert await using(c.ref(Trip, 1), idempotency_key="first").queued(3, "a") == 4


@pytest.mark.parametrize("steps", [2, 300])
@simulated()
async def test_old_rounds_leave_the_store_however_long_they_were(steps: int) -> None:
    async def script(trip: Trip, left: int) -> None:
        if not left:
            await trip._wait("end")
            return
        await asyncio.gather(*(trip._do(f"step {number}") for number in range(steps)))
        await trip.context.continue_as_new(left - 1)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).strict, 2)
        await asyncio.sleep(100)
        await deploy(c, script)
        assert (len(acts), len(await stored_keys(c))) == (2 * steps, 5), "header, call, metadata, extras and the wait"
        await c.ref(Trip, 1).note("end")
        await asyncio.sleep(100)
        assert [key for key in await stored_keys(c) if not key.startswith("=")] == []


@simulated()
async def test_the_receipts_and_events_of_old_rounds_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log, "EVENTS_KEPT", 3)
    use(counting)
    async with cluster(1, hosts=[MODULE, __name__]) as c:
        run = await start(c.ref(Trip, 1).lenient, 1000)
        live: list[object] = []
        async for event in run.follow():
            live.append(event.item)
            if len(live) == 20:
                break
        assert live == [str(1000 - number) for number in range(20)]
        await asyncio.sleep(8)
        late = await anext(aiter(run.follow()))
        assert 1000 - 20 < int(str(late.item)) <= 1000 - 10
        resumed = await anext(aiter(run.follow(after=late.position)))
        assert int(str(resumed.item)) == int(str(late.item)) - 1
        await asyncio.sleep(200)
        assert len(await stored_keys(c)) < 20
        assert len(await stored_keys(c, Till)) < 15


@pytest.mark.parametrize("is_swallowed", [False, True])
@simulated()
async def test_a_new_round_does_not_use_a_cancellation_up(is_swallowed: bool) -> None:
    async def script(trip: Trip, is_first: bool) -> None:
        if is_first:
            with contextlib.suppress(RunCancelled):
                await (trip._wait("never") if is_swallowed else asyncio.sleep(10))
            await trip.context.continue_as_new(False)
        await trip._do("second round")
        await trip.context.sleep(100, name="nap")

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).lenient, True)
        await asyncio.sleep(5)
        await run.cancel()
        await asyncio.sleep(200)
        assert (await run.status(), acts) == ("cancelled", [])


@simulated()
async def test_it_raises_beside_a_running_step_and_for_arguments_that_cannot_be_stored() -> None:
    async def beside_a_step(trip: Trip) -> None:
        await asyncio.gather(trip._do("slow", 5), trip.context.continue_as_new())

    async def unstorable(trip: Trip) -> None:
        await trip.context.continue_as_new(asyncio.get_running_loop())

    async def unknown_keyword(trip: Trip) -> None:
        await trip.context.continue_as_new(month=3)

    async with cluster(1, hosts=[MODULE]) as c:
        for script, error, text in (
            (beside_a_step, RuntimeError, "'slow'.* still running"),
            (unstorable, CodecError, "cannot store its arguments"),
            (unknown_keyword, TypeError, "month"),
        ):
            use(script)
            with pytest.raises(error, match=text):
                await c.ref(Trip, 1).lenient()


@simulated()
async def test_adding_it_to_the_past_of_a_run_blocks_that_instead_of_charging_again() -> None:
    async def script(trip: Trip, months: int = 100) -> None:
        for month in range(months):
            await trip._do(f"charge {month}")
            await (trip._wait("never") if month == 2 else trip.context.sleep(1, name=f"wait {month}"))
        await trip.context.continue_as_new()

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(20)
        await deploy(c, partial(script, months=2))
        assert (len(acts), "continue_as_new" in log_entries(c, "a run cannot go on")[0]["error"]) == (3, True)


@simulated()
async def test_a_long_history_is_warned_of_once_and_is_replayed_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(trip: Trip) -> None:
        await asyncio.gather(*(trip._do(f"step {number}") for number in range(600)))
        await trip._wait("paid")
        await trip._do("ship")

    monkeypatch.setattr(execution, "LONG_HISTORY", 500)
    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).strict)
        await asyncio.sleep(20)
        await c.ref(Trip, 1).note("paid")
        await asyncio.sleep(20)
        assert (len(acts), len(log_entries(c, "a run's history is long"))) == (601, 1)


@pytest.mark.parametrize("is_nested", [False, True])
@simulated()
async def test_it_raises_beside_a_step_whose_task_has_not_begun(is_nested: bool) -> None:
    async def script(trip: Trip, is_first: bool) -> None:
        async def send_both() -> None:
            await asyncio.gather(trip._do("mail", 5), trip._do("text", 5))

        if is_first:
            sending = asyncio.create_task(send_both() if is_nested else trip._do("mail", 5))
            await trip.context.continue_as_new(False)
            await sending

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        with pytest.raises(RuntimeError, match=r"'mail'.* still running"):
            await c.ref(Trip, 1).lenient(True)


@pytest.mark.parametrize("replay", [False, True])
@simulated()
async def test_the_cancelled_losers_of_a_race_do_not_count_as_running(replay: bool) -> None:
    async def script(trip: Trip, left: int) -> int:
        steps = [trip._do("fast", 1), trip._do("slow", 50), trip._wait("never")]
        tasks: list[asyncio.Task[Any]] = [asyncio.create_task(step) for step in steps]
        _, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for loser in losers:
            loser.cancel()
        if left:
            await trip.context.continue_as_new(left - 1)
        return left

    use(script)
    async with cluster(1, hosts=[MODULE], replay=replay) as c:
        assert (await c.ref(Trip, 1).strict(2), acts) == (0, ["fast", "slow"] * 3)


@simulated()
async def test_a_cancellation_that_only_a_task_has_caught_carries_over() -> None:
    async def script(trip: Trip, is_first: bool) -> None:
        async def renew() -> None:
            with contextlib.suppress(RunCancelled):
                await trip._wait("never")
            await trip.context.continue_as_new(False)

        await (asyncio.gather(renew()) if is_first else trip._do("second round"))

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).lenient, True)
        await asyncio.sleep(5)
        await run.cancel()
        await asyncio.sleep(5)
        assert (await run.status(), acts) == ("cancelled", [])

"""What a run promises where it meets children, cancellations, outages, releases and operators."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

import pytest

from ringcast import (
    Actor,
    DurableActor,
    Fatal,
    LockLost,
    MailboxFull,
    NodeConfig,
    RunCancelled,
    StepInterrupted,
    current_run,
    handler,
    stored_list,
    tell,
    using,
)
from ringcast.discovery.member import PARENTS
from ringcast.runtime.durable.workflows.handles import starter
from ringcast.runtime.durable.workflows.history import run_table
from ringcast.runtime.node.assembly import Parts
from ringcast.testing import Cluster, cluster, simulated

calls: Counter[str] = Counter()
seen: list[Any] = []
release: dict[str, Any] = {}
STORIES: dict[str, Callable[[Job], Awaitable[Any]]] = {}


@pytest.fixture(autouse=True)
def forget() -> None:
    for one in (calls, seen, release):
        one.clear()


def story(function: Callable[[Job], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


class CarrierError(Exception):
    pass


async def act(name: str, seconds: float = 0.0, failures: int = 0) -> str:
    calls[name] += 1
    await asyncio.sleep(seconds)
    if calls[name] <= failures:
        raise CarrierError(name)
    return name


class Job(DurableActor[list[str]], name="promises.Job", idle_after=5, expose=True):
    lines = stored_list(str)

    async def on_start(self) -> None:
        calls["activations"] += 1

    @handler(resumable=True)
    async def run(self, story: str, ballast: bytes = b"") -> Any:
        return await STORIES[story](self)

    async def note(self, text: str) -> None:
        self.state.append(text)

    async def abort(self) -> int:
        return self.context.cancel(self.run)

    async def order(self, story: str) -> None:
        await self.context.send(self.note, "before")
        await self.context.send(self.run, story)
        await self.context.send(self.note, "after")

    @handler(background=True)
    async def peek(self) -> str:
        return "here"

    def _do(self, name: str, seconds: float = 0.0, failures: int = 0, **options: Any) -> Awaitable[str]:
        return self.context.step(name, act, name, seconds, failures, **options)

    async def _append(self) -> None:
        await self.lines.append("line")

    async def _hang(self) -> None:
        await asyncio.sleep(1000)


class Account(DurableActor[int], name="promises.Account"):
    async def add(self, amount: int) -> None:
        self.state += amount

    async def mail(self) -> None:
        await act("mail", 2)

    async def slow(self) -> str:
        await act("slow", 35)
        return await self.context.ref(Plain, 1).call()


class Plain(Actor, name="promises.Plain"):
    async def call(self, seconds: float = 0.0) -> str:
        return await act("plain", seconds)


def logged(c: Cluster, level: str = "error") -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level == level]


def total(c: Cluster, count: str) -> float:
    return sum(node.stats()[count] for node in c.running)


async def operate(c: Cluster, what: str) -> dict[str, Any]:
    return await c.node(0).run(lambda node: node._parts.durable.unsent.answer(what, None))


async def notes(c: Cluster, key: Any = "one") -> list[str] | None:
    return await c.read(c.ref(Job, key))


# ---- children ------------------------------------------------------------------------------------------------


@story
async def child(job: Job) -> str:
    await job._do("child")
    await job.context.until(lambda: job.state, timedelta(days=3), name="signal")
    return await job._do("booking", failures=release.get("failures", 0))


@story
async def parent(job: Job) -> None:
    try:
        outcome = await job.context.step("child", job.context.ref(Job, f"of {job.context.key}").run, child, tries=2)
    except RunCancelled as error:
        outcome = str(error)
    await job.context.step("close", job.note, outcome)


@pytest.mark.parametrize("count", [5, pytest.param(10_000, marks=pytest.mark.slow)])
@simulated(limit=10_000)
async def test_parents_that_wait_for_days_are_not_activated(count: int) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        for key in range(count):
            await tell(c.ref(Job, key).run, parent)
        await c.until(lambda: calls["child"] == count and not total(c, "actors"), 100, "all have left memory")
        await c.kill(0)
        await c.start(0)
        await c.skip(timedelta(days=2))
        await asyncio.sleep(20)
        assert calls["activations"] == 2 * count
        await c.skip(timedelta(days=1))
        await c.until(lambda: calls["booking"] == count and not total(c, "actors"), 500, "all have ended")
        assert [await notes(c, key) for key in range(count)] == [["booking"]] * count
        assert (calls["child"], logged(c)) == (count, [])
        assert not await c.node(0).run(lambda node: node._parts.store.items('["promises.Job","of 0"]', "", 10))


@simulated()
async def test_the_next_try_of_a_parent_that_has_left_memory_is_a_new_child() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        release["failures"] = 1
        await tell(c.ref(Job, "one").run, parent)
        await asyncio.sleep(20)
        await c.ref(Job, "of one").note("go")
        await asyncio.sleep(10)
        assert (await notes(c), calls["child"], logged(c)) == (["booking"], 2, [])


@simulated()
async def test_a_parent_learns_that_its_child_was_erased() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, parent)
        await asyncio.sleep(20)
        assert await c.erase(c.ref(Job, "of one"))
        await asyncio.sleep(5)
        assert ("dropped or erased" in str(await notes(c)), calls["child"]) == (True, 1)


@simulated()
async def test_parents_stay_in_memory_while_a_member_would_not_wake_them(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, parent)
        await c.until(lambda: calls["child"] == 1 and not total(c, "actors"), 20, "both have left memory")
        real = Parts._features
        monkeypatch.setattr(Parts, "_features", lambda parts: {k: v for k, v in real(parts).items() if k != PARENTS})
        older = await c.add()
        await asyncio.sleep(60)
        assert total(c, "actors") == 2
        await c.leave(older)
        await c.until(lambda: not total(c, "actors"), 90, "both have left memory again")
        await c.ref(Job, "of one").note("go")
        await asyncio.sleep(5)
        assert (await notes(c), calls["child"]) == (["booking"], 1)


# ---- steps at other actors -----------------------------------------------------------------------------------


@story
async def deposits(job: Job) -> None:
    account = job.context.ref(Account, "all")
    await job.context.sleep(2, name="soon")
    await asyncio.gather(*(job.context.step(f"add {n}", account.add, 1) for n in range(6000)))
    await job.context.step("close", job.note, "done")


@pytest.mark.slow
@simulated(limit=10_000)
async def test_thousands_of_steps_to_one_account_add_up_across_an_outage_and_a_kill() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Job, key)) is not c.owner(c.ref(Account, "all")))
        await tell(c.ref(Job, key).run, deposits)
        await c.until(lambda: total(c, "state_saves") > 20, 10, "the steps have begun")
        await c.cut_store(victim := c.owner(c.ref(Job, key)))
        await asyncio.sleep(15)
        await c.kill(victim)
        await c.heal_store()
        await asyncio.sleep(120)
        assert (await notes(c, key), await c.read(c.ref(Account, "all"))) == (["done"], 6000)


@story
async def deposit(job: Job) -> None:
    await job.context.step("add", job.context.ref(Account, "all").add, 1)
    await job.context.step("close", job.note, "done")


@simulated()
async def test_a_step_takes_effect_once_after_days_without_its_node() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        store, real = c.sim.store, c.sim.store.write

        async def write(write: Any) -> Any:
            is_lost = "Job" in write.id and total(c, "state_saves") >= 2
            return await (asyncio.sleep(100) if is_lost else real(write))

        store.write = write  # type: ignore[method-assign]
        await tell(c.ref(Job, "one").run, deposit)
        await asyncio.sleep(1)
        assert (await notes(c), await c.read(c.ref(Account, "all"))) == (None, 1)
        await c.kill(0)
        store.write = real  # type: ignore[method-assign]
        await c.skip(timedelta(days=3))
        await c.start(0)
        await asyncio.sleep(10)
        assert (await notes(c), await c.read(c.ref(Account, "all"))) == (["done"], 1)


@story
async def mail_once(job: Job) -> None:
    with contextlib.suppress(StepInterrupted):
        await job.context.step("mail", job.context.ref(Account, "all").mail, once=True, tries=3)
    await job.context.step("close", job.note, "done")


@simulated()
async def test_once_holds_for_a_handler_of_another_actor() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, mail_once)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Account, "all")))
        await asyncio.sleep(40)
        assert (await notes(c), calls["mail"]) == (["done"], 1)


@story
async def slow_handler(job: Job) -> None:
    await job.context.step("close", job.note, await job.context.step("slow", job.context.ref(Account, 1).slow, tries=3))


@simulated()
async def test_a_slow_handler_inherits_no_deadline_from_its_step() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, slow_handler)
        await asyncio.sleep(45)
        assert (await notes(c), calls["slow"]) == (["plain"], 1)


AWAY: dict[str, Callable[[Job], tuple[Any, ...]]] = {
    "read": lambda job: (job.context.read, job.context.ref(Account, 1)),
    "queue": lambda job: (job.context.queue("q", int).put, 1),
    "dict": lambda job: (job.context.dict("d", int).set, "k", 1),
    "list": lambda job: (job.lines.last, 5),
    "function": lambda job: (lambda: job.context.read(job.context.ref(Account, 1)),),
    "background": lambda job: (job.context.ref(Job, "other").peek,),
}


@story
async def during_an_outage(job: Job) -> None:
    await job.context.step("line", job._append)
    await job._do("before", 0.5)
    await asyncio.sleep(0)
    release["outage"]()
    await job.context.step("away", *AWAY[job.context.key](job))
    await job.context.step("close", job.note, "done")


@pytest.mark.parametrize("kind", AWAY)
@simulated()
async def test_a_store_that_is_away_costs_no_try(kind: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        weather = c.sim.store.weather

        def begin() -> None:
            c.sim.store.weather, release["outage"] = type(weather)(0, 1, 0), lambda: None

        release["outage"] = begin
        await tell(c.ref(Job, kind).run, during_an_outage)
        await asyncio.sleep(45)
        await c.heal_store()
        await asyncio.sleep(40)
        assert await notes(c, kind) == ["done"]


@story
async def plain_call(job: Job) -> None:
    await job.context.step("close", job.note, await job.context.step("call", job.context.ref(Plain, 1).call, 2))


@simulated()
async def test_a_plain_actor_whose_node_is_lost_costs_no_try() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Job, key)) is not c.owner(c.ref(Plain, 1)))
        await tell(c.ref(Job, key).run, plain_call)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Plain, 1)))
        await asyncio.sleep(40)
        assert await notes(c, key) == ["plain"]


# ---- cancellations -------------------------------------------------------------------------------------------


@story
async def charged(job: Job) -> None:
    try:
        await job._do("charge", failures=1)
    except RunCancelled:
        await job.context.step("close", job.note, "undone")
        raise


@simulated()
async def test_a_run_that_was_cancelled_while_put_aside_only_compensates_when_retried() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, charged)
        await asyncio.sleep(20)
        assert (total(c, "actors"), total(c, "messages_put_aside"), calls["activations"]) == (0, 1, 1)
        assert await c.ref(Job, "one").abort() == 1
        await asyncio.sleep(20)
        assert len((await operate(c, "retry sent"))["ids"]) == 1
        await asyncio.sleep(1)
        assert (await notes(c), calls["charge"], total(c, "messages_put_aside")) == (["undone"], 1, 0)


@simulated()
async def test_a_run_that_is_only_sent_yet_is_cancelled_and_keeps_its_place() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        job = c.ref(Job, "one")
        assert (await asyncio.gather(job.order(charged), job.abort()))[1] == 1
        await asyncio.sleep(1)
        assert ([one for one in await notes(c) or () if one != "undone"], calls["charge"]) == (["before", "after"], 0)
        assert "undone" in (await notes(c) or ())


@story
async def grouped(job: Job) -> None:
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(job.context.sleep(100, name="nap"))
    except* RunCancelled:
        seen.append("stopped")
    await job._do("undo")


@story
async def raced(job: Job) -> None:
    await asyncio.wait([task := asyncio.ensure_future(job.context.sleep(100, name="nap"))])
    with contextlib.suppress(RunCancelled):
        task.result()
    await job._do("undo")


@story
async def heedless(job: Job) -> None:
    await asyncio.gather(job.context.sleep(100, name="nap"), return_exceptions=True)
    await asyncio.gather(job._do("undo"))


@pytest.mark.parametrize(("story", "undone"), [(grouped, 1), (raced, 1), (heedless, 0)])
@simulated()
async def test_steps_work_again_in_a_task_that_has_got_the_cancellation(story: str, undone: int) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(20)
        await c.ref(Job, "one").abort()
        await asyncio.sleep(20)
        assert (calls["undo"], total(c, "actors"), logged(c)) == (undone, 0, [])


@story
async def busy(job: Job) -> None:
    await asyncio.gather(*(job._do(f"step {n}", 50) for n in range(20)))


class Narrow(Job, name="promises.Narrow", mailbox=10): ...


@simulated()
async def test_running_steps_take_no_room_from_background_calls() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Narrow, "one").run, busy)
        await asyncio.sleep(1)
        assert await using(c.ref(Narrow, "one"), timeout=1).peek() == "here"


# ---- time ----------------------------------------------------------------------------------------------------


@story
async def approval(job: Job) -> None:
    await asyncio.gather(job._do("mail"), job._do("text"))
    is_approved = await job.context.until(lambda: job.state, 600, name="approval")
    await job._do("approved" if is_approved else "expired")


@pytest.mark.parametrize("how", ["down", "paused"])
@simulated(limit=2000)
async def test_a_deadline_that_has_passed_wins_over_a_later_approval(how: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(1)
        if how == "down":
            await c.kill(0)
            await c.skip(1200)
            await c.start(0)
        else:
            await c.step_date(1200)
        await c.ref(Job, "one").note("approved")
        await asyncio.sleep(10)
        assert (calls["approved"], calls["expired"]) == (0, 1)


@story
async def two_in_time(job: Job) -> None:
    began = time.monotonic()
    try:
        async with asyncio.timeout(30):
            await job._do("charge", 25)
            await job._do("ship", 25)
    except TimeoutError:
        await job._do("refund")
    seen.append(round(time.monotonic() - began))
    await job.context.sleep(100, name="nap")


@simulated()
async def test_a_timeout_around_two_steps_fires_at_its_place_in_each_pass() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, two_in_time)
        await asyncio.sleep(200)
        assert (seen, calls["ship"], calls["refund"], logged(c, "warning")) == ([30, 0], 1, 1, [])


@story
async def hanging_method(job: Job) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(job.context.step("hang", job._hang), 1)


@story
async def partial_result(job: Job) -> None:
    async def think() -> str:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(10)
        return "half"

    async with asyncio.timeout(1):
        seen.append(await job.context.step("think", think))
    await job.context.sleep(20, name="nap")


@story
async def polling(job: Job) -> None:
    task = asyncio.ensure_future(job._do("slow", 10))
    while not task.done():  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    seen.append(len(job.context._provider.runs.table._runs[job.context.message_id].records) < 300)


@pytest.mark.parametrize(("story", "found"), [(hanging_method, []), (partial_result, ["half"] * 2), (polling, [True])])
@simulated()
async def test_timers_of_asyncio_work_as_anywhere(story: str, found: list[object]) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Job, "one").run(story) if story != partial_result else await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(40)
        assert (seen, logged(c)) == (found, [])


@story
async def long_step(job: Job) -> None:
    await job._do("long", 10_000)


@simulated(limit=2000)
async def test_crashes_that_are_minutes_apart_do_not_add_up() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, long_step)
        for _ in range(7):
            await asyncio.sleep(130)
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(10)
        assert (calls["long"], logged(c)) == (8, [])


# ---- locks and limiters --------------------------------------------------------------------------------------


@story
async def locked(job: Job) -> None:
    async with job.context.lock("first"):
        await job._do("first")
    for number in range(3):
        async with job.context.limiter("mail", 1, 4.0):
            await job._do(f"mail {number}")
    try:
        async with job.context.lock("second") as fence:
            seen.append(fence)
            await job.context.sleep(60, name="canary")
            await job._do("finish")
    except LockLost:
        await job._do("lost")


@simulated()
async def test_a_later_pass_takes_only_the_lock_that_its_run_was_holding() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, locked)
        await asyncio.sleep(30)
        await c.kill(0)
        await c.start(0)

        async def hold_the_first(node: Any) -> None:
            async with node.lock("first"):
                await asyncio.sleep(7)
                assert len(seen) == 2, "the pass has waited neither for that lock nor for the limiter"
                with pytest.raises(TimeoutError):
                    await node.lock("second", timeout=0).__aenter__()

        await c.node(0).run(hold_the_first)
        await asyncio.sleep(60)
        assert (seen[0] < seen[1], calls["finish"], calls["first"], logged(c)) == (True, 1, 1, [])


# ---- releases ------------------------------------------------------------------------------------------------


@story
async def changed(job: Job) -> None:
    async def offer(name: str, seconds: float) -> str:
        if release.get(name) == "add":
            await job._do("audit", 3)
        if release.get(name) == "add a wait":
            await job.context.sleep(3, name="audit")
        if release.get(name) != "drop":
            await job._do(f"ask {name}", seconds)
        return await job._do(name)

    async with asyncio.timeout(2.5):
        offers = [
            await one for one in asyncio.as_completed(map(asyncio.ensure_future, [offer("slow", 2), offer("fast", 1)]))
        ]
    await job.context.sleep(30, name="nap")
    seen.append(offers)
    await job.context.sleep(30, name="second nap")


@pytest.mark.parametrize("change", [{"fast": "add"}, {"fast": "add a wait"}, {"slow": "drop"}, {"fast": "drop"}])
@simulated()
async def test_a_release_that_adds_or_drops_a_step_keeps_the_order(change: dict[str, str]) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, changed)
        await asyncio.sleep(20)
        release.update(change)
        await asyncio.sleep(100)
        assert (seen, calls["fast"], calls["slow"], logged(c)) == ([["fast", "slow"]] * 2, 1, 1, [])


class Declined(Exception):
    pass


@story
async def declined(job: Job) -> None:
    def decline() -> None:
        raise Declined

    try:
        await job.context.step("charge", decline)
    except Declined:
        await job.context.sleep(30, name="nap")
    except Exception:
        await job._do("other branch")


@simulated()
async def test_a_run_stops_if_the_class_of_a_recorded_exception_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, declined)
        await asyncio.sleep(20)
        await c.kill(0)
        monkeypatch.delitem(globals(), "Declined")
        await c.start(0)
        await asyncio.sleep(30)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert (":Declined of the exception of its step 'charge'" in listed["error"], calls["other branch"]) == (
            True,
            0,
        )


# ---- failures and limits -------------------------------------------------------------------------------------


class Broken(Fatal):
    pass


@story
async def odd_failures(job: Job) -> list[Any]:
    def fail(error: Exception) -> None:
        run = current_run()
        assert run is not None
        seen.append((run.step_id == job.context.message_id != run.id, run.try_number))
        raise error

    found: list[Any] = [(run := current_run()) and (run.id == job.context.message_id, run.step_id)]
    for error in (CarrierError("x" * 20_000_000), Broken()):
        try:
            await job.context.step(type(error).__name__, fail, error, tries=2)
        except (CarrierError, Broken) as raised:
            found.append(len(str(raised)) < 2000)
    return found


@simulated()
async def test_a_huge_exception_is_cut_off_and_a_fatal_one_is_not_tried_again() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        assert await c.ref(Job, "one").run(odd_failures) == [(True, None), True, True]
        assert (seen, current_run()) == ([(True, 1), (True, 2), (True, 1)], None)


@story
async def late_failure(job: Job) -> None:
    await job._do("ship", 5, failures=9)


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("after", [0.005, 1])
@simulated()
async def test_a_failure_is_kept_if_its_caller_has_stopped_waiting(after: float, key: str | None) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.2)

        async def give_up(node: Any) -> None:
            ask = asyncio.ensure_future(using(node.ref(Job, "one"), idempotency_key=key).run(late_failure))
            while after < 1 and not calls["activations"]:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            await asyncio.sleep(after)
            ask.cancel()

        await c.node(0).run(give_up)
        await asyncio.sleep(10)
        assert (total(c, "messages_put_aside"), logged(c)) == (1, ["a run is put aside"])


@story
async def careless(job: Job) -> None:
    seen.append(asyncio.ensure_future(job._do("mail", 5)))
    await job._do("close", 1)


@simulated()
async def test_an_answered_failure_and_a_step_that_nobody_awaits_are_logged() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(CarrierError):
            await c.ref(Job, "one").run(late_failure)
        await c.ref(Job, "one").run(careless)
        assert [event[:15] for event in logged(c, "warning")] == ["a run has faile", "a run has ended"]


@simulated()
async def test_what_cannot_be_written_stops_its_own_run_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    real = run_table.to_value
    monkeypatch.setattr(run_table, "to_value", lambda stored: real(object() if stored[0] == "ship" else stored))  # type: ignore[arg-type]
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, late_failure)
        await asyncio.sleep(6)
        await c.ref(Job, "one").run(deposit)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert "cannot be stored" in listed["error"]
        assert (await operate(c, "drop sent"))["ids"] == [listed["id"]]


@simulated(tls=True)
async def test_the_arguments_of_an_actors_runs_have_a_limit_for_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starter, "BYTES_MAX", 1)
    async with cluster(1, hosts=[__name__], config=NodeConfig(max_state_bytes=1024)) as c:
        job, of_client = c.ref(Job, "one"), (await c.client()).ref(Job, "one")
        for _ in range(10):
            await tell(job.run, long_step, bytes(950))
        with pytest.raises(MailboxFull, match="no more room"):
            await of_client.run(long_step, bytes(800))
        assert await job.abort() == 10
        assert logged(c, "warning") == ["the arguments of an actor's runs take much memory"]
        await asyncio.sleep(1)
        await of_client.run(deposit, bytes(800))

"""Resumable handlers: their steps, waits and ends."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    At,
    CallTimeout,
    CodecError,
    ConfigError,
    DurableActor,
    RunCancelled,
    StepInterrupted,
    StoreError,
    Unreachable,
    WrongArguments,
    handler,
    stored_list,
    submit,
    tell,
    using,
)
from ringcast.runtime.stores import Write, Written
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

calls: Counter[str] = Counter()
ids: dict[str, set[str | None]] = {}
seen: list[Any] = []
tenant: ContextVar[str] = ContextVar("tenant")


@pytest.fixture(autouse=True)
def forget() -> None:
    for table in (calls, ids, seen):
        table.clear()


class CarrierError(Exception):
    pass


@dataclass
class State:
    is_approved: bool = False
    notes: list[str] = field(default_factory=list[str])


class Till(DurableActor[int], name="runs.Till"):
    async def add(self, amount: int) -> int:
        await asyncio.sleep(1)
        self.state += amount
        return self.state

    async def bloat(self) -> None:
        self.state = bytes(1 << 24)  # type: ignore[assignment]

    async def add_at_last(self, amount: int) -> int:
        calls["till"] += 1
        if calls["till"] < 3:
            raise CarrierError("not yet")
        return await self.add(amount)


class Job(DurableActor[State], name="runs.Job", idle_after=5):
    """Runs whatever story a test names."""

    lines = stored_list(str)

    @handler(resumable=True)
    async def run(self, story: str) -> Any:
        calls["passes"] += 1
        return await STORIES[story](self)

    async def approve(self) -> None:
        self.state.is_approved = True

    async def abort(self, is_rolled_back: bool = False) -> int:
        count = self.context.cancel(self.run)
        if is_rolled_back:
            raise ValueError
        return count

    async def notes(self) -> list[str]:
        return self.state.notes

    async def start_by(self, way: str, story: str) -> None:
        if way == "send":
            await self.context.send(self.run, story)
        else:
            await self.context.remind("start", At.after(60), self.run, story)

    def _note(self, text: str) -> None:
        self.state.notes.append(text)
        if text == "bad":
            raise CarrierError(text)

    def _outside(self, name: str, seconds: float = 0.0, failures: int = 0) -> Awaitable[str]:
        async def call() -> str:
            calls[name] += 1
            ids.setdefault(name, set()).add(self.context.message_id)
            await asyncio.sleep(seconds)
            if calls[name] <= failures:
                raise CarrierError(name)
            return name

        return self.context.step(name, call, tries=3, once=name == "once")


STORIES: dict[str, Callable[[Job], Awaitable[Any]]] = {}


def story(function: Callable[[Job], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


@story
async def approval(job: Job) -> str:
    await asyncio.gather(job._outside("a"), job._outside("b"))
    is_approved = await job.context.until(lambda: job.state.is_approved, timedelta(days=3), name="approval")
    await job.context.step("close", job._note, outcome := "approved" if is_approved else "expired")
    return outcome


def other(c: Cluster, node: ClusterNode) -> ClusterNode:
    return next(one for one in c.running if one is not node)


def logged(c: Cluster, level: str = "error") -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level == level]


def actors(c: Cluster) -> float:
    return sum(node.stats()["actors"] for node in c.running)


async def operate(c: Cluster, what: str) -> dict[str, Any]:
    return await c.node(0).run(lambda node: node._parts.durable.unsent.answer(what, None))


@simulated()
async def test_a_waiting_run_leaves_memory_and_the_store_alone_until_its_signal() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        job = c.ref(Job, "one")
        await tell(job.run, approval)
        await c.until(lambda: calls["b"] == 1 and not actors(c), 20, "the actor is idle")
        claims = [node.stats()["state_claims"] for node in c.running]
        await asyncio.sleep(30)
        assert [node.stats()["state_claims"] for node in c.running] == claims
        await job.approve()
        await asyncio.sleep(1)
        assert await job.notes() == ["approved"]
        assert calls == {"a": 1, "b": 1, "passes": 2}
        assert not logged(c)


@pytest.mark.parametrize("rest", [0, 20])
@simulated()
async def test_a_deadline_wakes_the_run_without_a_call(rest: float) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(rest)
        await c.skip(timedelta(days=3, minutes=-1))
        assert not await c.ref(Job, "one").notes()
        await asyncio.sleep(rest)
        await c.skip(120)
        assert await c.ref(Job, "one").notes() == ["expired"]


@pytest.mark.parametrize("fault", ["kill", "leave"])
@simulated()
async def test_an_ask_with_a_key_follows_its_run_and_later_gets_the_stored_result(fault: str) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        owner = c.owner(c.ref(Job, "one"))
        job = using(other(c, owner).ref(Job, "one"), idempotency_key="k", timeout=100)
        asks = [asyncio.ensure_future(job.run(approval)) for _ in range(2)]
        await asyncio.sleep(10)
        began = c.now
        await getattr(c, fault)(owner)
        assert c.now - began < 5, "a run that waits keeps no node from leaving"
        await c.settled()
        await job.approve()
        assert [*await asyncio.gather(*asks), await job.run(approval)] == ["approved"] * 3
        assert (calls["a"], await job.notes()) == (1, ["approved"])
        with pytest.raises(WrongArguments, match="other arguments"):
            await job.run("another")


@simulated()
async def test_an_ask_without_a_key_learns_that_its_run_goes_on() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        owner = c.owner(c.ref(Job, "one"))
        job = other(c, owner).ref(Job, "one")
        with pytest.raises(CallTimeout, match="its run goes on"):
            await using(job, timeout=2).run(approval)
        ask = asyncio.ensure_future(job.run(approval))
        await asyncio.sleep(1)
        await c.leave(owner)
        with pytest.raises(Unreachable, match="goes on elsewhere"):
            await ask
        await job.approve()
        await asyncio.sleep(1)
        assert await job.notes() == ["approved"] * 2


@story
async def slow(job: Job) -> None:
    try:
        await job._outside("slow", 5)
        await job._outside("once", 5)
    except StepInterrupted:
        await job.context.step("doubt", job._note, "interrupted")
    else:
        await job.context.step("close", job._note, "done")


@pytest.mark.parametrize(
    ("fault", "after", "slow_calls", "note"),
    [("kill", 2, 2, "done"), ("kill", 7, 1, "interrupted"), ("leave", 2, 1, "done"), ("leave", 7, 1, "done")],
)
@simulated()
async def test_a_step_is_repeated_only_after_a_crash(fault: str, after: float, slow_calls: int, note: str) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, slow)
        await asyncio.sleep(after)
        await getattr(c, fault)(c.owner(c.ref(Job, "one")))
        await asyncio.sleep(40)
        assert (calls["slow"], calls["once"], len(ids["slow"]), ids["slow"] & ids["once"]) == (slow_calls, 1, 1, set())
        assert await c.ref(Job, "one").notes() == [note]


@story
async def retries(job: Job) -> list[str]:
    outcomes = [await job._outside("flaky", failures=2)]
    for step in (job._outside("broken", failures=9), job.context.step("turn", job._note, "bad", tries=2)):
        try:
            await step
        except CarrierError as error:
            outcomes.append(f"{error} failed")
    try:
        await job.context.step("lock", lambda: calls.update(["lock"]) or threading.Lock(), tries=3)
    except CodecError as error:
        outcomes.append(str(error).partition(":")[2].partition(" cannot")[0].strip()[-23:])
    seen.append(outcomes)
    await job.context.sleep(100, name="nap")
    return outcomes


@simulated()
async def test_failures_are_tried_again_then_recorded_and_raised_in_every_pass() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, retries)
        await asyncio.sleep(120)
        assert seen == [["flaky", "broken failed", "bad failed", "sult of its step 'lock'"]] * 2
        assert calls == {"flaky": 3, "broken": 3, "lock": 1, "passes": 2}
        assert await c.ref(Job, "one").notes() == [], "the turn of a failed step is rolled back"


@story
async def pay(job: Job) -> int:
    return await job.context.step("pay", functools.partial(job.context.ref(Till, "till").add, amount=5))


@pytest.mark.parametrize("victim", [Job, Till])
@pytest.mark.parametrize("after", [0.5, 1.002])
@simulated()
async def test_a_step_at_another_durable_actor_takes_effect_once(victim: type[Any], after: float) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await tell(c.ref(Job, "till").run, pay)
        await asyncio.sleep(after)
        await c.kill(c.owner(c.ref(victim, "till")))
        await asyncio.sleep(40)
        assert await c.ref(Till, "till").add(0) == 5
        assert not logged(c)


@story
async def parent(job: Job) -> None:
    await job.context.step(
        "close", job._note, await job.context.step("child", job.context.ref(Job, "two").run, approval)
    )


@simulated()
async def test_a_run_waits_for_a_run_of_another_actor_beyond_any_timeout() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, parent)
        await asyncio.sleep(100)
        await c.ref(Job, "two").approve()
        await asyncio.sleep(5)
        assert (await c.ref(Job, "one").notes(), calls["a"]) == (["approved"], 1)


@story
async def compensated(job: Job) -> None:
    try:
        await asyncio.gather(job._outside("long", 500), job.context.sleep(500, name="nap"))
    except RunCancelled:
        await job._outside("undo", 5)
        await job.context.step("close", job._note, "undone")
        raise


@pytest.mark.parametrize("kill_after", [None, 0, 2])
@simulated()
async def test_a_cancelled_run_compensates(kill_after: float | None) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        job = other(c, owner := c.owner(c.ref(Job, "one"))).ref(Job, "one")
        ask = asyncio.ensure_future(using(job, idempotency_key="k", timeout=100).run(compensated))
        await asyncio.sleep(1)
        with pytest.raises(ValueError):  # noqa: PT011
            await job.abort(True)
        await asyncio.sleep(1)
        assert (calls["undo"], await job.abort()) == (0, 1)
        if kill_after is not None:
            await asyncio.sleep(kill_after)
            await c.kill(owner)
        with pytest.raises(RunCancelled, match="was cancelled by its actor"):
            await ask
        assert (calls["long"], await job.notes()) == (1, ["undone"])


@simulated()
async def test_a_compensating_method_waits_for_a_store_that_is_away() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell((job := c.ref(Job, "one")).run, compensated)
        await asyncio.sleep(1)
        await job.abort()
        await c.until(lambda: calls["undo"] == 1, 5, "the run compensates")
        store, refusals = c.sim.store, [StoreError("away", certainty=NOT_SENT)] * 20
        real = store.write

        async def write(write: Write) -> Written:
            if refusals and b"undone" in (write.payload or b""):
                raise refusals.pop()
            return await real(write)

        store.write = write  # type: ignore[method-assign]
        await asyncio.sleep(60)
        assert (await job.notes(), refusals) == (["undone"], [])


@story
async def noted(job: Job) -> None:
    await job.context.step("note", job._note, "noted")


@simulated()
async def test_a_leave_does_not_wait_for_a_method_that_would_try_the_store_again() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        owner = c.owner(c.ref(Job, "one"))
        job, store, began = other(c, owner).ref(Job, "one"), c.sim.store, c.now
        real = store.write

        async def write(write: Write) -> Written:
            if c.now < began + 3 and b"noted" in (write.payload or b""):
                raise StoreError("away", certainty=NOT_SENT)
            return await real(write)

        store.write = write  # type: ignore[method-assign]
        await tell(job.run, noted)
        await asyncio.sleep(1)
        await c.leave(owner)
        assert c.now < began + 10
        await asyncio.sleep(5)
        assert await job.notes() == ["noted"]


@story
async def insistent(job: Job) -> int:
    return await job.context.step("pay", job.context.ref(Till, "till").add_at_last, 5, tries=3)


@simulated()
async def test_each_try_at_another_durable_actor_runs_its_handler() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        assert (await c.ref(Job, "one").run(insistent), calls["till"]) == (5, 3)


@story
async def tidy(job: Job) -> None:
    try:
        await job.context.sleep(100, name="nap")
    finally:
        await job._outside("release")


@simulated()
async def test_a_finally_does_nothing_while_its_run_is_put_away() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, tidy)
        await asyncio.sleep(50)
        assert (actors(c), calls["release"]) == (0, 0)
        await asyncio.sleep(60)
        assert calls["release"] == 1


@story
async def impatient(job: Job) -> None:
    try:
        await asyncio.wait_for(job._outside("late", 5), 1)
    except TimeoutError:
        seen.append("gave up")
    await job.context.sleep(100, name="nap")


@simulated()
async def test_a_step_that_the_handler_has_given_up_does_not_run_in_a_later_pass() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, impatient)
        await asyncio.sleep(120)
        assert (seen, calls["late"]) == (["gave up"] * 2, 1)


@story
async def leaky(job: Job) -> str:
    async def leak() -> None:
        calls["leak"] += 1
        (reply := asyncio.get_running_loop().create_future()).cancel()
        await reply

    try:
        await job.context.step("leak", leak, tries=2)
    except RuntimeError as error:
        seen.append(str(error))
    await job.context.sleep(20, name="nap")
    return await job.context.step("close", str, "closed")


@simulated()
async def test_a_step_whose_call_raises_a_cancellation_of_its_own_has_failed() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, leaky)
        await asyncio.sleep(35)
        assert (calls["leak"], len(seen), actors(c), logged(c)) == (2, 2, 0, [])
        assert "raised CancelledError, although nobody" in seen[0]


async def _turn(job: Job) -> None:
    async with job.context.turn():
        pass


async def _twice(job: Job) -> None:
    for _ in range(2):
        await job._outside("a")


async def _unawaited(job: Job) -> None:
    job._outside("a")
    await job._outside("b")


def _raise_with_a_lock() -> None:
    error = CarrierError()
    vars(error)["lock"] = threading.Lock()
    raise error


async def _lost_attribute(job: Job) -> None:
    try:
        await job.context.step("a", _raise_with_a_lock)
    except CarrierError as error:
        error.lock.release()  # type: ignore[attr-defined]


MISTAKES: dict[str, tuple[Callable[[Job], Any], type[Exception], str]] = {
    "read": (lambda job: job.state, RuntimeError, "uses self.state outside a step"),
    "write": (lambda job: setattr(job, "state", State()), RuntimeError, "uses self.state outside a step"),
    "count": (lambda job: job.lines.count(), RuntimeError, "uses the stored 'lines' outside a step"),
    "append": (lambda job: job.lines.append(""), RuntimeError, "outside a step"),
    "turn": (_turn, RuntimeError, r"uses context.turn\(\) outside a step"),
    "send": (lambda job: job.context.send(job.approve), RuntimeError, r"uses context.send\(\) outside a step"),
    "ask": (lambda job: job.context.ref(Till, 1).add(1), RuntimeError, "make it a step"),
    "tell": (lambda job: tell(job.context.ref(Till, 1).add, 1), RuntimeError, "make it a step"),
    "submit": (lambda job: submit(job.context.ref(Till, 1).add, 1), RuntimeError, "make the call a step"),
    "queue": (lambda job: job.context.queue("q", int).put(1), RuntimeError, "make it a step"),
    "dict": (lambda job: job.context.dict("d", int).get("k"), RuntimeError, "make it a step"),
    "publish": (lambda job: job.context.topic("t", int).publish(1), RuntimeError, "make it a step"),
    "timer": (lambda job: job.context.after(1, job.approve), RuntimeError, "make it a step"),
    "twice": (_twice, RuntimeError, "uses the name 'a' twice"),
    "unawaited": (_unawaited, RuntimeError, "add `await`"),
    "nested": (lambda job: job.context.step("a", job._outside, "b"), RuntimeError, "or inside a step"),
    "lambda": (lambda job: job.context.step("a", lambda: setattr(job, "state", State())), RuntimeError, "a lambda"),
    "lost attribute": (_lost_attribute, AttributeError, "Catch it inside the step"),
    "refused turn": (lambda job: job.context.step("a", job.context.ref(Till, 1).bloat), StoreError, "max_state_bytes"),
    "nameless": (lambda job: job.context.until(bool), TypeError, "give it a name"),
    "empty name": (lambda job: job._outside(""), TypeError, "takes a name of 1 to 1000"),
    "called": (lambda job: job.context.step("a", job.approve()), TypeError, "uncalled"),  # type: ignore[call-overload]
    "tries": (lambda job: job.context.step("a", int, tries=0), ConfigError, "at least 1"),
    "duration": (lambda job: job.context.sleep(float("nan"), name="a"), ConfigError, "no duration"),
    "condition": (lambda job: job.context.until(job.notes, name="a"), TypeError, "cannot await"),
}
STORIES.update({name: mistake for name, (mistake, _, _) in MISTAKES.items()})


@simulated()
async def test_wrong_use_raises_with_the_remedy() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        job = c.ref(Job, "one")
        for name, (_, kind, text) in MISTAKES.items():
            with pytest.raises(kind, match=text):
                await job.run(name)
        with pytest.raises(WrongArguments, match="missing a required argument"):
            await job.run()  # type: ignore[call-arg]
        with pytest.raises(RuntimeError, match="outside a resumable handler"):
            await c.ref(Plain, 1).step()
        assert await c.ref(Till, 1).add(0) == 0


class Plain(Actor, name="runs.Plain"):
    async def step(self) -> None:
        context: Any = self.context
        await context.step("a", int)


def test_a_handler_that_cannot_be_resumed_is_refused_with_its_class() -> None:
    async def one(self: object) -> None: ...

    async def stream(self: object) -> Any:
        yield 1

    resumable: Any = handler(resumable=True)
    for base, name, function, text in [
        (Plain, "run", one, "make the class a DurableActor"),
        (Till, "run", stream, "a run outlives its reader"),
        (Till, "_run", one, "is no message"),
        (Till, "on_start", one, "is no message"),
    ]:
        with pytest.raises(TypeError, match=text):
            type("Wrong", (base,), {name: resumable(function)})
    with pytest.raises(TypeError, match="do not apply"):
        handler(resumable=True, read_only=True)  # type: ignore[call-overload]


@story
async def doomed(job: Job) -> None:
    await job._outside("a")
    await job.context.step("close", job._note, await job._outside("broken", failures=3))


@pytest.mark.parametrize(("command", "notes"), [("retry sent", ["broken"]), ("drop sent", [])])
@simulated()
async def test_a_run_that_fails_with_nobody_to_tell_is_put_aside(command: str, notes: list[str]) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, doomed)
        await asyncio.sleep(10)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(10)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert (listed["method"], listed["error"].rpartition(":")[2], calls["passes"]) == ("run", " broken", 1)
        assert (await operate(c, command))["ids"] == [listed["id"]]
        await asyncio.sleep(15)
        assert (actors(c), calls["a"], await c.ref(Job, "one").notes()) == (0, 1, notes)


@story
async def grouped(job: Job) -> None:
    async def tool() -> None:
        try:
            await job._outside("once", 20)
        except StepInterrupted:
            await job.context.step("doubt", job._note, "interrupted")

    async with asyncio.TaskGroup() as group:
        for part in (job._outside("broken", failures=3), job._outside("slow", 10), tool()):
            group.create_task(part)  # type: ignore[arg-type]
        group.create_task(job.context.sleep(10, name="nap"))
    await job.context.step("close", job._note, "done")


@simulated()
async def test_a_retry_repeats_the_failed_step_of_a_task_group_and_its_siblings() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, grouped)
        await asyncio.sleep(9)
        assert len((await operate(c, "retry sent"))["ids"]) == 1
        await asyncio.sleep(20)
        assert await c.ref(Job, "one").notes() == ["interrupted", "done"]
        assert calls == {"broken": 4, "slow": 2, "once": 1, "passes": 2}


@simulated()
async def test_an_ask_with_its_key_gets_the_failure_of_a_run_and_starts_no_other() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        job = using(c.ref(Job, "one"), idempotency_key="k")
        with pytest.raises(CallTimeout):
            await using(job, timeout=0.1).run(doomed)
        for _ in range(2):
            await asyncio.sleep(20)
            with pytest.raises(CarrierError, match="broken"):
                await job.run(doomed)
        assert (calls["passes"], (await operate(c, "unsent"))["messages"]) == (1, [])


@simulated()
async def test_a_run_that_keeps_ending_its_process_is_put_aside() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, compensated)
        for tries in range(1, 7):
            await c.until(lambda: calls["long"] == tries, 30, "the step runs")  # noqa: B023
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(20)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert calls["long"] == 6
        assert "does it crash the process" in listed["error"]


@pytest.mark.parametrize("way", ["send", "remind"])
@simulated()
async def test_a_sent_message_or_a_reminder_starts_one_run(way: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(unanswered=0.3)
        await using(c.ref(Job, "one"), idempotency_key="k").start_by(way, approval)
        await asyncio.sleep(90)
        await c.heal_store()
        await c.ref(Job, "one").approve()
        await asyncio.sleep(5)
        assert await c.ref(Job, "one").notes() == ["approved"]


@story
async def long(job: Job) -> int:
    total = sum([await job.context.step(f"step {n}", int, n) for n in range(300)])
    await job.context.sleep(30, name="nap")
    await job.context.step("close", job._note, f"{total} for {tenant.get()}")
    return total


@simulated()
async def test_a_run_outlasts_an_outage_keeps_its_variables_and_leaves_no_item() -> None:
    async with cluster(1, hosts=[__name__], carry=[tenant]) as c:

        async def start(node: Any) -> None:
            tenant.set("acme")
            await tell(node.ref(Job, "one").run, long)

        await c.node(0).run(start)
        await asyncio.sleep(0.05)
        await c.degrade_store(refuses=1)
        await asyncio.sleep(5)
        await c.heal_store()
        await asyncio.sleep(60)
        assert await c.ref(Job, "one").notes() == ["44850 for acme"]
        assert not await c.node(0).run(lambda node: node._parts.store.items('["runs.Job","one"]', "", 10))


@simulated()
async def test_a_run_waits_for_code_that_fits_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(20)
        with monkeypatch.context() as release:
            checked = "ringcast.runtime.durable.workflows.lifecycle.runner.why_not_bound"
            release.setattr(checked, Mock(return_value="it takes two now"))
            await c.ref(Job, "one").approve()
            await asyncio.sleep(1)
            [listed] = (await operate(c, "unsent"))["messages"]
            assert "do not fit its handler" in listed["error"]
            await c.leave(0)
        await c.start(0)
        await asyncio.sleep(5)
        assert (actors(c), await c.ref(Job, "one").notes()) == (1, ["approved"])


Full: type[CarrierError] = type("NoRoom", (CarrierError,), {})
"""Made as botocore makes its errors: no module has it under its name."""


def _refuse() -> None:
    raise Full("full")


@story
async def daily(job: Job) -> None:
    for day in range(3):
        await job.context.sleep(timedelta(days=1), name=f"wait {day}")
        await job._outside(f"mail {day}", 0.5)
        try:
            await job.context.step(f"book {day}", _refuse)
        except Full as error:
            seen.append(error.args)


@simulated()
async def test_a_skip_stops_at_each_deadline_and_an_exception_keeps_a_class_that_has_no_name() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, daily)
        await asyncio.sleep(1)
        await c.skip(timedelta(days=3, hours=1))
        assert seen == [("full",)] * 3


@story
async def waits_for(job: Job) -> None:
    await asyncio.wait_for(job.context.until(bool, name="never"), 60)


@story
async def times_out(job: Job) -> None:
    async with asyncio.timeout(60):
        await job.context.until(bool, name="never")


@pytest.mark.parametrize("story", [waits_for, times_out])
@simulated()
async def test_a_timeout_of_asyncio_around_a_wait_fires_with_a_warning(story: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(70)
        assert "TimeoutError" in (await operate(c, "unsent"))["messages"][0]["error"]
        assert sum("timeout of asyncio" in event for event in logged(c, "warning")) == 1


@story
async def trip(job: Job) -> None:
    booked: list[str] = []

    async def hotels() -> None:
        for number in range(3):
            booked.append(await job._outside(f"hotel\n{number}"))
            await asyncio.sleep(0.1)

    try:
        await asyncio.gather(job._outside("car", 1, failures=9), hotels())
    except CarrierError:
        seen.append(len(booked))
    await job.context.sleep(100, name="nap")


@simulated()
async def test_a_recorded_failure_comes_after_the_results_that_came_before_it() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, trip)
        await asyncio.sleep(120)
        assert seen == [3, 3]


@story
async def patient_later(job: Job) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(job._outside("late", 5), 1 if calls["passes"] == 1 else None)
    await job.context.sleep(100, name="nap")
    seen.append("ended")


@simulated()
async def test_a_step_that_a_release_no_longer_gives_up_runs() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, "one").run, patient_later)
        await asyncio.sleep(130)
        assert (seen, calls["late"]) == (["ended"], 2)


@simulated()
async def test_an_ask_does_not_start_its_run_anew_in_an_erased_actor() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        ask = asyncio.ensure_future(using(c.ref(Job, "one"), idempotency_key="k").run(approval))
        await asyncio.sleep(1)
        assert await c.erase(c.ref(Job, "one"))
        with pytest.raises(RunCancelled, match="its actor is being deleted"):
            await ask
        assert calls["passes"] == 1

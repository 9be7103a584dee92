"""How runs are started, and what their callers learn."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from ringcast import (
    CallTimeout,
    ConfigError,
    RunCancelled,
    StoreError,
    Unreachable,
    WrongArguments,
    handler,
    submit,
    tell,
    using,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import (
    MODULE,
    STORIES,
    CarrierError,
    Job,
    Plain,
    State,
    Till,
    approval,
    calls,
    doomed,
    forget,
    operate,
    other,
)

forgotten = pytest.fixture(autouse=True)(forget)


@pytest.mark.parametrize("fault", ["kill", "leave"])
@simulated()
async def test_an_ask_with_a_key_follows_its_run_and_later_gets_the_stored_result(fault: str) -> None:
    async with cluster(3, hosts=[MODULE]) as c:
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
    async with cluster(3, hosts=[MODULE]) as c:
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
    async with cluster(1, hosts=[MODULE]) as c:
        job = c.ref(Job, "one")
        for name, (_, kind, text) in MISTAKES.items():
            with pytest.raises(kind, match=text):
                await job.run(name)
        with pytest.raises(WrongArguments, match="missing a required argument"):
            await job.run()  # type: ignore[call-arg]
        with pytest.raises(RuntimeError, match="outside a resumable handler"):
            await c.ref(Plain, 1).step()
        assert await c.ref(Till, 1).add(0) == 0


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


@simulated()
async def test_an_ask_with_its_key_gets_the_failure_of_a_run_and_starts_no_other() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        job = using(c.ref(Job, "one"), idempotency_key="k")
        with pytest.raises(CallTimeout):
            await using(job, timeout=0.1).run(doomed)
        for _ in range(2):
            await asyncio.sleep(20)
            with pytest.raises(CarrierError, match="broken"):
                await job.run(doomed)
        assert (calls["passes"], (await operate(c, "unsent"))["messages"]) == (1, [])


@pytest.mark.parametrize("way", ["send", "remind"])
@simulated()
async def test_a_sent_message_or_a_reminder_starts_one_run(way: str) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await c.degrade_store(unanswered=0.3)
        await using(c.ref(Job, "one"), idempotency_key="k").start_by(way, approval)
        await asyncio.sleep(90)
        await c.heal_store()
        await c.ref(Job, "one").approve()
        await asyncio.sleep(5)
        assert await c.ref(Job, "one").notes() == ["approved"]


@simulated()
async def test_an_ask_does_not_start_its_run_anew_in_an_erased_actor() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        ask = asyncio.ensure_future(using(c.ref(Job, "one"), idempotency_key="k").run(approval))
        await asyncio.sleep(1)
        assert await c.erase(c.ref(Job, "one"))
        with pytest.raises(RunCancelled, match="its actor is being deleted"):
            await ask
        assert calls["passes"] == 1

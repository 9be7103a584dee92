"""A run can be started now, and asked about, followed, listed and stopped later, from anywhere."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import pickle
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any, cast
from unittest.mock import Mock

import pytest
from pydantic import BaseModel

from ringcast import (
    ActorName,
    Backoff,
    CallTimeout,
    CodecError,
    ConfigError,
    Credential,
    Cron,
    DurableActor,
    Identity,
    Node,
    NodeConfig,
    NotAllowed,
    RunCancelled,
    RunHandle,
    StepInterrupted,
    UnknownRun,
    WrongArguments,
    current_run,
    handler,
    index,
    props,
    start,
    tell,
    using,
)
from ringcast.runtime.durable.workflows.history.run_table import RunTable
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, cluster, simulated
from ringcast.types import RunEvent

calls: Counter[str] = Counter()
seen: list[Any] = []
STORIES: dict[str, Callable[[Chat], Awaitable[Any]]] = {}


@pytest.fixture(autouse=True)
def forget() -> None:
    calls.clear()
    seen.clear()


def story(function: Callable[[Chat], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


class BusyError(Exception):
    pass


async def act(name: str, seconds: float = 0.0, failures: int = 0) -> str:
    calls[name] += 1
    await asyncio.sleep(seconds)
    if calls[name] <= failures:
        raise BusyError(name)
    return name


async def speak(name: str, count: int, failures: int = 0) -> None:
    run = current_run()
    assert run is not None
    calls[name] += 1
    for number in range(count):
        run.emit(f"{name}{number}")
        await asyncio.sleep(1)
    if calls[name] <= failures:
        raise BusyError(name)


class Chat(DurableActor[list[Any]], name="handles.Chat", idle_after=5, expose=True):
    by_length = index(len, expose=False)

    async def on_start(self) -> None:
        calls["activations"] += 1

    @handler(resumable=True)
    async def run(self, story: str) -> Any:
        return await STORIES[story](self)

    @handler(resumable=True, keep=timedelta(days=30))
    async def kept(self, story: str) -> Any:
        return await STORIES[story](self)

    @handler(resumable=True, overlap="queue")
    async def queued(self, name: str, failures: int = 0) -> str:
        return await self._turn(name, failures)

    @handler(resumable=True, overlap="replace")
    async def replaced(self, name: str) -> str:
        return await self._turn(name)

    @handler(resumable=True, overlap="skip")
    async def skipped(self, name: str, seconds: float = 60, failures: int = 0) -> str:
        return await self._turn(name, failures, seconds)

    @handler(resumable=True, expose=False)
    async def closed(self) -> None:
        pass

    async def _turn(self, name: str, failures: int = 0, seconds: float = 60) -> str:
        await self.context.step("begin", self._note, f"+{name}")
        try:
            await self.context.sleep(seconds, name="nap")
            return await self.context.step("act", act, name, 0, failures)
        finally:
            await self.context.step("tidy", act, "tidy", 1)
            await self.context.step("end", self._note, f"-{name}")

    def _note(self, what: Any) -> None:
        self.state.append(what)

    async def note(self, what: Any) -> None:
        self.state.append(what)

    async def notes(self) -> list[Any]:
        return self.state

    async def stop(self, children: bool) -> int:
        return self.context.cancel(self.run, children=children)

    async def schedule(self) -> None:
        await self.context.remind("tick", Cron("* * * * *"), self.skipped, "tick", 150)


class Visit(DurableActor[int], name="handles.Visit", idle_after=5, expire_after=3600):
    @handler(resumable=True, keep=timedelta(days=2))
    async def count(self) -> int:
        return await self.context.step("add", self._add)

    def _add(self) -> int:
        self.state += 1
        return self.state


def aside(c: Cluster, key: str = "a") -> Chat:
    """Return a ref that goes through a node which does not own its actor."""
    return next(node for node in c.running if node is not c.owner(c.ref(Chat, key))).ref(Chat, key)


def credential(name: str) -> Credential:
    return issue(Secret.parse(SECRET, "secret"), "simulated", "client", name, now=time.time(), ttl=600)


def shown(events: list[RunEvent]) -> dict[str, list[Any]]:
    page: dict[str, list[Any]] = {}
    for event in events:
        page[event.step] = [] if event.is_restart else [*page.get(event.step, ()), event.item]
    return page


async def listed(c: Cluster, *args: Any, **options: Any) -> list[tuple[Any, str, str]]:
    return [(one.key, one.id, one.status) async for one in c.runs(Chat, *args, **options)]


def stored_items(c: Cluster) -> list[str]:
    items: dict[str, Any] = c.sim.store._items
    return [key for held in items.values() for key, _ in held.page(None, 10_000) if key[0] in "=!p"]


@story
async def slow(chat: Chat) -> str:
    await chat.context.step("one", act, "one", 5)
    await chat.context.sleep(100, name="nap")
    return await chat.context.step("two", act, "two")


@story
async def quick(chat: Chat) -> str:
    return await chat.context.step("one", act, "one")


@story
async def failing(chat: Chat) -> str:
    await chat.context.step("one", act, "one")
    return await chat.context.step("two", act, "two", 1, 1)


# ---- start, status and result ------------------------------------------------------------------------------------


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
            assert [one.error async for one in c.runs(Chat, "failed")] == [f"{__name__}:BusyError: two"]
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
            for verb in (run.result(), run.cancel(), run.steps(), anext(run.follow())):
                with pytest.raises(UnknownRun):
                    await verb


# ---- clients -----------------------------------------------------------------------------------------------------


@simulated(tls=True)
async def test_a_client_sees_no_run_by_the_key_of_another_and_the_hook_judges_each_verb() -> None:
    def authorize(caller: Identity, actor: ActorName, method: str) -> bool:
        seen.append((method, actor.run_verb))
        assert actor in {ActorName(actor.class_name, actor.key)}
        return not (caller.name == "bob" and actor.run_verb == "cancel")

    async with cluster(2, authorize=authorize) as c:
        ann, bob = [(await c.client(credential=credential(name))).ref(Chat, "a") for name in ("ann", "bob")]
        own = await start(using(ann, idempotency_key="k").run, slow)
        shared = await start(using(c.ref(Chat, "a"), idempotency_key="s").run, slow)
        asked = asyncio.ensure_future(using(c.ref(Chat, "a"), idempotency_key="p", timeout=300).run(slow))
        for status in ("waiting", "done"):
            await asyncio.sleep(60)
            ids = (ann, "k"), (c.ref(Chat, "a"), "k"), (bob, "s"), (bob, "k"), (bob, "client ann: k"), (bob, "p")
            assert [await RunHandle(ref.run, id).status() for ref, id in ids] == [status] * 3 + [None] * 3
        with pytest.raises(NotAllowed, match="authorize refused"):
            await RunHandle(bob.run, shared.id).cancel()
        with pytest.raises(NotAllowed, match="not exposed"):
            await start(ann.closed)
        assert (own.id, await asked, {method for method, _ in seen}) == ("k", "two", {"run", "closed"})
        assert [event async for event in RunHandle(ann.run, "k").follow()] == []


# ---- overlap -----------------------------------------------------------------------------------------------------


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
        desk = c.node(0).node._run.reports.run_desk("handles.Chat")
        [failed] = (await desk.listed({"status": "failed", "limit": 5}))["runs"]
        await desk.act(failed | {"from": "begin"}, is_retry=True)
        await start(chat.queued, "d")
        await asyncio.sleep(30)
        assert c.owner(chat).stats()["actors"] == 0
        await asyncio.sleep(170)
        assert [note[1] for note in await chat.notes() if note[0] == "+"] == list("abcad")


# ---- a step's policy ---------------------------------------------------------------------------------------------


@story
async def policies(chat: Chat) -> list[Any]:
    def always(verdict: object) -> Callable[[Exception], object]:
        return lambda _: verdict

    async def outcome(name: str, *args: Any, **options: Any) -> str:
        try:
            return await chat.context.step(name, act, name, *args, **options)
        except Exception as error:
            return type(error).__name__

    return [
        await outcome("final", 0, 9, tries=5, retry_if=always(False)),
        await outcome("later", 0, 1, tries=5, retry_if=always(300)),
        await outcome("backoff", 0, 2, tries=5, backoff=Backoff(10, 3, 100, 0)),
        await outcome("slow", 60, tries=2, timeout=timedelta(seconds=5), retry_if=always(0)),
        await outcome("once", 60, tries=2, timeout=5, once=True),
        await outcome("wrong", 0, 9, tries=2, retry_if=always("soon")),
    ]


@simulated
async def test_a_policy_decides_on_each_try() -> None:
    async with cluster(1) as c:
        run = await start(c.ref(Chat, "a").run, policies)
        names = ["BusyError", "later", "backoff", "CallTimeout", StepInterrupted.__name__, "TypeError"]
        assert await run.result() == names
        steps = await run.steps()
        assert [step.tries for step in steps] == [1, 2, 3, 2, 1, 1] == [len(step.times) for step in steps]
        assert [round((step.ended or 0) - (step.began or 0)) for step in steps] == [0, 300, 40, 10, 5, 0]


@story
async def timed_kinds(chat: Chat) -> list[str]:
    async def hang(self: Chat) -> None:
        self.state.append("undone")
        await asyncio.sleep(60)

    errors: list[str] = []
    for name, call in [("method", hang.__get__(chat)), ("child", partial(chat.context.ref(Chat, "child").run, slow))]:
        try:
            await chat.context.step(name, call, timeout=10, tries=2)
        except TimeoutError as error:
            errors.append(str(error))
    return errors


@simulated
async def test_a_timeout_holds_for_a_method_and_a_child() -> None:
    async with cluster(1) as c:
        errors = await (await start(c.ref(Chat, "a").run, timed_kinds)).result()
        assert ["try 2 of its step" in error for error in errors] == [True, True]
        assert (await c.ref(Chat, "a").notes(), calls["one"]) == ([], 1)


@story
async def adapter(_: Chat) -> Any:
    def inside() -> Any:
        run = current_run()
        return run and [run.id, bool(run.step_id), run.try_number]

    async def never(_: Exception) -> bool:
        return False

    run: Any = current_run()
    for options in ({"timeout": 0}, {"backoff": 3}, {"retry_if": never}, {"tries": 0}):
        with pytest.raises(ConfigError, match=next(iter(options))):
            run.step("wrong", inside, **options)
    with pytest.raises(TypeError, match="cents"):
        run.step("wrong", inside, cents=3)
    with pytest.raises(RuntimeError, match="outside a step"):
        run.emit("token")
    await run.sleep(10, name="nap")
    return [run.id, await run.until(lambda: 7, name="seven"), await run.step("inside", inside)]


@simulated
async def test_code_without_self_takes_steps() -> None:
    async with cluster(1) as c:
        assert await using(c.ref(Chat, "a"), idempotency_key="k").run(adapter) == ["k", 7, ["k", True, 1]]


@story
async def stubborn(_: Chat) -> Any:
    run: Any = current_run()
    counts: list[int] = []
    for _round in range(3):
        with contextlib.suppress(RunCancelled):
            await run.sleep(10, name=run.numbered("nap"))
        counts.append(run.cancellations)
    with pytest.raises(RuntimeError, match="between the steps"):
        await run.step("inside", run.numbered, "nap")
    return [run.context.key, counts]


@simulated
async def test_an_adapter_numbers_its_steps_and_sees_a_swallowed_cancellation() -> None:
    async with cluster(1, replay=True) as c:
        run = await start(c.ref(Chat, "a").kept, stubborn)
        await asyncio.sleep(15)
        await run.cancel()
        assert await run.result() == ["a", [0, 1, 1]]
        assert [step.name for step in await run.steps()] == ["nap", "nap #2", "nap #3", "inside"]


async def in_a_library(is_declared: bool) -> None:
    run: Any = current_run()
    ended = asyncio.Event()

    async def work() -> None:
        await run.sleep(1000, name="nap")
        ended.set()

    async def events() -> Any:
        yield await ended.wait()

    with run.self_contained() if is_declared else contextlib.nullcontext():
        task = asyncio.create_task(work())
        assert [one async for one in events()] == [True]
        await task


@pytest.mark.parametrize(("is_declared", "status"), [(True, "waiting"), (False, "running")])
@simulated
async def test_a_run_rests_beside_its_own_events_only_if_it_says_so(is_declared: bool, status: str) -> None:
    STORIES["library"] = lambda _: in_a_library(is_declared)
    async with cluster(1) as c:
        run = await start(c.ref(Chat, "a").kept, "library")
        await asyncio.sleep(60)
        assert (c.node(0).stats()["actors"], await run.status()) == (0 if is_declared else 1, status)
        await run.result()


# ---- cancelling --------------------------------------------------------------------------------------------------


@story
async def parent(chat: Chat) -> Any:
    depth = len(chat.context.key)
    return await chat.context.step(
        "child", chat.context.ref(Chat, "a" * (depth + 1)).run, parent if depth < 2 else slow
    )


@pytest.mark.parametrize(
    ("children", "by_actor"),
    [
        (True, False),
        *(pytest.param(*one, marks=pytest.mark.slow) for one in [(False, False), (False, True), (True, True)]),
    ],
)
@simulated
async def test_a_cancellation_ends_one_run_and_its_children_if_it_says_so(children: bool, by_actor: bool) -> None:
    async with cluster(3) as c:
        chat = aside(c)
        run, other = await start(chat.run, parent), await start(chat.kept, quick if by_actor else slow)
        await asyncio.sleep(40)
        assert await (chat.stop(children) if by_actor else run.cancel(children))
        await c.kill(c.owner(chat))
        with pytest.raises(RunCancelled):
            await run.result()
        await other.result()
        await asyncio.sleep(80)
        assert (await run.status(), calls["two"]) == ("cancelled", (not children) + (not by_actor))


# ---- events ------------------------------------------------------------------------------------------------------


@story
async def chatter(chat: Chat) -> None:
    step = chat.context.step
    await step("a", speak, "a", 3)
    await asyncio.gather(step("b", speak, "b", 4, 1, tries=2), step("c", speak, "c", 6))
    await step("d", speak, "d", 3)


WHOLE = {name: [f"{name}{number}" for number in range(count)] for name, count in zip("abcd", (3, 4, 6, 3), strict=True)}


@simulated
async def test_followers_get_the_same_events_at_any_time_and_from_any_position() -> None:
    async with cluster(2) as c:
        run = await start(aside(c).run, chatter)
        events = [event async for event in run.follow()]
        assert (shown(events), [event.step for event in events if event.is_restart]) == (WHOLE, ["b"])
        await asyncio.sleep(60)
        for at, event in enumerate(events, 1):
            assert [later async for later in run.follow(event.position)] == events[at:]
        other = await start(aside(c).run, chatter)
        for made_up in ("", "7", events[0].position, events[0].position + "0"):
            with pytest.raises(WrongArguments, match="not the position"):
                await anext(other.follow(made_up))


@pytest.mark.parametrize("seconds", [0.5, 3.5, 7.5, 9.5, 12.5])
@simulated
async def test_a_follower_has_each_item_once_after_a_crash(seconds: float) -> None:
    async with cluster(3) as c:
        run = await start(aside(c).run, chatter)

        async def follow(one_by_one: bool) -> list[RunEvent]:
            events = [] if one_by_one else [event async for event in run.follow()]
            while one_by_one and (event := await anext(run.follow(events[-1].position if events else None), None)):
                events.append(event)
            return events

        followers = asyncio.gather(follow(False), follow(True))
        await asyncio.sleep(seconds)
        await c.kill(c.owner(aside(c)))
        assert list(map(shown, [*await followers, await follow(False)])) == [WHOLE] * 3


@story
async def flood(chat: Chat) -> list[str]:
    async def emit(item: object, count: int) -> None:
        for _ in range(count):
            chat.context.emit(item)
            await asyncio.sleep(0.001)

    errors: list[str] = []
    for name, item, count in [("many", "x" * 1000, 10_000), ("odd", object(), 1)]:
        try:
            await chat.context.step(name, emit, item, count)
        except CodecError as error:
            errors.append(str(error))
    await chat.context.sleep(100, name="nap")
    return errors


@simulated
async def test_too_many_items_are_refused_and_a_follower_that_does_not_read_holds_up_nobody() -> None:
    async with cluster(3, config=NodeConfig(max_state_bytes=1 << 20)) as c:
        run = await start(aside(c).run, flood)
        events = run.follow()
        await anext(events)
        await asyncio.sleep(3)
        began = c.now
        await c.leave(c.owner(aside(c)))
        assert c.now - began < 5
        many, odd = await run.result()
        assert ("max_state_bytes=1048576" in many, "cannot be stored" in odd) == (True, True)
        assert 1 + len([event async for event in events]) == (1 << 20) // 1036


# ---- listing -----------------------------------------------------------------------------------------------------


@simulated
async def test_runs_are_listed_newest_first_by_pages_without_an_activation() -> None:
    async with cluster(1) as c:
        for number in range(9):
            await start(using(c.ref(Chat, number % 4), idempotency_key=f"k{number}").run, (slow, quick)[number % 2])
            await c.ref(Chat, number % 4).note(number)
        await asyncio.sleep(40)
        activations = calls["activations"]
        expected = [(number % 4, f"k{number}", ("waiting", "done")[number % 2]) for number in reversed(range(9))]
        assert (await listed(c), await listed(c, "done", limit=3)) == (expected, expected[1:6:2])
        cursors = [one.cursor async for one in c.runs(Chat)]
        assert (await listed(c, after=cursors[3], limit=2), await listed(c, limit=0)) == (expected[4:6], [])
        assert (calls["activations"], await c.count(Chat.by_length)) == (activations, 4)
        for wrong in ({"status": "lost"}, {"after": "abc"}, {"after": cursors[0][:-1]}, {"limit": -1}):
            with pytest.raises(ValueError, match=next(iter(wrong))):
                await listed(c, **wrong)
        with pytest.raises(ValueError, match="not a cursor"):
            await anext(c.runs(Visit, after=cursors[0]))


@simulated
async def test_a_listing_drops_the_entry_of_a_run_that_has_ended_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1) as c:
        await tell(c.ref(Chat, "a").run, slow)
        await asyncio.sleep(20)
        monkeypatch.setattr(RunTable, "with_entries", Mock(side_effect=copy.copy))  # as in release 0.3
        await asyncio.sleep(100)
        assert (len(stored_items(c)), await listed(c), stored_items(c)) == (1, [], [])


# ---- replay ------------------------------------------------------------------------------------------------------


@story
async def by_the_clock(chat: Chat) -> str:
    began = time.time()
    await chat.context.step("slow", act, "slow", 60)
    return await chat.context.step("late" if time.time() - began > 30 else "early", act, "last")


@simulated
async def test_a_replay_shows_a_handler_that_branches_on_the_clock() -> None:
    async with cluster(1) as c:
        assert await (await start(c.ref(Chat, "a").run, by_the_clock)).result() == "last"
    async with cluster(1, replay=True) as c:
        with pytest.raises(AssertionError, match=r"\['late'\], and when it was replayed to \['early'\]"):
            await (await start(c.ref(Chat, "a").run, by_the_clock)).result()


@story
async def counted(chat: Chat) -> None:
    calls["passes"] += 1
    await STORIES[chatter](chat)


@simulated
async def test_a_replay_repeats_no_step() -> None:
    async with cluster(1, replay=True) as c:
        run = await start(c.ref(Chat, "a").run, counted)
        assert shown([event async for event in run.follow()]) == WHOLE
        assert [calls[name] for name in ("a", "b", "c", "d", "passes")] == [1, 2, 1, 1, 4]

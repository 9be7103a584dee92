"""The class keyword ``isolated``. Most tests run twice: in a simulation, and with real processes."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

import numpy as np
import pytest
from structlog.testing import capture_logs

import ringcast
from ringcast import (
    EXECUTED,
    TEMPORARY,
    Actor,
    ActorStopped,
    Backoff,
    CallCycle,
    CallError,
    CallTimeout,
    ChildSpec,
    ConfigError,
    Device,
    DurableActor,
    Fatal,
    Node,
    NodeConfig,
    OneForOne,
    RemoteError,
    Supervisor,
    Unreachable,
    WorkerLost,
    WrongArguments,
    broadcast,
    handler,
    props,
    provided,
    submit,
    tell,
    testing,
    using,
    watching,
)

Scenario = Callable[[Node], Coroutine[Any, Any, None]]

QUICKLY = OneForOne(backoff=Backoff(0.01, factor=1))

tenant = ContextVar("tenant", default="nobody")


async def on_real_node(scenario: Scenario, options: dict[str, Any]) -> None:
    async with Node(listen="127.0.0.1:0", discovery=[], **options) as node:
        await scenario(node)


async def on_simulated_node(scenario: Scenario, options: dict[str, Any]) -> None:
    async with testing.cluster(1, **options) as nodes:
        await nodes.node(0).run(scenario)


def everywhere(**options: Any) -> Callable[[Scenario], Callable[[bool], None]]:
    """Make a test that runs a scenario on a simulated node, and on a real one."""

    def decorate(scenario: Scenario) -> Callable[[bool], None]:
        @pytest.mark.parametrize(
            "is_real", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["simulated", "real"]
        )
        def test(is_real: bool) -> None:
            if is_real:
                asyncio.run(on_real_node(scenario, options))
            else:
                testing.run(functools.partial(on_simulated_node, scenario, options))

        return test

    return decorate


def on_processes(scenario: Scenario) -> Callable[[], None]:
    @pytest.mark.slow
    def test() -> None:
        asyncio.run(on_real_node(scenario, {}))

    return test


class Diary(Actor):
    """An ordinary actor, to which the isolated ones report."""

    def __init__(self) -> None:
        self._lines: list[Any] = []

    async def write(self, line: object) -> None:
        self._lines.append(line)

    @handler(background=True)
    async def lines(self, count: int = 0) -> list[Any]:
        await self.context.until(lambda: len(self._lines) >= count)
        return self._lines

    async def call_back(self, other: Any) -> int:
        return int(await other.add(0))

    async def numbers(self, count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number

    async def tenant(self) -> str:
        return tenant.get()


class Broken(Exception):
    pass


@dataclass
class Position:
    step: int = 0


class Learner(Actor, isolated=True, supervision=QUICKLY, restart_on=(Broken,), expose=True):
    def __init__(self, total: int = 0, *, name: str = "") -> None:
        self.total = total
        self.name = name
        self.loop = asyncio.get_running_loop()
        self.diary = self.context.ref(Diary, "d")
        self.timer: Any = None

    async def on_stop(self, reason: str) -> None:
        await self.diary.write(f"stop {self.context.key} {reason}")

    async def add(self, amount: int) -> int:
        assert asyncio.get_running_loop() is self.loop
        self.total += amount
        return self.total

    async def run(self, function: str) -> Any:
        return await globals()[function](self)

    async def throw(self, error: BaseException) -> None:
        raise error

    async def block(self, seconds: float) -> int:
        time.sleep(seconds)  # noqa: ASYNC251
        return os.getpid()

    @handler(read_only=True)
    async def read(self, number: int) -> None:
        await tell(self.diary.write, f"begin {number}")
        await asyncio.sleep(0.01)
        await tell(self.diary.write, f"end {number}")

    @handler(timeout=0.2)
    async def wait_too_long(self) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(1.5)  # This is longer than a blocked handler gets.
            self.total += 1

    @handler(timeout=0.2)
    async def block_too_long(self) -> None:
        time.sleep(60)  # noqa: ASYNC251

    @handler(timeout=0.2)
    async def ignore_cancellation(self) -> None:
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(60)

    async def count(self, limit: int, pause: float = 0) -> AsyncIterator[int]:
        try:
            for number in range(limit):
                yield number
                time.sleep(pause)  # noqa: ASYNC251
            if not limit:
                raise ValueError("nothing to count")
        finally:
            self.total += 100

    async def note(self, line: str) -> None:
        await self.diary.write(line)

    async def who(self) -> tuple[Any, ...]:
        context = self.context
        return context.key, context.me, context.parent, context.node_id, context.replica, context.caller, self.name

    async def epoch(self) -> int:
        return self.context.epoch


# ---- calls ----


@everywhere()
async def test_it_is_keyed_spawned_and_pooled(node: Node) -> None:
    keyed = node.ref(Learner, 7)
    assert [await keyed.add(2), await keyed.add(amount=3)] == [2, 5]
    assert await keyed.who() == (7, keyed, None, node.id, None, None, "")
    spawned = await node.spawn(props(Learner, 10, name="ten"), "learner")
    await tell(spawned.add, 1)
    assert await spawned.add(1) == 12
    assert await spawned.who() == ("learner", spawned, None, node.id, None, None, "ten")
    pool = await node.pool(props(Learner), per_node=1)
    assert (await pool.who())[4] == 0


class Tutor(Actor):
    async def teach(self, is_temporary: bool) -> int:
        pupil = await self.context.spawn(props(Learner, 10), restart=TEMPORARY if is_temporary else ringcast.PERMANENT)
        total = await pupil.add(1)
        await self.context.stop(pupil)
        with pytest.raises(ActorStopped):
            await pupil.add(1)
        return total


@everywhere()
async def test_it_is_an_unnamed_child(node: Node) -> None:
    assert [await node.ref(Tutor, 1).teach(is_temporary) for is_temporary in (True, False)] == [11, 11]


class Team(Supervisor, supervision=QUICKLY):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Learner, 5), "first")]


@everywhere()
async def test_its_supervisor_restarts_it_with_its_arguments(node: Node) -> None:
    team = await node.supervise(Team)
    learner = await team.child("first")
    assert (await learner.who())[2] == team
    epoch = await learner.epoch()
    await learner.add(1)
    with pytest.raises(Fatal):
        await learner.throw(Fatal("again"))
    assert await learner.add(0) == 5
    assert await learner.epoch() > epoch
    assert await node.ref(Diary, "d").lines() == ["stop first failed"]


async def exit_program(_: Learner) -> None:
    raise SystemExit(3)


async def exit_generator(_: Learner) -> None:
    raise GeneratorExit


async def return_a_generator(_: Learner) -> object:
    return (number for number in range(3))


@everywhere()
async def test_errors_fail_it_as_they_fail_any_actor(node: Node) -> None:
    learner: Any = node.ref(Learner, "a")
    await learner.add(1)
    with pytest.raises(ValueError, match="harmless") as raised:
        await learner.throw(ValueError("harmless"))
    assert "in throw" in raised.value.__notes__[-1]
    assert "actor_process.py" not in raised.value.__notes__[-1]
    with pytest.raises(WrongArguments):
        await learner.add(1, 2)
    await tell(learner.add)  # a dead letter
    with pytest.raises(CallError, match="ran, but its reply cannot travel") as unsent:
        await learner.run("return_a_generator")
    assert unsent.value.certainty is EXECUTED
    with pytest.raises(RemoteError, match="GeneratorExit"):
        await learner.run("exit_generator")
    await tell(learner.run, "return_a_generator")
    assert await learner.add(1) == 2

    with pytest.raises(Broken):
        await learner.throw(Broken())
    assert await learner.add(1) == 1
    await tell(learner.throw, ValueError())
    assert await learner.add(1) == 1
    with pytest.raises(RemoteError, match="SystemExit"):
        await learner.run("exit_program")
    assert await learner.add(1) == 1


class Unready(Actor, isolated=True):
    async def on_start(self) -> None:
        await self.context.enter(noted(self.context.ref(Diary, "d"), "file"))
        raise OSError("no model")

    async def ping(self) -> None: ...


@everywhere()
async def test_a_failed_start_exits_what_it_has_entered(node: Node) -> None:
    with pytest.raises(ActorStopped, match="OSError: no model"):
        await node.ref(Unready, 1).ping()
    assert await node.ref(Diary, "d").lines(2) == ["enter file", "exit file"]


@everywhere()
async def test_read_only_handlers_run_one_at_a_time(node: Node) -> None:
    await asyncio.gather(*map(node.ref(Learner, 1).read, range(2)))
    assert await node.ref(Diary, "d").lines(4) == ["begin 0", "end 0", "begin 1", "end 1"]


@everywhere()
async def test_it_blocks_no_other_actor(node: Node) -> None:
    learner = node.ref(Learner, 1)
    other = node.ref(Learner, 2)
    await asyncio.gather(learner.add(0), other.add(0))
    blocked = submit(learner.block, 3)
    await asyncio.sleep(0.1)
    assert await other.add(1) == 1
    assert not blocked.done()
    await blocked


@everywhere()
async def test_streams(node: Node) -> None:
    learner = node.ref(Learner, 1)
    assert [number async for number in learner.count(100)] == list(range(100))
    with pytest.raises(ValueError, match="nothing to count"):
        await anext(learner.count(0))
    for pause in (0, 1.5):  # A reader that leaves does not get a blocked generator killed.
        async with contextlib.aclosing(learner.count(10**9, pause)) as numbers:  # type: ignore[type-var]
            assert await anext(numbers) == 0
    assert await learner.add(0) == 400


class Feed(Actor, isolated=True):
    async def items(self) -> AsyncIterator[int]:
        yield 1
        await asyncio.Event().wait()

    async def ping(self) -> None: ...


@everywhere()
async def test_a_reader_that_leaves_cancels_a_stream_that_waits(node: Node) -> None:
    feed = node.ref(Feed, 1)
    for _ in range(20):  # The cancellation may reach the process together with the request for the next item.
        async for _ in feed.items():
            break
        await feed.ping()


async def double(call: ringcast.Call, proceed: ringcast.Proceed) -> Any:
    if call.actor is Learner and call.method == "add":
        return call.args, await asyncio.gather(proceed(), proceed())
    return await proceed()


@everywhere(middleware=[double])
async def test_middleware_runs_around_its_handlers(node: Node) -> None:
    assert await node.ref(Learner, 1).add(2) == ((2,), [2, 4])  # type: ignore[comparison-overlap]


async def tenants(learner: Learner) -> tuple[str, str, str]:
    inherited = tenant.get(), await learner.diary.tenant()
    tenant.set("other")
    return *inherited, await learner.diary.tenant()


@everywhere(carry=[tenant])
async def test_carried_variables_pass_through_it(node: Node) -> None:
    learner = node.ref(Learner, 1)
    with tenant.set("acme"):
        assert await learner.run("tenants") == ("acme", "acme", "other")
    assert await learner.run("tenants") == ("nobody", "nobody", "other")


async def trace_id(_: Learner) -> int:
    from opentelemetry import trace

    return trace.get_current_span().get_span_context().trace_id


@pytest.mark.slow
async def test_its_handlers_are_in_the_trace_of_their_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider(shutdown_on_exit=False))
    async with Node(listen="127.0.0.1:0", discovery=[], config=NodeConfig(tracing=True)) as node:
        with trace.get_tracer("test").start_as_current_span("request") as span:
            assert await node.ref(Learner, 1).run("trace_id") == span.get_span_context().trace_id


class Model(Actor, isolated=True, placement=Device("gpu")):
    async def device(self) -> tuple[str | None, str]:
        return self.context.device, os.environ["CUDA_VISIBLE_DEVICES"]


@everywhere(devices={"gpu:0": 1, "gpu:1": 1})
async def test_its_process_sees_only_its_device(node: Node) -> None:
    models = [await node.spawn(props(Model)) for _ in range(2)]
    assert sorted(await broadcast(models, Model.device), key=str) == [("0", "0"), ("1", "1")]


# ---- timeouts and deaths ----


@everywhere()
async def test_a_timeout_cancels_a_handler_that_yields(node: Node) -> None:
    learner = node.ref(Learner, 1)
    await learner.add(10)
    with pytest.raises(CallTimeout, match="was cancelled; raise"):
        await using(learner, timeout=30).wait_too_long()
    assert await learner.add(0) == 11


@everywhere()
async def test_a_timeout_kills_a_handler_that_does_not(node: Node) -> None:
    learner = using(node.ref(Learner, 1), timeout=30)
    for stubborn in (learner.block_too_long, learner.ignore_cancellation):
        await learner.add(10)
        with pytest.raises(CallTimeout, match="its process was killed"):
            await stubborn()
        assert await learner.add(0) == 0


@everywhere(config=NodeConfig(drain_timeout=0.3))
async def test_a_stop_does_not_wait_for_a_blocked_handler_for_ever(node: Node) -> None:
    learner = await node.spawn(props(Learner))
    await learner.add(0)
    blocked = submit(learner.block, 600)
    await asyncio.sleep(0.1)
    await node.stop(learner)
    with pytest.raises(Unreachable, match="activation is ending"):
        await blocked


async def crash(_: Learner) -> None:
    os._exit(7)


@on_processes
async def test_the_death_of_its_process_fails_it(node: Node) -> None:
    learner = node.ref(Learner, 1)
    first = await learner.block(0)
    assert first != os.getpid()
    crashed, queued = await asyncio.gather(learner.run("crash"), learner.block(0), return_exceptions=True)
    assert isinstance(crashed, WorkerLost)
    assert "exit code 7" in str(crashed)
    assert isinstance(queued, int)
    assert queued != first

    temporary = await node.spawn(props(Learner), restart=TEMPORARY)
    async with watching(temporary) as ended:
        os.kill(await temporary.block(0), 9)  # It is idle.
        assert await ended == "failed"


class Quick(Actor, isolated=True, supervision=QUICKLY):
    """Its handler answers at once, so that the node waits for it in place, except for a few numbers."""

    def __init__(self) -> None:
        self._count = 0

    async def count(self, number: int) -> int:
        if number == 100:
            time.sleep(0.05)  # noqa: ASYNC251
        elif number == 200:
            submit(self.context.ref(Diary, "d").write, number)
        elif number == 300:
            raise ValueError(number)
        elif number == 400:
            os._exit(1)
        self._count += 1
        return self._count


@on_processes
async def test_a_burst_of_quick_turns_may_hold_any_other_kind(node: Node) -> None:
    results = await asyncio.gather(*map(node.ref(Quick, 1).count, range(500)), return_exceptions=True)
    seen = [type(result) if isinstance(result, Exception) else result for result in results]
    assert seen == [*range(1, 301), ValueError, *range(301, 400), WorkerLost, *range(1, 100)]
    assert await node.ref(Diary, "d").lines() == [200]


class Successor(Actor, isolated=True, supervision=QUICKLY):
    async def on_start(self) -> None:
        former = await self.context.last_checkpoint()
        self.has_overlapped = former is not None and os.path.exists(f"/proc/{former}")  # noqa: ASYNC240
        await self.context.checkpoint(os.getpid())

    async def fail(self) -> None:
        import atexit

        atexit.register(time.sleep, 0.5)
        raise Fatal

    async def overlap(self) -> bool:
        return self.has_overlapped


@on_processes
async def test_its_process_ends_before_the_next_one_starts(node: Node) -> None:
    actor = node.ref(Successor, 1)
    with pytest.raises(Fatal):
        await actor.fail()
    assert not await actor.overlap()


# ---- max_isolated ----

TWO = NodeConfig(max_isolated=2)


@everywhere(config=TWO)
async def test_the_least_recently_used_keyed_actor_makes_way(node: Node) -> None:
    for key in "aba":
        await node.ref(Learner, key).add(1)
    assert await node.ref(Learner, "c").add(1) == 1
    assert await node.ref(Diary, "d").lines() == ["stop b idle"]
    assert await node.ref(Learner, "a").add(1) == 3


@everywhere(config=TWO)
async def test_starts_wait_for_busy_keyed_actors(node: Node) -> None:
    await asyncio.gather(*(node.ref(Learner, key).block(0.05) for key in range(6)))
    assert len(await node.ref(Diary, "d").lines()) == 4


async def call_another(learner: Learner) -> int:
    return await learner.context.ref(Learner, "another").add(1)


@everywhere(config=TWO)
async def test_a_start_is_refused_if_nobody_can_make_way(node: Node) -> None:
    await (await node.spawn(props(Learner))).add(1)
    with pytest.raises(ActorStopped, match="max_isolated=2"):
        await node.ref(Learner, "caller").run("call_another")
    await (await node.spawn(props(Learner))).add(1)
    with pytest.raises(ActorStopped, match="max_isolated=2") as raised:
        await node.ref(Learner, "late").add(1)
    assert "ConfigError" in str(raised.value) or isinstance(raised.value.__cause__, ConfigError)


class Keeper(Learner, idle_after=None):
    pass


@everywhere(config=TWO)
async def test_an_actor_that_is_never_idle_does_not_make_way(node: Node) -> None:
    keeper = node.ref(Keeper, "first")
    await keeper.add(1)
    for key in "ab":
        await node.ref(Learner, key).add(1)
    await node.ref(Keeper, "second").add(1)
    with pytest.raises(ActorStopped, match="max_isolated=2"):
        await node.ref(Learner, "late").add(1)
    assert await keeper.add(1) == 2


async def call_a_partner(learner: Learner) -> int:
    await learner.diary.write("ready")
    await learner.diary.lines(2)
    return await learner.context.ref(Learner, f"partner of {learner.context.key}").add(1)


@everywhere(config=TWO)
async def test_actors_that_each_wait_for_a_start_do_not_wait_for_each_other(node: Node) -> None:
    outcomes = await broadcast([node.ref(Learner, key) for key in "ab"], Learner.run, "call_a_partner")
    assert outcomes.count(1) == 1
    assert "max_isolated=2" in str(outcomes)


# ---- its context and its refs ----


async def use_refs(learner: Learner) -> list[Any]:
    diary = learner.diary
    await tell(diary.write, "told")
    submitted = submit(diary.write, "submitted")
    await asyncio.gather(*(diary.tenant() for _ in range(1100)))
    await submitted
    async for _ in diary.numbers(1000):
        break
    with pytest.raises(CallCycle):
        await diary.call_back(learner.context.me)
    with pytest.raises(CallCycle) as raised:
        await learner.context.me.add(1)
    assert "reentrant" not in str(raised.value)  # That would be refused.
    with pytest.raises(CallCycle):
        await asyncio.to_thread(ringcast.own_node().call, diary.call_back, learner.context.me)
    with pytest.raises(CallTimeout):
        await using(diary, timeout=0.05).lines(99)
    await tell(learner.context.me.add, 1)
    learner.timer = submit(learner.context.me.add, 1)
    return [await diary.lines(), [number async for number in diary.numbers(40)]]


@everywhere()
async def test_its_refs_work_as_anywhere_else(node: Node) -> None:
    learner = node.ref(Learner, 1)
    assert await learner.run("use_refs") == [["told", "submitted"], list(range(40))]
    assert await learner.add(0) == 2


async def use_stranger(stranger: Any, _: Learner) -> list[Any]:
    await tell(stranger.put, 1)
    await asyncio.create_task(stranger.put(2))
    return [item async for item in stranger.items()]


class Relay(Actor, isolated=True):
    async def relay(self, stranger: Any) -> list[Any]:
        return await use_stranger(stranger, self)  # type: ignore[arg-type]


@everywhere()
async def test_a_ref_works_without_its_class(node: Node) -> None:
    class Stranger(Actor):
        def __init__(self) -> None:
            self._items: list[int] = []

        async def put(self, item: int) -> None:
            self._items.append(item)

        async def items(self) -> AsyncIterator[int]:
            for item in self._items:
                yield item

    assert await node.ref(Relay, 1).relay(node.ref(Stranger, 1)) == [1, 2]


@everywhere()
async def test_a_class_that_is_sent_by_value_finds_the_others(node: Node) -> None:
    class Ledger(Actor):
        async def me(self) -> Any:
            return self.context.me

    class Local(Actor, isolated=True):
        async def ledger(self) -> Any:
            return await self.context.ref(Ledger, 1).me()

    assert await node.ref(Local, 1).ledger() == node.ref(Ledger, 1)


async def set_timers(learner: Learner) -> None:
    learner.context.after(0.01, learner.note, "cancelled").cancel()
    learner.context.after(0.02, learner.note, "once")
    learner.timer = learner.context.every(0.05, learner.note, "again")
    with pytest.raises(TypeError, match="cannot be called later"):
        learner.context.after(1, learner.note)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="a timer takes seconds"):
        learner.context.every(0, learner.note, "never")


async def cancel_timer(learner: Learner) -> None:
    learner.timer.cancel(withdraw=True)
    learner.context.after(0.2, learner.note, "last")


@everywhere()
async def test_timers(node: Node) -> None:
    learner = node.ref(Learner, 1)
    diary = node.ref(Diary, "d")
    await learner.run("set_timers")
    assert (await diary.lines(3))[:3] == ["once", "again", "again"]
    await learner.run("cancel_timer")
    count = len(await diary.lines())
    assert (await diary.lines(count + 1))[count:] == ["last"]


@contextlib.asynccontextmanager
async def noted(diary: Diary, name: str) -> AsyncIterator[str]:
    task = asyncio.current_task()
    await diary.write(f"enter {name}")
    yield name
    assert asyncio.current_task() is task
    await diary.write(f"exit {name}")


async def hold_and_stop(learner: Learner) -> None:
    async def work_beside() -> None:
        try:
            await learner.diary.lines(99)
        except asyncio.CancelledError:
            await learner.diary.write("task cancelled")

    for name in "ab":
        assert await learner.context.enter(noted(learner.diary, name)) == name
    learner.timer = asyncio.create_task(work_beside())
    await learner.context.stop(learner.context.me)


@everywhere()
async def test_its_end_has_the_usual_order(node: Node) -> None:
    await node.ref(Learner, 1).run("hold_and_stop")
    ends = ["stop 1 ended", "task cancelled", "exit b", "exit a"]
    assert await node.ref(Diary, "d").lines(6) == ["enter a", "enter b", *ends]


async def fail_a_group(learner: Learner) -> None:
    group = await learner.context.enter(asyncio.TaskGroup())
    group.create_task(learner.throw(ValueError("in a group")))


@everywhere()
async def test_a_task_group_that_fails_fails_it(node: Node) -> None:
    with contextlib.suppress(Unreachable):  # The failure may cancel the turn.
        await node.ref(Learner, 1).run("fail_a_group")
    assert await node.ref(Diary, "d").lines(1) == ["stop 1 failed"]


async def advance(learner: Learner) -> int:
    default = Position()
    position = await learner.context.last_checkpoint(default)
    assert (position is default) == (position.step == 0)
    await learner.context.checkpoint(Position(position.step + 1))
    if position.step == 1:
        await learner.context.clear_checkpoint()
    await learner.context.stop(learner.context.me)
    return position.step


@everywhere()
async def test_checkpoints(node: Node) -> None:
    assert [await node.ref(Learner, 1).run("advance") for _ in range(3)] == [0, 1, 0]


async def stop_by_name(learner: Learner) -> Any:
    await learner.context.stop(await learner.context.lookup(Learner, "other"))
    return await learner.context.lookup(Learner, "other")


@everywhere()
async def test_it_looks_up_and_stops_another_actor(node: Node) -> None:
    await (await node.spawn(props(Learner), "other")).add(1)
    assert await node.ref(Learner, 1).run("stop_by_name") is None
    assert await node.ref(Diary, "d").lines() == ["stop other stopped"]


FIELDS = {"loss": np.float64(0.5), "rate": np.float32(2), "file": PurePosixPath("/model")}


async def log(learner: Learner) -> None:
    try:
        raise ValueError("diverged")
    except ValueError:
        learner.context.log.bind(run=1).exception("step %d failed", 3, at=[Position(3)], more=FIELDS)


@on_processes
async def test_its_node_writes_its_log(node: Node) -> None:
    learner = node.ref(Learner, "a")
    await learner.add(0)
    with capture_logs() as lines:
        await learner.run("log")
    (line,) = (line for line in lines if line["event"] == "step 3 failed")
    assert (line["run"], repr(line["at"]), line["node"]) == (1, "[Position(step=3)]", node.id)
    assert json.dumps(line["more"], default=str) == json.dumps(FIELDS, default=str)
    assert "Learner" in line["actor"]
    assert isinstance(line["exc_info"], ValueError)


@testing.simulated(tls=True)
async def test_it_knows_the_client_that_calls() -> None:
    async with testing.cluster(1) as nodes:
        client = await nodes.client()
        assert (await client.ref(Learner, 1).who())[5] is not None
        assert (await nodes.ref(Learner, 1).who())[5] is None


# ---- refusals ----


async def use_the_rest(learner: Learner) -> None:
    context: Any = learner.context
    uses: list[Callable[[], Any]] = [
        lambda: context.create_task(asyncio.sleep(1)),
        lambda: context.spawn(props(Diary)),
        lambda: context.watch(learner.diary),
        lambda: context.isolate(dict),
        lambda: context.children,
        lambda: context.message_id,
        lambda: context.lock("name"),
        lambda: context.topic("name"),
        lambda: context.cancel(learner.add),
        lambda: context.until(bool),
        lambda: watching(learner.diary).__aenter__(),
        context.keep_running,
        context.tasks,
        context.turn,
        context.save,
    ]
    for use in uses:
        with pytest.raises(TypeError, match=r"isolated=True.*context\.isolate"):
            await use()


@everywhere()
async def test_the_rest_of_the_context_is_refused(node: Node) -> None:
    await node.ref(Learner, 1).run("use_the_rest")


async def nothing(_: object) -> None: ...


async def no_items(_: object) -> AsyncIterator[None]:
    yield


def with_options(function: Any, **options: Any) -> dict[str, Any]:
    copy = type(function)(function.__code__, globals())
    return {"work": handler(**options)(copy)}


@pytest.mark.parametrize(
    ("base", "body", "what"),
    [
        (DurableActor[int], {}, "DurableActor"),
        (Supervisor, {}, "Supervisor"),
        (Actor, with_options(nothing, reentrant=True), "reentrant"),
        (Actor, with_options(nothing, background=True), "background"),
        (Actor, with_options(nothing, cancellable=True), "cancellable"),
        (Actor, with_options(no_items, read_only=True), "read_only stream"),
        (Actor, {"position": provided(Position)}, "provided"),
        (Diary, {}, "lines with background"),
    ],
)
def test_a_class_that_needs_its_node_is_refused(base: Any, body: dict[str, Any], what: str) -> None:
    import types

    with pytest.raises(TypeError, match=rf"{what}.*context\.isolate"):
        types.new_class("Refused", (base,), {"isolated": True}, lambda names: names.update(body))


def test_the_keyword_is_checked_and_inherited() -> None:
    with pytest.raises(TypeError, match="isolated=1"):
        type("Wrong", (Actor,), {}, isolated=1)
    with pytest.raises(TypeError, match="isolated=True"):
        type("Heir", (Learner,), with_options(nothing, background=True))
    type("Ordinary", (Learner,), with_options(nothing, background=True), isolated=False)
    type("Overriding", (Diary,), {"lines": nothing}, isolated=True)


@testing.simulated
async def test_a_node_without_processes_for_it_leaves_it_to_the_others() -> None:
    async with testing.cluster(1, config=NodeConfig(max_isolated=0)) as nodes:
        with pytest.raises(Unreachable, match="max_isolated is not 0"):
            await nodes.ref(Learner, 1).add(1)
        able = await nodes.add(config=NodeConfig())
        await nodes.settled()
        assert {(await nodes.node(0).ref(Learner, key).who())[3] for key in range(6)} == {able.id}

"""The calls of jobs and steps wait for the member that lends the store, however long it is away."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Any

import pytest

from ringcast import (
    Actor,
    CallError,
    CallTimeout,
    DurableActor,
    Labels,
    Node,
    RunCancelled,
    StoreError,
    WrongArguments,
    current_job,
    handler,
    job,
    own_node,
    start,
    submit,
    tell,
    using,
)
from ringcast.actors.turn import running_turn
from ringcast.runtime.durable.access.borrowing import patient_calls
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.borrowing import simulated_lending

ON_DESK = Labels(role="desk")
ABSENCE = 100
"""Seconds for which the hub is away, which is several times ``ask_timeout``."""

began: Counter[object] = Counter()
current: list[Cluster] = []


class Index(DurableActor[list[int]], name="patient.Index"):
    """Runs on all members, and so on the hub too."""

    async def add(self, number: int) -> int:
        self.state.append(number)
        return number

    async def add_with_long_reply(self, number: int) -> bytes:
        self.state.append(number)
        return bytes(4 << 10)

    async def add_in_two_parts(self, number: int) -> None:
        self.state.append(number)
        await self.context.save()
        await asyncio.sleep(10)
        self.state.append(-number)

    async def add_all(self, numbers: list[int]) -> None:
        self.state += numbers

    @handler(read_only=True)
    async def items(self) -> AsyncIterator[int]:
        yield len(self.state)

    async def has_key(self) -> bool:
        turn = running_turn()
        assert turn is not None
        return hasattr(turn.envelope.reply_to, "key")

    async def rest(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def look(self) -> list[int]:
        return self.state

    @handler(resumable=True)
    async def add_later(self, number: int) -> None:
        await self.context.step("add", self.add, number)

    @handler(resumable=True)
    async def add_and_rest(self, number: int) -> int:
        await self.context.step("add", self.add, number)
        await self.context.step("rest", self.rest, 4)
        return number


class HubIndex(Index, name="patient.HubIndex", placement=Labels(role="hub")):
    async def pass_on(self, is_steady: bool) -> None:
        began["runs of pass_on"] += 1
        index = self.context.ref(DeskIndex, "all")
        number = 1 if is_steady else began["runs of pass_on"]
        await index.add(number)
        await index.add(number)
        await asyncio.sleep(4)
        self.state.append(number)


class DeskIndex(Index, name="patient.DeskIndex", placement=ON_DESK):
    @handler(resumable=True)
    async def fill(self) -> None:
        await self.context.step("fill", partial(add_slowly, "call"))


class Model(Actor, name="patient.Model", placement=ON_DESK):
    async def embed(self, number: int) -> int:
        began["embed", number] += 1
        await self.context.ref(DeskIndex, "all").add(number)
        return await self.context.ref(DeskIndex, "again").add(number)

    async def ping(self) -> None: ...


@job(name="patient.note")
async def note(number: int) -> None:
    began["note", number] += 1


async def add_slowly(how: str) -> None:
    began[how] += 1
    node = current[0].here().node
    for number in range(24):
        index = node.ref(DeskIndex, "all")
        match how:
            case "call":
                assert await index.add(number) == number
            case "submit":
                assert await submit(index.add, number) == number
            case "start":
                await start(index.add_later, number)
            case "enqueue":
                await node.enqueue(note, number)
            case "nested":
                assert await node.ref(Model, 0).embed(number) == number
            case "queue":
                await node.queue("numbers", int, durable=True).put(number)
            case _:
                attempt = current_job()
                assert attempt is not None
                attempt.emit(number)
                attempt.enqueue(note, number)
        await asyncio.sleep(0.5)


@job(name="patient.use_store", tries=1, placement=ON_DESK)
async def use_store(how: str) -> str:
    await add_slowly(how)
    return how


@job(name="patient.fill", tries=1, placement=ON_DESK)
async def fill(key: int) -> int:
    began[key] += 1
    for number in range(40):
        assert await own_node().ref(Index, key).add(number) == number
    return key


@job(name="patient.fill_plainly", tries=1, placement=ON_DESK)
def fill_plainly(key: int) -> int:
    began[key] += 1
    node = own_node()
    for number in range(40):
        assert node.call(node.ref(Index, key).add, number) == number
    return key


@job(name="patient.call_once", tries=1, placement=ON_DESK)
async def call_once(cls: str, method: str, *args: Any, after: float = 0, limit: float | None = None) -> Any:
    began[method] += 1
    await asyncio.sleep(after)
    ref = own_node().ref(globals()[cls], "all")
    return await getattr(using(ref, timeout=limit), method)(*args)


@job(name="patient.hurried", tries=1, timeout=40, placement=ON_DESK)
async def hurried() -> None:
    try:
        await asyncio.sleep(10)
        await own_node().ref(DeskIndex, "all").add(1)
    finally:
        began["ended at"] = int(current[0].now)


@job(name="patient.tell_late", tries=1, placement=ON_DESK)
def tell_late() -> None:
    time.sleep(10)
    node = own_node()
    node.call(node.ref(Model, 0).ping)
    began["has reached a plain actor"] += 1
    node.tell(node.ref(DeskIndex, "all").add, 1)


@job(name="patient.submit_many", tries=1, placement=ON_DESK)
async def submit_many(cls: str) -> None:
    index = own_node().ref(globals()[cls], "all")
    calls = []
    for number in range(40):
        calls.append(submit(index.add, number))
        await asyncio.sleep(0.5)
    await asyncio.gather(*calls)


@job(name="patient.mix", tries=1, placement=ON_DESK)
async def mix() -> list[int]:
    await asyncio.sleep(20)
    index = own_node().ref(DeskIndex, "all")
    submit(index.add, -1).cancel()
    first = submit(index.add, 1)
    cancelled = submit(index.add, -2)
    second = submit(index.add, 2)
    await asyncio.sleep(1)
    cancelled.cancel()
    await tell(index.add, 3)
    await index.add(4)
    await asyncio.gather(first, second)
    return await index.look()


@job(name="patient.change_argument", tries=1, placement=ON_DESK)
async def change_argument() -> None:
    await asyncio.sleep(3)
    numbers = [1]
    call = asyncio.create_task(own_node().ref(HubIndex, "all").add_all(numbers))
    await asyncio.sleep(0.1)
    numbers.append(2)
    await call


@job(name="patient.time_calls", tries=1, placement=ON_DESK)
async def time_calls(cls: str, method: str, argument: Any) -> float:
    call = getattr(own_node().ref(globals()[cls], "all"), method)
    await call(argument)
    before = current[0].now
    for _ in range(10):
        await call(argument)
    return (current[0].now - before) / 10


@job(name="patient.read_stream", tries=1, placement=ON_DESK)
async def read_stream() -> list[int]:
    began["stream"] += 1
    await asyncio.sleep(20)
    return [item async for item in own_node().ref(DeskIndex, "inactive").items()]


@job(name="patient.give_up", tries=1, placement=ON_DESK)
async def give_up() -> str:
    await asyncio.sleep(10)
    with pytest.raises(StoreError) as raised:
        await using(own_node().ref(DeskIndex, "all"), timeout=40).add(2)
    return str(raised.value)


@pytest.fixture(autouse=True)
def _lending() -> Iterator[None]:
    began.clear()
    with simulated_lending():
        yield
    current.clear()


async def lab(c: Cluster, desks: int = 2) -> tuple[ClusterNode, ClusterNode]:
    """Start a hub with the store, and desks without one. Return the hub and a desk."""
    current.append(c)
    hub = await c.add(store=c.sim.store, labels={"role": "hub"})
    desk, *_ = [await c.add(labels={"role": "desk"}) for _ in range(desks)]
    await c.settled()
    return hub, desk


async def begin(desk: ClusterNode, function: Any, *args: Any, **kwargs: Any) -> Any:
    """Enqueue a job, and return a function that waits for its result."""
    id = (await desk.run(lambda node: node.enqueue(function, *args, **kwargs))).id
    return lambda: desk.run(lambda node: node.job_handle(function, id).result())


async def reboot(c: Cluster, hub: ClusterNode, fault: str = "power_off", absence: float = ABSENCE) -> None:
    await getattr(c, fault)(hub)
    await asyncio.sleep(absence)
    await c.start(hub)
    await c.settled()


@pytest.mark.parametrize("function", [fill, fill_plainly], ids=["async", "plain"])
@pytest.mark.parametrize("fault", ["leave", "power_off"])
@simulated(limit=600)
async def test_jobs_that_are_calling_when_the_hub_goes_have_each_call_applied_once(fault: str, function: Any) -> None:
    keys = range(4)
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        await c.degrade_store(delay=0.1)
        results = await asyncio.gather(*(begin(desk, function, key) for key in keys))
        await asyncio.sleep(2)
        await reboot(c, hub, fault)
        assert [await result() for result in results] == list(keys)
        assert began == Counter(keys)
        assert [await desk.ref(Index, key).look() for key in keys] == [list(range(40))] * len(keys)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["call", "submit", "start", "enqueue", "nested", "queue", "emit"])
@pytest.mark.parametrize("fault", ["leave", "power_off"])
@simulated(limit=600)
async def test_each_use_of_the_store_waits(fault: str, how: str) -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, use_store, how)
        await asyncio.sleep(2)
        await reboot(c, hub, fault)
        assert await result() == how
        await asyncio.sleep(40)
        assert began[how] == 1
        if how in ("enqueue", "emit"):
            assert [began["note", number] for number in range(24)] == [1] * 24
        elif how == "queue":
            assert await desk.run(lambda node: node.queue("numbers", int, durable=True).waiting()) == 24
        else:
            assert await desk.ref(DeskIndex, "all").look() == list(range(24))
        assert max(began.values()) == 1


@pytest.mark.parametrize("fault", ["leave", "power_off"])
@simulated(limit=600)
async def test_a_job_waits_on_the_only_other_machine(fault: str) -> None:
    async with cluster(0, store=None, hosts=[__name__], data_dir="/data") as c:
        hub, desk = await lab(c, desks=1)
        result = await begin(desk, use_store, "call")
        await asyncio.sleep(2)
        await reboot(c, hub, fault)
        assert await result() == "call"
        assert began["call"] == 1
        assert await desk.ref(DeskIndex, "all").look() == list(range(24))


@simulated(limit=600)
async def test_the_function_of_a_step_waits_and_is_not_repeated() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        run = await desk.run(lambda node: start(node.ref(DeskIndex, "flow").fill))
        await asyncio.sleep(2)
        await reboot(c, hub)
        await desk.run(lambda node: run.result())
        assert began["call"] == 1
        assert await desk.ref(DeskIndex, "all").look() == list(range(24))


@simulated(limit=600)
async def test_a_call_that_the_hub_has_saved_but_not_answered_is_applied_once() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        short = await begin(desk, call_once, "HubIndex", "add", 1, after=5)
        long = await begin(desk, call_once, "HubIndex", "add_with_long_reply", 2, after=5.4)
        await asyncio.sleep(4.9)
        for node in c.nodes[1:]:
            await c.cut(hub, node)
        await asyncio.sleep(0.9)
        await c.power_off(hub)
        await c.heal()
        await asyncio.sleep(ABSENCE)
        await c.start(hub)
        assert await short() == 1
        with pytest.raises(CallError, match="has taken effect, at least in part, but its reply was lost"):
            await long()
        assert await desk.ref(HubIndex, "all").look() == [1, 2]


@simulated(limit=600)
async def test_a_handler_that_has_saved_a_part_of_its_work_does_not_run_again() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, "HubIndex", "add_in_two_parts", 1)
        await asyncio.sleep(2)
        await reboot(c, hub)
        with pytest.raises(CallError, match="has taken effect, at least in part"):
            await result()
        assert await desk.ref(HubIndex, "all").look() == [1]


@simulated(limit=600)
async def test_the_limits_of_a_job_and_of_a_call_still_hold() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        enqueued = c.now
        of_job = await begin(desk, hurried)
        of_call = await begin(desk, give_up)
        await asyncio.sleep(2)
        await reboot(c, hub)
        with pytest.raises(CallTimeout, match="its timeout of 40"):
            await of_job()
        assert began["ended at"] < enqueued + 42
        assert "waiting for node" in await of_call()
        assert await desk.ref(DeskIndex, "all").look() == []


@simulated(limit=600)
async def test_a_plain_actor_answers_meanwhile_and_a_tell_is_not_lost() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, tell_late)
        await asyncio.sleep(2)
        await c.leave(hub)
        await asyncio.sleep(ABSENCE)
        assert began["has reached a plain actor"] == 1
        await c.start(hub)
        await result()
        assert await desk.ref(DeskIndex, "all").look() == [1]


@simulated(limit=600)
async def test_while_the_hub_is_there_the_calls_of_a_job_are_ordinary() -> None:
    async def cancel(node: Node) -> None:
        handle = await node.enqueue(call_once, "DeskIndex", "add", 3)
        await asyncio.sleep(1)
        await handle.cancel()
        with pytest.raises(RunCancelled):
            await handle.result()

    async def stored_keys(node: Node) -> list[object]:
        return [key async for key in node.keys(DeskIndex)]

    async with cluster(0, store=None, hosts=[__name__]) as c:
        _, desk = await lab(c)
        assert await (await begin(desk, call_once, "DeskIndex", "look"))() == []
        assert await desk.run(stored_keys) == []

        slow = await begin(desk, call_once, "DeskIndex", "rest", 35)
        await desk.run(cancel)  # Its call is queued behind the slow one.
        with pytest.raises(CallTimeout, match="running for"):
            await slow()
        assert began["rest"] == 1
        assert await desk.ref(DeskIndex, "all").look() == []

        await (await begin(desk, call_once, "DeskIndex", "add_in_two_parts", 1))()
        assert await desk.ref(DeskIndex, "all").look() == [1, -1]


@pytest.mark.slow
@pytest.mark.parametrize("absence", [3, 27, 33, ABSENCE])  # Around `ask_timeout`, only some of the calls expire.
@pytest.mark.parametrize("cls", ["HubIndex", "DeskIndex"])
@pytest.mark.parametrize("fault", ["leave", "power_off"])
@simulated(limit=600)
async def test_calls_that_overlap_keep_their_order(fault: str, cls: str, absence: float) -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, submit_many, cls)
        await asyncio.sleep(2)
        await reboot(c, hub, fault, absence)
        await result()
        assert await desk.ref(globals()[cls], "all").look() == list(range(40))


@simulated(limit=600)
async def test_held_calls_and_tells_keep_their_order_and_a_cancelled_call_makes_way() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, mix)
        await asyncio.sleep(2)
        await reboot(c, hub)
        assert await result() == [1, 2, 3, 4]


@simulated(limit=600)
async def test_a_call_is_sent_again_with_the_arguments_as_they_were() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, change_argument)
        await asyncio.sleep(2)
        await reboot(c, hub)
        await result()
        assert await desk.ref(HubIndex, "all").look() == [1]


@simulated(limit=600)
async def test_a_hub_of_the_release_before_gets_no_key_when_it_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    def release_of(member: Any) -> Any:
        return 0 if member.labels["role"] == "hub" else patient_calls.THIS_RELEASE

    monkeypatch.setattr(patient_calls, "release_of", release_of)
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, "HubIndex", "has_key", after=20)
        await asyncio.sleep(2)
        await reboot(c, hub)
        assert await result() is False


@simulated(limit=600)
async def test_a_handler_that_runs_again_on_the_hub_has_its_own_calls_applied_once() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, "HubIndex", "pass_on", True)
        await asyncio.sleep(2)
        await reboot(c, hub)
        await result()
        assert began["runs of pass_on"] == 2
        assert await desk.ref(DeskIndex, "all").look() == [1, 1]
        assert await desk.ref(HubIndex, "all").look() == [1]


@simulated(limit=600)
async def test_a_handler_that_runs_again_cannot_repeat_a_call_with_other_arguments() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, "HubIndex", "pass_on", False)
        await asyncio.sleep(2)
        await reboot(c, hub)
        with pytest.raises(WrongArguments, match="the calling handler runs again"):
            await result()
        assert await desk.ref(DeskIndex, "all").look() == [1, 1]


@pytest.mark.parametrize("cls", ["HubIndex", "DeskIndex"])
@simulated(limit=600)
async def test_the_call_of_a_workflow_waits_and_has_one_run(cls: str) -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, cls, "add_and_rest", 1)
        await asyncio.sleep(2)
        await reboot(c, hub)
        assert await result() == 1
        assert began["add_and_rest"] == 1
        assert await desk.ref(globals()[cls], "all").look() == [1]


@simulated(limit=600)
async def test_a_first_attempt_does_not_look_for_a_stored_reply() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        _, desk = await lab(c)
        await c.degrade_store(delay=0.1)
        result = await begin(desk, time_calls, "DeskIndex", "add", 1)
        in_job = await result()
        before = c.now
        for _ in range(10):
            await desk.ref(DeskIndex, "all").add(1)
        assert in_job < 1.3 * (c.now - before) / 10


@simulated(limit=600)
async def test_a_stream_is_opened_when_the_hub_is_back() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, read_stream)
        await asyncio.sleep(2)
        await reboot(c, hub)
        assert await result() == [0]
        assert began["stream"] == 1


@simulated(limit=600)
async def test_a_call_that_gives_up_on_the_store_uses_no_try_of_its_job() -> None:
    async with cluster(0, store=None, hosts=[__name__]) as c:
        hub, desk = await lab(c)
        result = await begin(desk, call_once, "DeskIndex", "add", 2, after=10, limit=40)
        await asyncio.sleep(2)
        await reboot(c, hub)
        assert await result() == 2
        assert await desk.ref(DeskIndex, "all").look() == [2]

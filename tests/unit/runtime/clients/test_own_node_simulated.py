"""The rules of `own_node` that concern time, turns and lost nodes, in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from dataclasses import dataclass

import pytest

from ringcast import (
    Actor,
    CallError,
    CallTimeout,
    DurableActor,
    Labels,
    MailboxFull,
    NodeConfig,
    Unreachable,
    handler,
    own_node,
    props,
    using,
)
from ringcast.testing import cluster, run, simulated
from tests.unit.runtime.clients.workplace import (
    PLACES,
    Article,
    Notes,
    Owner,
    any_code,
    blocking,
    brief_code,
    name_of,
    run_in,
    until_open,
)
from tests.unit.runtime.recorded_spans import Recording

me = own_node()

seen: list[object] = []


@pytest.fixture(autouse=True)
def _nothing_seen() -> None:
    seen.clear()


@blocking
def sleep_and_call(key: int) -> float:
    began = time.monotonic()
    notes = me.ref(Notes, "shared")
    time.sleep(key + 1)
    me.tell(notes.add, key)
    assert list(me.stream(notes.count, 2)) == [0, 1]
    me.call(notes.wait)
    return time.monotonic() - began


def test_several_pieces_of_code_wait_at_once_and_a_seed_gives_one_result() -> None:
    async def main() -> object:
        async with cluster(2) as c:
            notes = c.ref(Notes, "shared")
            work = [
                asyncio.ensure_future(c.node(0).run(lambda node, k=key, p=place: run_in(p, node, sleep_and_call, k)))  # type: ignore[misc]
                for key, place in enumerate(PLACES)
            ]
            await until_open(notes, waits=4, streams=0)
            await notes.open_gate()
            return await asyncio.gather(*work), await notes.read()

    first = run(main, seed=3)
    assert first == run(main, seed=3)
    assert isinstance(first, tuple)
    assert first[1] == [0, 1, 2, 3]


@blocking
def time_a_wait() -> None:
    began = time.monotonic()
    with pytest.raises(CallTimeout):
        me.call(me.ref(Notes, 1).wait)
    seen.append(time.monotonic() - began)


@simulated
async def test_a_call_has_the_deadline_of_the_handler_that_waits() -> None:
    async with cluster(1) as c:
        with contextlib.suppress(CallTimeout):
            await using(c.ref(Owner, 1), timeout=3).run(name_of(time_a_wait))
        await asyncio.sleep(2)
        assert seen == [pytest.approx(3, abs=1.1)]


@dataclass
class Total:
    amount: int = 0


def announce(_object: object, amount: int) -> None:
    me.tell(me.ref(Notes, "announced").add, amount)


class Till(DurableActor[Total]):
    async def on_start(self) -> None:
        self.printer = await self.context.isolate(object)

    async def add(self, amount: int) -> None:
        self.state.amount += amount
        await self.printer.call(announce, amount)
        if amount < 0:
            raise ValueError("a negative amount")


@simulated
async def test_a_tell_in_a_durable_turn_is_sent_only_with_its_save() -> None:
    async with cluster(1) as c:
        with pytest.raises(ValueError, match="negative"):
            await c.ref(Till, 1).add(-1)
        await c.ref(Till, 1).add(2)
        await asyncio.sleep(1)
        assert await c.ref(Notes, "announced").read() == [2]


@blocking
def flood_the_owner() -> int:
    for count in itertools.count():
        try:
            me.tell(using(me.ref(Owner, "owner"), timeout=5).add, count)
        except MailboxFull:
            return count
    raise AssertionError


@simulated
async def test_tells_to_the_waiting_owner_end_when_its_mailbox_is_full() -> None:
    async with cluster(1) as c:
        assert await c.node(0).run(lambda node: run_in("object", node, flood_the_owner)) == 1000


@blocking
def tell_after_two_seconds() -> None:
    me.tell(me.ref(Notes, 1).add, "in time")
    time.sleep(2)
    me.tell(me.ref(Notes, 1).add, "too late")


@simulated
async def test_a_job_that_has_timed_out_makes_no_further_call() -> None:
    async with cluster(1) as c:
        with pytest.raises(TimeoutError):
            await (await c.enqueue(brief_code, name_of(tell_after_two_seconds), [])).result()
        await asyncio.sleep(5)
        assert await c.ref(Notes, 1).read() == ["in time"]


@simulated
async def test_a_job_calls_actors_while_its_node_drains() -> None:
    async with cluster(1) as c:
        job = await c.enqueue(any_code, name_of(tell_after_two_seconds), [])
        await asyncio.sleep(1)
        await c.add()
        await c.leave(0)
        await c.job_handle(any_code, job.id).result()
        assert (await c.ref(Notes, 1).read())[-1] == "too late"


@blocking
def ask_for_a_while() -> str:
    time.sleep(2)
    for number in range(20):
        time.sleep(0.2)
        me.call(me.ref(Article, 1).put_on, str(number))
        assert me.call(me.ref(Notes, 1).echo, bytes(100_000)) == bytes(100_000)
    return "answered"


class ReentrantOwner(Owner):
    @handler(reentrant=True)
    async def ping(self) -> str:
        return "pong"


@blocking
def ping_the_owner() -> str:
    return me.call(me.ref(ReentrantOwner, 1).ping)


@simulated
async def test_an_object_can_ask_a_reentrant_handler_of_its_waiting_owner() -> None:
    async with cluster(1) as c:
        assert await c.ref(ReentrantOwner, 1).run(name_of(ping_the_owner)) == "pong"


class Slow(Actor):
    async def work(self) -> None:
        await asyncio.sleep(9)


@simulated
async def test_the_last_node_refuses_no_ask_of_a_task_while_it_drains() -> None:
    async with cluster(1) as c:
        busy = asyncio.ensure_future(c.ref(Slow, 1).work())  # The actors' drain goes on meanwhile.
        task = asyncio.ensure_future(c.node(0).run(lambda node: run_in("task", node, ask_for_a_while)))
        await asyncio.sleep(1)
        await c.leave(0)
        assert await task == "answered"
        await busy


@pytest.mark.parametrize("place", ["job", "object"])
def test_a_call_continues_the_trace_of_the_code_that_waits(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch)

    async def main() -> None:
        async with cluster(1, config=NodeConfig(tracing=True)) as c:
            with spans.span("request"):
                await c.node(0).run(lambda node: run_in(place, node, echo_once))

    run(main)
    (served,) = [span for span in spans.named() if span.name.endswith("Notes/echo") and span.kind.name == "SERVER"]
    assert spans.path(served)[0] == "request"


@blocking
def echo_once() -> None:
    me.call(me.ref(Notes, 1).echo, 1)


class Reporter:
    def __enter__(self) -> None: ...

    def __exit__(self, *_: object) -> None:
        self.report()

    def report(self) -> None:
        try:
            me.tell(me.ref(Notes, "reports").add, "report")
            seen.append("accepted")
        except CallError as error:
            seen.append(error)


class Station(Actor, placement=Labels(station="yes")):
    async def on_start(self) -> None:
        self.reporter = await self.context.isolate(Reporter)

    @handler
    async def report(self) -> None:
        await self.reporter.call(Reporter.report)


@simulated
async def test_an_object_makes_no_call_after_its_node_was_cut_off() -> None:
    async with cluster(2) as c:
        station_node = await c.add(labels={"station": "yes"})
        await c.settled()
        station = await station_node.spawn(props(Station))
        await station.report()
        await c.partition([0, 1], [2])
        await c.until(lambda: len(seen) == 2, 60, "the object exits")
        assert seen[0] == "accepted"
        assert isinstance(seen[1], Unreachable)
        assert "can no longer call through own_node()" in str(seen[1])


@simulated
async def test_where_both_sides_continue_an_object_calls_only_until_it_is_fenced() -> None:
    async with cluster(2, split_brain="continue") as c:
        station_node = await c.add(labels={"station": "yes"})
        await c.settled()
        await (await station_node.spawn(props(Station))).report()
        await c.pause(station_node)
        await c.until(lambda: len(c.node(0).members) == 2, 60, "the node is declared lost")
        await c.resume(station_node)
        await c.until(lambda: len(seen) >= 2, 60, "the object exits")
        await c.settled()
        assert isinstance(seen[1], Unreachable)

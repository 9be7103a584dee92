"""Tests that an overloaded actor, pool or store keeps answering its callers, in virtual time."""

from __future__ import annotations

import asyncio
import itertools
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    CallError,
    CallTimeout,
    Client,
    DurableActor,
    MailboxFull,
    Node,
    NodeConfig,
    handler,
    props,
    retry,
    submit,
    task,
    tell,
    using,
)
from ringcast.runtime.durable.access import claim_line, save_line
from ringcast.runtime.stores import Write, Written
from ringcast.testing import Cluster, cluster, run, simulated

Ask = Callable[[], Awaitable[object]]

TIMEOUTS = {0.001: 0.2, 0.1: 2.0, 1.0: 10.0, 5.0: 30.0}
"""The timeout of the calls, by the seconds of a turn."""
WAYS = "local", "remote", "client", "pool", "durable", "dict"
QUICK = {("local", 1.0, 3), ("remote", 0.1, 3), ("pool", 1.0, 3)}
POOL = 2


class Model(Actor, name="test.overload.Model", expose=True):
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @handler(background=True)
    async def think(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def note(self) -> None:
        pass


class Account(DurableActor[int], name="test.overload.Account"):
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.state += 1

    async def add(self) -> None:
        self.state += 1

    async def pay(self, to: int) -> None:
        await self.context.send(self.context.ref(Account, to).work, 0.1)

    @handler(read_only=True)
    async def count(self) -> int:
        return self.state


@task
def one_more(count: int) -> int:
    return count + 1


@dataclass(frozen=True)
class Outcome:
    sent: float
    ended: float
    error: CallError | None


async def offer(ask: Ask, pauses: Callable[[], float], seconds: float) -> list[asyncio.Task[Outcome]]:
    """Start calls for so many seconds, whatever becomes of the earlier ones."""

    async def one() -> Outcome:
        sent = time.monotonic()
        try:
            await ask()
        except CallError as error:
            return Outcome(sent, time.monotonic(), error)
        return Outcome(sent, time.monotonic(), None)

    due, calls = time.monotonic(), list[asyncio.Task[Outcome]]()
    end = due + seconds
    while (due := due + pauses()) < end:
        await asyncio.sleep(due - time.monotonic())
        calls.append(asyncio.create_task(one()))
    return calls


async def targets(c: Cluster, caller: Node | Client, way: str, turn: float) -> tuple[Ask, Ask]:
    """Return the call to a hot key, which can be answered once in each `turn`, and that to a quiet key beside it."""
    if way == "pool":
        assert isinstance(caller, Node)
        pool = await caller.pool(props(Model), size=POOL)
        return partial(pool.work, POOL * turn), partial(caller.ref(Model, 0).work, turn)
    if way == "durable":
        await c.degrade_store(delay=turn)  # a save takes half of that on average
        return partial(caller.ref(Account, 0).work, turn / 2), partial(caller.ref(Account, 1).work, turn / 2)
    if way == "dict":
        assert isinstance(caller, Node)
        counts = caller.dict("counts")
        await counts.set("hot", 0)
        await counts.set("quiet", 0)
        await c.degrade_store(delay=turn)  # an update reads, and then saves
        return partial(counts.update, "hot", one_more), partial(counts.update, "quiet", one_more)
    keys = (key for key in itertools.count() if c.owner(c.ref(Model, key)) is c.nodes[-1])
    return partial(caller.ref(Model, next(keys)).work, turn), partial(caller.ref(Model, next(keys)).work, turn)


@pytest.mark.parametrize(
    ("way", "turn", "times"),
    [
        pytest.param(*cell, marks=() if cell in QUICK else pytest.mark.slow)
        for cell in itertools.product(WAYS, TIMEOUTS, (3, 10))
    ],
)
def test_overload_costs_only_the_calls_above_capacity(way: str, turn: float, times: int) -> None:
    timeout = TIMEOUTS[turn]
    lasts = max(5 * timeout, (150 if way == "dict" else 60) * turn)  # a dict's turn is all chance: the store's delay

    async def load(c: Cluster, caller: Node | Client) -> None:
        hot, quiet = await targets(c, caller, way, turn)
        beside = asyncio.create_task(offer(quiet, lambda: timeout / 2, lasts))
        began = time.monotonic()
        flood = await offer(hot, partial(random.Random(0).expovariate, times / turn), lasts)
        later = await asyncio.gather(*await offer(hot, lambda: 2 * turn, 2 * timeout))
        outcomes = await asyncio.gather(*flood)

        answers = sum(one.error is None and one.ended <= began + lasts for one in outcomes)
        assert answers * turn / lasts >= 0.85
        assert [one for one in later if one.error and one.sent >= began + lasts + timeout] == []
        assert [one for one in await asyncio.gather(*await beside) if one.error] == []
        failed = [one for one in outcomes if one.error and one.sent > began + 3 * timeout]
        unsent = [one for one in failed if one.error and one.error.certainty is NOT_SENT]
        assert len(unsent) >= 0.95 * len(failed)
        assert statistics.median(one.ended - one.sent for one in unsent) < timeout / 10

    async def main() -> None:
        async with cluster(2 if way == "remote" else 1, config=NodeConfig(ask_timeout=timeout)) as c:
            caller = await c.client(ask_timeout=timeout) if way == "client" else c.node(0)
            await caller.run(partial(load, c))

    run(main, limit=10 * lasts + 100, tls=way == "client")


# ---- what is never refused -----------------------------------------------------------------------


@pytest.mark.parametrize("nodes", [1, 2])
@simulated
async def test_quick_calls_behind_slow_ones_are_not_refused(nodes: int) -> None:
    async def load(node: Node) -> None:
        key = next(key for key in itertools.count() if c.owner(c.ref(Model, key)) is c.nodes[-1])
        model = using(node.ref(Model, key), timeout=1.0)
        calls = [submit(model.work, 0.1) for _ in range(9)]
        for _ in range(80):
            await asyncio.sleep(0.01)
            calls.append(submit(model.note))
        assert await asyncio.gather(*calls) == [None] * 89

    async with cluster(nodes) as c:
        await c.node(0).run(load)


@simulated
async def test_background_calls_are_not_refused_for_running_side_by_side() -> None:
    async def load(node: Node) -> None:
        key = next(key for key in itertools.count() if c.owner(c.ref(Model, key)) is c.nodes[-1])
        model = using(node.ref(Model, key), timeout=1.0)
        calls = await offer(partial(model.think, 0.9), lambda: 0.1, 3.0)
        assert [one for one in await asyncio.gather(*calls) if one.error] == []

    async with cluster(2) as c:
        await c.node(0).run(load)


@simulated
async def test_an_overloaded_actor_takes_tells_and_patient_calls_and_then_a_lone_caller() -> None:
    async def load(node: Node) -> None:
        model = using(node.ref(Model, 0), timeout=1.0)
        flood = await offer(partial(model.work, 0.1), lambda: 0.03, 3.0)
        await tell(node.ref(Model, 0).work, 0.1)
        patient = submit(using(model, timeout=60).work, 0.1)
        with pytest.raises(MailboxFull, match="overloaded: work was not queued"):
            await model.work(0.1)
        await asyncio.gather(patient, *flood)
        await using(model, timeout=0.01).work(0.0)
        assert not node.dead_letters

    async with cluster(1) as c:
        await c.node(0).run(load)


def far(c: Cluster, caller: Node | Client, timeout: float) -> Model:
    """Return an actor of the last node."""
    key = next(key for key in itertools.count() if c.owner(c.ref(Model, key)) is c.nodes[-1])
    return using(caller.ref(Model, key), timeout=timeout)


async def errors_of(calls: list[asyncio.Task[Outcome]]) -> list[CallError]:
    return [one.error for one in await asyncio.gather(*calls) if one.error]


@pytest.mark.parametrize("impatient", [1, 10])
@simulated
async def test_impatient_callers_get_no_patient_one_refused(impatient: int) -> None:
    async def load(node: Node) -> None:
        model = far(c, node, 6.0)
        slow = submit(model.work, 1.0)
        hasty = await offer(partial(using(model, timeout=0.2).work, 0.1), lambda: 0.01, 0.01 * impatient + 0.005)
        assert await errors_of(await offer(partial(model.work, 0.0), lambda: 0.02, 0.8)) == []
        assert len(await errors_of(hasty)) == impatient
        await slow

    async with cluster(2) as c:
        await c.node(0).run(load)


@simulated
async def test_a_pause_costs_only_the_calls_whose_time_ends_in_it() -> None:
    async def load(node: Node) -> None:
        slow = submit(far(c, node, 30.0).work, 2.0)
        calls = await offer(far(c, node, 1.0).note, lambda: 0.05, 2.0)
        assert {type(error) for error in await errors_of(calls)} == {CallTimeout}
        await slow

    async with cluster(2) as c:
        await c.node(0).run(load)


@pytest.mark.parametrize(
    ("turn", "limit", "idle"), [(0.2, 1.0, 0.0), pytest.param(5.0, 30.0, 30.0, marks=pytest.mark.slow)]
)
@simulated
async def test_an_overload_that_has_ended_gets_no_burst_refused(turn: float, limit: float, idle: float) -> None:
    async def load(node: Node) -> None:
        model = far(c, node, limit)
        assert await errors_of(await offer(partial(model.work, turn), lambda: turn / 5, 4 * limit))
        await asyncio.sleep(turn + idle)
        assert await asyncio.gather(*(model.work(0.0) for _ in range(50))) == [None] * 50

    async with cluster(2) as c:
        await c.node(0).run(load)


@pytest.mark.slow
@simulated
async def test_retries_get_a_burst_through_that_takes_three_timeouts() -> None:
    async def load(node: Node) -> None:
        key = next(key for key in itertools.count() if c.owner(c.ref(Account, key)) is c.nodes[-1])
        account = using(node.ref(Account, key), timeout=30.0)
        await asyncio.gather(*(retry(using(account, idempotency_key=str(n)).work, 3.0) for n in range(30)))
        assert await account.count() == 30

    async with cluster(2) as c:
        await c.node(0).run(load)


@pytest.mark.parametrize("way", ["remote", pytest.param("client", marks=pytest.mark.slow)])
def test_a_stored_reply_is_given_while_its_caller_refuses_other_calls(way: str) -> None:
    async def load(c: Cluster, caller: Node | Client) -> None:
        model = far(c, caller, 1.0)
        keyed = partial(using(model, idempotency_key="done").work, 0.1)
        await keyed()
        flood = await offer(partial(model.work, 0.1), lambda: 0.03, 3.0)
        *others, stored = await asyncio.gather(*(model.work(0.1) for _ in range(10)), keyed(), return_exceptions=True)
        assert stored is None
        assert "work was not sent" in str(others[-1])
        await asyncio.gather(*flood)

    async def main() -> None:
        async with cluster(2 if way == "remote" else 1) as c:
            caller = await c.client() if way == "client" else c.node(0)
            await caller.run(partial(load, c))

    run(main, tls=way == "client")


# ---- claims, saves and sent messages -------------------------------------------------------------


@pytest.fixture
def few_claims(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(claim_line, "AT_ONCE", 2)


@pytest.mark.usefixtures("few_claims")
@simulated
async def test_actors_are_not_loaded_for_callers_who_have_given_up() -> None:
    async def load(node: Node) -> None:
        await c.degrade_store(delay=0.2)
        burst = [submit(using(node.ref(Account, key), timeout=0.3).count) for key in range(60)]
        await tell(node.ref(Account, 59).work, 0.0)
        await asyncio.gather(*burst, return_exceptions=True)
        assert await using(node.ref(Account, 58), timeout=1.0).count() == 0
        assert await node.ref(Account, 59).count() == 1, "a tell has no caller who could give up"
        assert node.stats()["state_claims"] < 20

    async with cluster(1) as c:
        await c.node(0).run(load)


@pytest.mark.usefixtures("few_claims")
@simulated
async def test_a_store_that_cannot_load_all_actors_goes_on_loading_some_in_time() -> None:
    async def load(node: Node) -> None:
        await c.degrade_store(delay=0.2)  # 20 claims a second
        keys = itertools.count()
        flood = await offer(lambda: using(node.ref(Account, next(keys)), timeout=1.0).count(), lambda: 1 / 60, 5.0)
        errors = [one.error for one in await asyncio.gather(*flood)]
        assert errors.count(None) >= 0.85 * 20 * 5.0
        assert sum(isinstance(error, MailboxFull) and error.certainty is NOT_SENT for error in errors) > 100

    async with cluster(1) as c:
        await c.node(0).run(load)


@simulated
async def test_a_store_that_cannot_save_all_turns_goes_on_saving_some_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def one_at_a_time(write: Write) -> Written:
        async with disk:
            await asyncio.sleep(0.05)
            return await write_now(write)

    async def load(node: Node) -> None:
        keys = itertools.cycle(range(60))
        flood = await offer(lambda: using(node.ref(Account, next(keys)), timeout=1.0).add(), lambda: 1 / 60, 7.0)
        errors = [one.error for one in await asyncio.gather(*flood)][4 * 60 :]  # the saves of the onset are all made
        assert errors.count(None) >= 0.85 * 20 * 3.0
        assert {(type(error), error.certainty) for error in errors if error} == {(MailboxFull, NOT_SENT)}

    monkeypatch.setattr(save_line, "LEAST", 4)
    async with cluster(1) as c:
        disk, write_now = asyncio.Lock(), c.sim.store.write
        monkeypatch.setattr(c.sim.store, "write", one_at_a_time)
        await c.node(0).run(load)


@simulated
async def test_sent_messages_do_not_starve_a_caller() -> None:
    async with cluster(1) as c:
        await asyncio.gather(*(c.ref(Account, key).pay(0) for key in range(1, 31)))
        await asyncio.sleep(0.5)
        assert 0 < await using(c.ref(Account, 0), timeout=0.5).count() < 30
        await asyncio.sleep(3.0)
        assert await c.ref(Account, 0).count() == 30


@pytest.mark.parametrize("caller", [0, 1])
@simulated
async def test_retry_has_the_time_of_all_its_attempts_although_refusals_come_early(caller: int) -> None:
    async def book(account: Account, number: int) -> None:
        await asyncio.sleep(number / 10)
        await retry(using(account, idempotency_key=str(number)).work, 1.1)

    async def burst(node: Node) -> int:
        await asyncio.gather(*(book(node.ref(Account, 0), number) for number in range(110)))
        return await node.ref(Account, 0).count()

    async with cluster(2) as c:
        assert await c.node(caller).run(burst) == 110
        assert any("retry waits for an overloaded actor" in str(line) for line in c.sim.log)


@pytest.mark.parametrize("way", ["actor", "pool"])
@simulated
async def test_a_call_that_outlasts_all_ahead_of_it_is_answered(way: str) -> None:
    async def after(seconds: float, ask: Ask) -> object:
        await asyncio.sleep(seconds)
        return await ask()

    async def load(node: Node) -> list[object]:
        model = node.ref(Model, 0) if way == "actor" else await node.pool(props(Model), size=1)
        crowd = [after(n / 4, partial(model.work, 2.3)) for n in range(200)]
        patient = [after(2 * n + 0.1, using(model, timeout=120).note) for n in range(25)]
        return list(await asyncio.gather(*patient, *crowd, return_exceptions=True))

    async with cluster(1) as c:
        outcomes = await c.node(0).run(load)
    assert outcomes[:25] == [None] * 25
    assert any(isinstance(one, CallError) and one.retry_after for one in outcomes[25:])


class Front(Actor, name="overload.Front"):
    async def ask(self) -> str:
        try:
            await retry(self.context.ref(Model, 0).work, 1.0)
        except MailboxFull:
            return "busy"
        return "done"


@simulated
async def test_retry_in_a_handler_leaves_it_time_to_answer() -> None:
    async def after(seconds: float, ask: Ask) -> object:
        await asyncio.sleep(seconds)
        return await ask()

    async def load(node: Node) -> list[object]:
        crowd = [after(n / 10, partial(node.ref(Model, 0).work, 1.0)) for n in range(1200)]
        fronts = [after(50.03 + 3 * n, using(node.ref(Front, n), timeout=28).ask) for n in range(8)]
        return list(await asyncio.gather(*fronts, *crowd, return_exceptions=True))

    async with cluster(1) as c:
        assert set((await c.node(0).run(load))[:8]) <= {"busy", "done"}

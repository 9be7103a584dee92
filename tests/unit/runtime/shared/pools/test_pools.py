"""Pools in virtual time."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import AsyncIterator
from itertools import pairwise
from typing import Any

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    Actor,
    ActorStopped,
    CallError,
    CallTimeout,
    Local,
    Node,
    RoundRobin,
    Unreachable,
    props,
    submit,
    tell,
    using,
    watching,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import now, on_one_node


class Worker(Actor):
    def __init__(self, factor: int = 1) -> None:
        self._factor = factor
        self._notes: list[str] = []

    async def work(self, seconds: float) -> tuple[str, float, float]:
        began = now()
        await asyncio.sleep(seconds)
        return self.context.key, began, now()

    async def note(self, notes: list[str]) -> list[str]:
        self._notes += notes
        return self._notes

    async def count(self, upto: int) -> AsyncIterator[int]:
        for number in range(upto):
            yield number * self._factor

    async def relay(self, pool: Worker) -> list[int]:
        return [number async for number in pool.count(2)]

    async def me(self) -> Worker:
        me: Worker = self.context.me
        return me


async def names(pool: Worker, calls: int, seconds: float) -> set[str]:
    return {name for name, _, _ in await asyncio.gather(*(pool.work(seconds) for _ in range(calls)))}


@on_one_node
async def test_no_actor_is_idle_while_calls_wait(node: Node) -> None:
    pool = await node.pool(props(Worker))
    runs = await asyncio.gather(*(pool.work(0.001 if number % 4 else 0.05) for number in range(400)))
    last_start = max(began for _, began, _ in runs)
    for name in "0123":
        own = [*sorted(run for run in runs if run[0] == name), (name, last_start, 0.0)]
        assert max(after[1] - before[2] for before, after in pairwise(own)) < 0.05


@on_one_node
async def test_the_ref_of_a_pool_is_an_ordinary_one(node: Node) -> None:
    pool = await node.pool(props(Worker, 3), size=2, name="a#/b", route=RoundRobin())
    assert pool == await node.pool(props(Worker), name="a#/b") != await node.pool(props(Worker), size=1, on=Local())
    assert [number async for number in pool.count(3)] == [0, 3, 6]
    for note in "ab":
        await tell(pool.note, [note])
    assert [await pool.note([]), await pickle.loads(pickle.dumps(pool)).note([])] == [["a"], ["b"]]
    once = using(pool, idempotency_key="k")
    assert await once.work(1) == await once.work(1)
    await node.stop(await pool.me())
    await names(pool, 2, 0)
    assert await names(pool, 2, 0) == {"0", "1"}
    async with watching(pool) as ended:
        await node.stop(pool)
        await ended
    with pytest.raises(ActorStopped):
        await pool.work(0)
    wrong: list[Any] = [{"size": 0}, {"size": (3, 2)}, {"route": RoundRobin}, {"on": Local}, {"name": "n" * 200}]
    for options in wrong:
        with pytest.raises((TypeError, ValueError), match=next(iter(options))):
            await node.pool(props(Worker), **options)


@on_one_node
async def test_a_waiting_call_can_time_out_or_be_cancelled_and_has_its_own_arguments(node: Node) -> None:
    pool, notes = await node.pool(props(Worker), size=1), ["sent"]
    busy, noted = submit(pool.work, 2), submit(pool.note, notes)
    notes.append("changed")
    submit(pool.note, ["cancelled"]).cancel()
    with pytest.raises(CallTimeout, match="size=") as caught:
        await using(pool, timeout=1).note(["late"])
    assert caught.value.certainty is NOT_SENT
    await busy
    assert await noted == await pool.note([]) == ["sent"]


@on_one_node
async def test_a_pool_grows_and_shrinks_without_losing_a_call(node: Node) -> None:
    pool = await node.pool(props(Worker), size=(1, 3))
    assert await names(pool, 40, 0.5) == {"0", "1", "2"}
    for _ in range(22):
        await pool.work(3)
    assert await names(pool, 4, 0.01) == {"0"}
    assert len(node._classes.named(f"{__name__}:Worker").cells) == 1
    for _ in range(8):
        await tell(pool.work, 0.5)
    await asyncio.sleep(5)
    assert len(await names(pool, 4, 0.01)) > 1


@pytest.mark.parametrize("victim", [1, 2])
@simulated
async def test_only_calls_under_way_on_a_killed_node_fail(victim: int) -> None:
    async with cluster(3, hosts=[]) as c:
        with pytest.raises(Unreachable, match="no member"):
            await c.node(0).pool(props(Worker))
        for number in (1, 2):
            await c.leave(number)
            await c.start(number, hosts=[__name__])
        await c.settled()
        for _ in range(8):  # other actors must not keep the pool from spreading
            await c.node(1).spawn(props(Worker), on=Local())
        pool = await c.node(0).pool(props(Worker, 5))
        assert await c.ref(Worker, "other").relay(pool) == [0, 5]
        calls = asyncio.gather(*(pool.work(0.1) for _ in range(30)), return_exceptions=True)
        await asyncio.sleep(0.25)
        await c.kill(victim)
        killed = now()
        errors = [outcome for outcome in await calls if isinstance(outcome, BaseException)]
        assert len(errors) == 2
        assert all(isinstance(error, CallError) and error.certainty is MAYBE_EXECUTED for error in errors)
        assert now() - killed < 1.0
        assert await names(pool, 4, 0.1) == set("0123")


@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_a_pool_does_not_hold_up_a_leaving_node(nodes: int) -> None:
    async def use(node: Node) -> None:
        await names(await node.pool(props(Worker), size=6), 6, 0.01)

    async with cluster(nodes) as c:
        await c.node(0).run(use)
        for number in range(nodes):
            began = now()
            await c.leave(number)
            assert now() - began < 5

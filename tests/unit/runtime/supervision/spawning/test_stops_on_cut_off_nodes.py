"""Stops, halts and repeated calls that involve a cut-off node report truly what took effect. In virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    Actor,
    ActorStopped,
    DurableActor,
    Node,
    StoreError,
    Unreachable,
    props,
    using,
)
from ringcast.actors.placement import Near
from ringcast.runtime.transport import rpc
from ringcast.testing import Cluster, cluster, simulated


class Job(Actor):
    async def ping(self) -> None:
        pass


@dataclass
class Count:
    turns: int = 0


class Counter(DurableActor[Count], name="Counter"):
    async def add(self) -> None:
        self.state.turns += 1


def near(c: Cluster, number: int) -> Near:
    return Near(next(ref for key in range(99) if c.owner(ref := c.ref(Job, key)) is c.node(number)))


@pytest.mark.parametrize("seconds", [3.5, 12])
@simulated
async def test_an_actor_whose_stop_has_returned_does_not_start_again(seconds: float) -> None:
    async with cluster(4) as c:
        job = await c.node(2).spawn(props(Job), name="job", on=near(c, 2))
        elsewhere = await c.node(0).spawn(props(Job), name="job")
        await c.partition([2], [0, 1, 3])
        stopping = asyncio.ensure_future(c.node(2).stop(job))
        await asyncio.sleep(seconds)
        await c.heal()
        await stopping
        await c.settled()
        with pytest.raises(ActorStopped):
            await elsewhere.ping()


@simulated
async def test_a_removed_node_cannot_halt_an_actor() -> None:
    async with cluster(4) as c:
        job = await c.node(0).spawn(props(Job), name="job", on=near(c, 0))
        ref: Any = job
        target, name = c.node(0).id, (ref._type_name, ref._key)

        async def halt(node: Node) -> None:  # as a supervisor does, which has not learned that it has a successor
            with pytest.raises(Unreachable):
                await node._parts.node_calls.call(target, rpc.HALT(*name))

        await c.partition([2], [0, 1, 3])
        await c.until(lambda: len(c.node(0).members) == 3, 10, "the removal")
        # The first call is lost with the old connection. The second begins before the node can hear of its removal.
        await c.node(2).run(halt)
        await c.heal()
        await c.node(2).run(halt)
        await c.settled()
        await using(job, timeout=5).ping()


@simulated
async def test_a_repeated_call_that_the_store_refuses_may_have_taken_effect() -> None:
    async with cluster(4) as c:
        counter = next(ref for key in range(99) if c.owner(ref := c.node(0).ref(Counter, key)) is c.node(2))
        await counter.add()
        await c.pause(2)
        await c.degrade_store(refuses=1.0)
        with pytest.raises(StoreError) as raised:
            await using(counter, idempotency_key="once").add()
        assert raised.value.certainty is MAYBE_EXECUTED
        await c.heal_store()
        await c.resume(2)

"""The events that a node emits when it is cut off from the majority, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from ringcast import Actor, Event, LeaseLost, LeaseRegained, Node, Unreachable
from ringcast.testing import Cluster, cluster, simulated


class Lamp(Actor):
    async def switch(self) -> None:
        pass


def listen(c: Cluster, number: int) -> Callable[[], list[LeaseLost | LeaseRegained]]:
    """Return a function that lists the lease events a node has emitted so far."""
    told: list[Event] = []

    async def hear(node: Node) -> None:
        async for event in node.events():
            told.append(event)

    hearing = asyncio.ensure_future(c.node(number).run(hear))
    hearing.add_done_callback(lambda done: done.exception())
    return lambda: [event for event in told if isinstance(event, LeaseLost | LeaseRegained)]


@simulated
async def test_a_minority_reports_losing_and_regaining_its_lease() -> None:
    async with cluster(5) as c:
        minority, majority = [listen(c, number) for number in (3, 4)], listen(c, 0)
        before = c.node(3).node.members
        lease = c.node(3).node._parts.profile.lease
        await asyncio.sleep(0.1)  # so that they listen
        await c.partition([0, 1, 2], [3, 4])
        took = await c.until(lambda: all(told() for told in minority), 10, "word of the lost lease")
        assert took <= 2 * lease + 0.5, "a lease, and as long again in which it might have been back"
        assert not any(c.node(number).has_lease for number in (3, 4))
        assert [type(event) for event in minority[0]()] == [LeaseLost]
        assert minority[0]()[0].member in before

        await c.heal()
        await c.until(lambda: all(len(told()) == 2 for told in minority), 10, "word of the lease that is back")
        lost, regained = minority[0]()
        assert isinstance(regained, LeaseRegained)
        assert regained.member.id == lost.member.id
        assert regained.member.incarnation > lost.member.incarnation, "the majority had left it out"
        await c.settled()
        assert regained.member in c.node(0).members
        assert majority() == []


@simulated
async def test_an_outage_shorter_than_two_leases_is_not_reported() -> None:
    async with cluster(3) as c:
        told = listen(c, 2)
        lease = c.node(2).node._parts.profile.lease
        await asyncio.sleep(0.1)
        await c.partition([0, 1], [2])
        await c.until(lambda: not c.node(2).has_lease, 10, "the end of the lease")
        await asyncio.sleep(lease / 4)
        await c.heal()
        await c.settled()
        assert told() == []


@simulated
async def test_a_node_that_leaves_says_nothing_of_its_lease() -> None:
    async with cluster(2) as c:
        told = listen(c, 1)
        await asyncio.sleep(0.1)
        await c.leave(1)
        assert told() == []


@pytest.mark.parametrize(("other_setting", "continues"), [("continue", True), ("majority", False)])
@simulated
async def test_the_warning_and_the_error_say_whether_the_node_will_continue(
    other_setting: str, continues: bool
) -> None:
    async with cluster(1, split_brain="continue", hosts=[__name__]) as c:
        await c.add(split_brain=other_setting)
        await c.settled()
        await c.power_off(1)

        def warnings() -> list[str]:
            return [entry.event for entry in c.sim.log if "has lost its lease" in entry.event]

        await c.until(lambda: bool(warnings()), 10, "the warning")
        with pytest.raises(Unreachable) as refused:
            await c.ref(Lamp, "desk").switch()
        for text in (warnings()[0], str(refused.value)):
            assert ("continues with the nodes that it reaches" in text) is continues
            assert ("serves nothing" in text) is not continues
        await c.kill(0)

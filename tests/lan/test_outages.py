"""What a lost lease, a fence and a merge do to actors that drive themselves."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, DurableActor, Labels, NodeConfig, props, tell
from ringcast.testing import cluster, simulated

events: list[str] = []


@pytest.fixture(autouse=True)
def _forget_events() -> None:
    events.clear()


class Valve(Actor, name="outages.Valve"):
    async def water(self, seconds: float) -> None:
        self.context.after(seconds, self.close)

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        events.append("closed")


class SavedValve(Valve, DurableActor[int], name="outages.SavedValve"):
    pass


class Pump(Actor, name="outages.Pump", placement=Labels(bench="pump")):
    def __init__(self) -> None:
        events.append("on")
        self.run_out = 0.0

    async def on_stop(self, reason: str) -> None:
        try:
            await asyncio.sleep(self.run_out)
        finally:
            events.append("off")

    async def set_run_out(self, seconds: float) -> None:
        self.run_out = seconds


class Reader(Actor, name="outages.Reader", placement=Labels(bench="pump")):
    async def query(self, seconds: float) -> None:
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            await asyncio.sleep(20)  # like a rollback on a dead connection
            events.append("rolled back")
            raise


class Ledger(Reader, DurableActor[int], name="outages.Ledger", placement=Labels(bench="pump")):
    pass


class LedgerWithHook(Ledger, name="outages.LedgerWithHook", placement=Labels(bench="pump")):
    async def on_stop(self, reason: str) -> None:
        events.append("off")


@pytest.mark.parametrize("cls", [Valve, SavedValve])
@simulated
async def test_ticks_wait_for_the_lease_and_other_tells_are_refused(cls: type[Valve]) -> None:
    async with cluster(2) as c:
        valve = c.ref(cls, 1)
        await valve.water(1)  # its tick is in the mailbox when the lease ends
        await valve.water(9)
        await tell(valve.work, 7)
        await tell(valve.close)
        await asyncio.sleep(0.1)
        await c.partition([0], [1])
        await asyncio.sleep(12)
        assert events == []
        await c.heal()
        await c.settled()
        await asyncio.sleep(1)
        assert events == ["closed", "closed"]


@pytest.mark.parametrize("end", ["fence", "leave"])
@simulated
async def test_a_waiting_tick_ends_with_its_activation(end: str) -> None:
    async with cluster(3) as c:
        await c.ref(Valve, 1).water(6)
        owner = c.owner(c.ref(Valve, 1))
        await c.partition([owner], [node for node in c.nodes if node is not owner])
        await asyncio.sleep(15)
        if end == "leave":
            began = c.now
            await c.leave(owner)
            assert c.now - began < 30
        await c.heal()
        await c.settled()
        await asyncio.sleep(1)
        assert events == []


@pytest.mark.parametrize("run_out", [3, 1000])
@simulated
async def test_a_start_waits_for_the_fenced_activation_within_the_stop_timeout(run_out: float) -> None:
    async with cluster(1, split_brain="continue", config=NodeConfig(drain_timeout=6)) as c:
        here = await c.add(labels={"bench": "pump"})
        await here.ref(Pump, 1).set_run_out(run_out)
        await c.power_off(0)
        await c.until(lambda: len(here.members) == 1 and here.has_lease, 20, "the takeover")
        began = c.now
        await here.ref(Pump, 1).set_run_out(0)
        assert events == ["on", "off", "on"]
        assert c.now - began < min(run_out, 6) + 0.5


@simulated
async def test_a_board_that_boots_with_an_old_clock_yields_to_the_survivor() -> None:
    async with cluster(2, split_brain="continue", labels={"bench": "pump"}) as c:
        await c.node(0).spawn(props(Pump), name="pump")
        await asyncio.sleep(10)
        await c.power_off(1)
        await asyncio.sleep(20)
        events.clear()
        await c.partition([0], [1])
        await c.step_date(-22, 1)
        await c.start(1)
        await c.heal()
        await c.settled()
        assert events == []


class Tally(DurableActor[int], name="outages.Tally"):
    async def add(self, amount: int) -> int:
        self.state += amount
        return self.state

    async def total(self) -> int:
        return self.state


@pytest.mark.slow
@simulated
async def test_with_continue_an_actor_that_the_other_side_has_claimed_reloads_at_the_merge() -> None:
    async with cluster(3, split_brain="continue") as c:
        key = next(key for key in range(100) if c.owner(c.ref(Tally, key)) is c.node(0))
        staying = c.node(0).ref(Tally, key)
        await c.partition([0, 1], [2])
        await c.until(lambda: len(c.node(2).members) == 1 and c.node(2).has_lease, 20, "the takeover")
        await c.until(lambda: len(c.node(0).members) == 2, 20, "the removal")
        assert await staying.add(1) == 1
        assert await c.node(2).ref(Tally, key).add(10) == 11
        await c.heal()
        await c.settled()

        assert await staying.total() == 11
        assert await staying.add(100) == 111


@pytest.mark.parametrize(
    ("cls", "before_start"), [(Reader, []), (Ledger, []), (LedgerWithHook, ["rolled back", "off"])]
)
@simulated
async def test_an_actor_waits_only_if_it_has_hooks(cls: type[Reader], before_start: list[str]) -> None:
    async with cluster(2) as c:
        here = await c.add(labels={"bench": "pump"})
        await tell(here.ref(cls, 1).query, 100)
        await asyncio.sleep(1)
        await c.partition([here], [0, 1])
        await asyncio.sleep(15)
        await c.heal()
        await c.settled()
        await here.ref(cls, 1).query(0)
        assert events == before_start
        await asyncio.sleep(20)
        assert "rolled back" in events

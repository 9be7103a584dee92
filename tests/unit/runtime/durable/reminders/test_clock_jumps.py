"""After a step of the date was taken back, nothing stays away for its length, and nothing is lost silently."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any

import pytest

from ringcast import Actor, At, Cron, DurableActor, Every, Fatal, Node, props, using
from ringcast.errors import CallError
from ringcast.runtime.durable.reminders import clock_mark
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.planted import found_a_generation

DAY = 86_400
ticks: list[str] = []


@pytest.fixture(autouse=True)
def no_ticks() -> None:
    ticks.clear()


class Bell(DurableActor[int], expose=True):
    async def every(self, seconds: float, misfire: Any = "once") -> None:
        await self.context.remind("bell", Every(seconds, misfire), self.ring)

    async def cron(self, pattern: str) -> None:
        await self.context.remind("bell", Cron(pattern), self.ring)

    async def after(self, seconds: float) -> None:
        await self.context.remind("bell", At.after(seconds), self.ring)

    async def ring(self) -> int:
        ticks.append(str(self.context.key))
        self.state += 1
        return self.state


class SleepyBell(Bell, idle_after=0.2): ...


class CrackedBell(Bell):
    async def ring(self) -> int:
        count = await super().ring()
        if len(ticks) == 1:
            raise ConnectionError("the first attempt fails")
        return count

    async def crash(self) -> None:
        raise Fatal("restart")

    async def look(self) -> None: ...


class Chime(Actor, idle_after=None):
    async def start(self, pattern: str = "*/10 * * * * *") -> None:
        self.context.every(Cron(pattern), self.ring)

    async def ring(self) -> None:
        ticks.append("timer")


class Spawned(Actor):
    async def on_start(self) -> None:
        ticks.append("started")


async def date(_: object = None) -> float:
    return time.time()


async def blip(c: Cluster, step: float, seconds: float = 5) -> None:
    await c.step_date(step)
    await asyncio.sleep(seconds)
    await c.step_date(-step)


def logged(c: Cluster, words: str) -> list[dict[str, Any]]:
    return [entry.values for entry in c.sim.log if words in entry.event]


@simulated
async def test_a_step_strikes_the_named_machines_and_is_logged() -> None:
    async with cluster(2) as c:
        await c.step_date(DAY, 1)
        assert [round((await node.run(date) - time.time()) / DAY) for node in c.nodes] == [0, 1]
        await asyncio.sleep(0.5)
        await c.step_date(-2 * DAY)
        assert [round((await node.run(date) - time.time()) / DAY) for node in c.nodes] == [0, 1]
        await asyncio.sleep(0.5)
        assert [values["seconds"] for values in logged(c, "has stepped")] == [DAY, -2 * DAY, -2 * DAY]
        with pytest.raises(ValueError, match="finite"):
            await c.step_date(math.nan)


@simulated
async def test_repeating_reminders_go_on_and_fixed_ones_are_logged() -> None:
    async with cluster(1) as c:
        await c.ref(Bell, "active").every(2)
        await c.ref(SleepyBell, "idle").every(4)
        await c.ref(Bell, "cron").cron("* * * * * *")
        await c.step_date(DAY)
        await asyncio.sleep(1)
        await c.ref(Bell, "fixed").after(30)
        await c.ref(SleepyBell, "hourly").every(3600)
        await asyncio.sleep(4)
        await c.step_date(-DAY)
        ticks.clear()
        await asyncio.sleep(6)
        assert set(ticks) == {"active", "idle", "cron"}
        assert len(logged(c, "planned while the date was ahead")) == 4
        [fixed] = logged(c, "set while the date was ahead")
        assert (fixed["actor"][-9:], fixed["by_seconds"]) == ("['fixed']", DAY)


@simulated
async def test_the_pause_of_a_failed_reminder_follows_a_clock_that_is_corrected_during_a_restart() -> None:
    async with cluster(1) as c:
        await c.ref(CrackedBell, "a").after(60)
        await c.step_date(DAY)
        await c.until(lambda: bool(ticks), 5, "a first attempt")
        await c.degrade_store(delay=3)
        bell = c.ref(CrackedBell, "a")
        restarting = asyncio.gather(bell.crash(), bell.look(), return_exceptions=True)
        await asyncio.sleep(0.01)
        await c.step_date(-DAY)
        await restarting
        await c.heal_store()
        assert len(ticks) == 1
        await asyncio.sleep(70)
        assert len(ticks) == 2


@simulated
async def test_a_moment_at_yesterdays_date_repeats_no_tick() -> None:
    async with cluster(1) as c:
        await c.ref(Bell, "hourly").cron("@hourly")
        await c.ref(Bell, "soon").after(4)
        await c.step_date(-DAY)
        await c.ref(Bell, "hourly").ring()
        await c.ref(Bell, "wakes the timer").after(1)
        await asyncio.sleep(2)
        await c.step_date(DAY)
        await asyncio.sleep(3)
        assert ticks == ["hourly", "wakes the timer", "soon"]


@simulated
async def test_a_step_between_two_heartbeats_delays_no_reminder() -> None:
    async with cluster(1) as c:
        await c.ref(Bell, "soon").after(1.12)
        await asyncio.sleep(1.08)
        await blip(c, -DAY, 0.08)
        await asyncio.sleep(1)
        assert ticks == ["soon"]


@simulated
async def test_stored_replies_and_kept_messages_outlast_a_wrong_date() -> None:
    async def story(node: Node) -> None:
        bell, news = using(node.ref(Bell, "a"), idempotency_key="k"), node.topic("news", int, keep=3600)
        await c.step_date(-2 * DAY)
        await news.publish(1)
        assert await bell.ring() == 1
        await c.step_date(4 * DAY)
        await news.publish(2)
        assert await bell.ring() == 1
        await c.step_date(-2 * DAY)
        async with news.subscribe(cursor="late") as inbox:
            assert [await anext(inbox), await anext(inbox), inbox.missed] == [1, 2, 0]

    async with cluster(1) as c:
        await c.node(0).run(story)


@pytest.mark.slow
@simulated
async def test_a_long_step_is_mended_once_the_right_date_has_settled() -> None:
    async with cluster(1) as c:
        await c.ref(Chime, 1).start()
        await c.ref(SleepyBell, "idle").every(20)
        await c.ref(Bell, "all").every(3600, "all")
        await blip(c, DAY + 60, 70)
        assert ticks.count("all") == 24
        ticks.clear()
        await asyncio.sleep(140)
        assert set(ticks) == {"timer", "idle"}
        assert any('"all"' in values["effect"] for values in logged(c, "planned while the date was ahead"))


@pytest.mark.slow
@simulated(drifts=False)
async def test_a_delay_counts_on_while_its_queue_has_no_owner() -> None:
    async def put(node: Node) -> None:
        await c.step_date(DAY)
        await node.queue("jobs", int).put(1, delay=DAY)
        await c.step_date(-DAY)
        await node.queue("jobs", int).put(2, delay=30)

    async def take(node: Node) -> int:
        async with asyncio.timeout(1), node.queue("jobs", int).take() as item:
            return item

    async with cluster(1) as c:
        await c.node(0).run(put)
        await c.leave(0)
        await asyncio.sleep(30)
        await c.start(0)
        assert await c.node(0).run(take) == 2
        assert logged(c, "has seen a later date")[0]["ahead_seconds"] == DAY


@pytest.mark.slow
@pytest.mark.parametrize("step", [DAY, -DAY])
@simulated(tls=True)
async def test_nodes_and_clients_connect_after_a_wrong_date(step: float) -> None:
    async with cluster(2) as c:
        web = await c.client()
        await c.step_date(step)
        for node in c.nodes:
            await c.reset(web, node)
        await asyncio.sleep(5)
        await c.step_date(-step)
        await asyncio.sleep(2)
        await c.add()
        await c.settled()
        assert await web.ref(Bell, "a").ring() == 1


@simulated
async def test_a_cron_timer_makes_up_for_a_tick_once_the_date_is_no_longer_behind() -> None:
    async with cluster(1) as c:
        await asyncio.sleep(4.5 - time.time() % 4)
        await c.ref(Chime, 1).start("*/4 * * * * *")
        await blip(c, -DAY, 4)
        await asyncio.sleep(1)
        assert ticks == ["timer"]


@simulated
async def test_a_cron_timer_leaves_out_no_tick_after_the_date_is_put_right() -> None:
    async with cluster(1) as c:
        await asyncio.sleep(4.5 - time.time() % 4)
        await c.step_date(DAY)
        await c.ref(Chime, 1).start("*/4 * * * * *")
        await asyncio.sleep(1)
        await c.step_date(-DAY)
        await asyncio.sleep(3)
        assert ticks == ["timer"]


@simulated
async def test_a_node_that_saw_no_step_restarts_the_reminders() -> None:
    async with cluster(1) as c:
        await c.step_date(DAY)
        await c.ref(SleepyBell, "idle").every(2)
        await asyncio.sleep(0.5)
        await c.kill(0)
        await c.step_date(-DAY)
        await c.start(0)
        ticks.clear()
        await asyncio.sleep(3)
        assert ticks == ["idle"]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["leave", "kill"])
@simulated
async def test_reminders_go_on_if_their_owner_goes_before_the_right_date_has_settled(end: str) -> None:
    async with cluster(2) as c:
        for key in range(8):
            await c.ref(Bell, key).every(10)
        await blip(c, 3600, 70)
        await asyncio.sleep(5)
        await getattr(c, end)(1)
        await c.start(1)
        ticks.clear()
        await asyncio.sleep(70)
        assert set(ticks) == set(map(str, range(8)))


@simulated
async def test_the_search_after_a_step_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def claims(node: Node) -> float:
        return node.stats()["state_claims"]

    monkeypatch.setattr(clock_mark, "HOLD", 1.0)
    async with cluster(1) as c:
        await c.ref(SleepyBell, "fixed").after(3600)
        assert len(await c.sim.store.due(math.inf, None, 9)) == 1, "there is no mark without a step"
        await blip(c, 3000, 0.5)
        await asyncio.sleep(7)
        await c.leave(0)
        await c.start(0)
        await asyncio.sleep(1)
        assert await c.node(0).run(claims) == 0


@pytest.mark.slow
@simulated(tls=True)
async def test_a_client_that_came_while_the_date_was_behind_is_dismissed_in_time() -> None:
    async with cluster(1) as c:
        credential = issue(Secret.parse(SECRET, "secret"), "simulated", "client", "web", now=time.time(), ttl=20)
        await c.step_date(-120, 0)
        web = await c.client(credential=credential, ask_timeout=2)
        await c.step_date(120, 0)
        await blip(c, 60, 1)
        await asyncio.sleep(7)
        assert await web.ref(Bell, "a").ring() == 1
        assert len(logged(c, "client connected")) == 1, "a moment at a later date dismisses nobody"
        await asyncio.sleep(20)
        with pytest.raises(CallError):
            await web.ref(Bell, "a").ring()


@pytest.mark.slow
@pytest.mark.parametrize(("step", "seconds", "starts"), [(-DAY, 15, 0), (DAY, 0, 1)])
@simulated
async def test_a_step_after_a_takeover_does_not_change_who_survived_it(
    step: float, seconds: float, starts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    found_a_generation(monkeypatch)

    async def generation(node: Node) -> str | None:
        return node.view.lineage

    async with cluster(2, split_brain="store") as c:
        unnamed = await c.node(1).spawn(props(Spawned))  # the stop of a named actor would be remembered
        before = await c.node(0).run(generation)
        await c.cut_store(1)
        await c.partition([0], [1])
        while await c.node(0).run(generation) in (before, None):  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        await asyncio.sleep(0.5)
        await c.node(0).stop(unnamed)  # only a survivor brings it back
        await c.step_date(step)
        await asyncio.sleep(seconds)
        ticks.clear()
        await c.heal()
        await c.heal_store()
        await asyncio.sleep(15)
        assert len(ticks) == starts

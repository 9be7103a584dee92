"""`Cluster.skip` lets days pass, and fires what falls due on the way."""

from __future__ import annotations

import asyncio
import math
import time
from datetime import UTC, datetime, timedelta

import pytest

from ringcast import At, Cron, DurableActor, Every
from ringcast.testing import Cluster, cluster, simulated

HOUR, DAY = 3600.0, 86_400.0
rung: list[tuple[str, float]] = []


class Bell(DurableActor[int], name="skip.Bell", idle_after=5):
    async def once(self, name: str, seconds: float) -> None:
        await self.context.remind(name, At.after(seconds), self.ring, name, time.time() + seconds)

    async def hourly(self) -> None:
        await self.context.remind("hourly", Every(HOUR), self.count)

    async def timers(self) -> None:
        self.context.every(Cron("@daily"), self.count)
        self.context.after(HOUR, self.ring, "timer", 0.0)

    async def fragile(self, failures: float) -> None:
        await self.context.remind("fragile", At.after(HOUR), self.fail, failures, time.time() + HOUR)

    async def fail(self, failures: float, due: float) -> None:
        rung.append(("try", time.time() - due))
        if len(rung) <= failures:
            raise ValueError("not yet")

    async def ring(self, name: str, due: float) -> None:
        late = time.time() - due
        await asyncio.sleep(0.3)
        rung.append((name, late))
        if name == "first":
            await self.once("chained", HOUR)

    async def count(self) -> None:
        self.state += 1

    async def counted(self) -> int:
        return self.state


@pytest.fixture(autouse=True)
def silence() -> None:
    rung.clear()


def warnings_of(c: Cluster) -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level != "info" and "date" in entry.event]


@pytest.mark.parametrize("is_active", [pytest.param(True, marks=pytest.mark.slow), False])
@simulated(limit=60)
async def test_reminders_fire_in_order_each_at_its_date(is_active: bool) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        for name, seconds in {"last": 3 * DAY - 20, "first": DAY, "never": 4 * DAY, "third": 2 * DAY}.items():
            await c.ref(Bell, name).once(name, seconds)
        await asyncio.sleep(0 if is_active else 10)
        before = datetime.now(UTC)
        await c.skip(timedelta(days=3))
        assert [name for name, _ in rung] == ["first", "chained", "third", "last"]
        assert all(abs(late) < 0.1 for _, late in rung)
        assert (datetime.now(UTC) - before).total_seconds() == pytest.approx(3 * DAY, abs=1)
        assert not warnings_of(c)


@simulated
async def test_a_reminder_at_the_very_end_fires_even_if_its_node_was_just_lost() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await c.ref(Bell, 1).once("end", DAY)
        await c.power_off(c.owner(c.ref(Bell, 1)))
        await c.skip(DAY + 1)
        assert [name for name, _ in rung] == ["end"]


@simulated
async def test_every_tick_and_cron_match_fires_and_other_timers_do_not() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await c.ref(Bell, "reminder").hourly()
        await c.ref(Bell, "timer").timers()
        await c.skip(3 * DAY)
        assert (await c.ref(Bell, "reminder").counted(), await c.ref(Bell, "timer").counted(), rung) == (72, 3, [])


@pytest.mark.parametrize("failures", [2, math.inf])
@simulated
async def test_a_failed_tick_is_tried_again_soon_and_then_ever_more_rarely(failures: float) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Bell, 1).fragile(failures)
        await c.skip(3 * DAY)
        assert rung[2][1] < 10
        assert len(rung) == 3 if failures == 2 else len(rung) < 100


@simulated
async def test_a_skip_ends_while_the_store_is_down() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Bell, 1).once("late", HOUR)
        await c.degrade_store(refuses=1)
        await c.skip(DAY)
        await c.heal_store()
        await c.skip(60)
        assert await c.ref(Bell, 1).counted() == 0
        assert rung


@pytest.mark.parametrize("duration", [-1, math.nan, math.inf, timedelta(days=-1)])
@simulated
async def test_a_wrong_duration_is_refused(duration: float | timedelta) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(ValueError, match="seconds or a timedelta"):
            await c.skip(duration)

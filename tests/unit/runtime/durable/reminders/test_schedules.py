"""`After`, the ids of ticks, durations as `timedelta`, and the pace of timers."""

from __future__ import annotations

import asyncio
import math
from datetime import timedelta

import pytest

from ringcast import After, At, DurableActor, Every, handler
from ringcast.testing import cluster, simulated

tries: list[str | None] = []
SCHEDULES: dict[str, After | At | Every] = {
    "after": After(timedelta(seconds=30)),
    "at": At(0),
    "every": Every(timedelta(seconds=30)),
}


class Caller(DurableActor[int], name="schedules.Caller"):
    ticks = 0

    @handler(timeout=5)
    async def plan(self, schedule: str, seconds: float = 0.0) -> str | None:
        await self.context.remind("call", SCHEDULES[schedule], self.call, seconds)
        return self.context.message_id

    async def call(self, seconds: float) -> None:
        tries.append(self.context.message_id)
        await asyncio.sleep(seconds)
        if len(tries) == 1:
            raise ValueError("busy")

    async def pace(self) -> int:
        if not self.ticks:
            self.context.every(timedelta(milliseconds=50), self.tick)
        return self.ticks

    async def tick(self) -> None:
        self.ticks += 1


@pytest.fixture(autouse=True)
def fresh() -> None:
    tries.clear()


@pytest.mark.parametrize("schedule", ["at", *(pytest.param(one, marks=pytest.mark.slow) for one in ("after", "every"))])
@simulated
async def test_a_tick_keeps_its_id_through_a_failure_and_a_kill_and_the_next_has_another(schedule: str) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        assert await c.ref(Caller, 1).plan(schedule, 2.0) is None
        if schedule != "at":
            await c.skip(29)
            assert not tries
        await c.until(lambda: len(tries) == 2, 10, "the second try")
        await c.kill(c.owner(c.ref(Caller, 1)))
        await c.until(lambda: len(tries) == 3, 10, "the third try")
        await asyncio.sleep(3)
        await c.ref(Caller, 1).plan(schedule, 2.0)
        await c.ref(Caller, 2).plan(schedule, 2.0)
        await c.skip(31)
        assert [tries.count(one) for one in dict.fromkeys(tries)] == [3, 1, 1]
        assert None not in tries


@simulated(drifts=False)
async def test_delays_of_a_timer_do_not_add_up_and_missed_ticks_are_left_out() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        ref, begun = c.ref(Caller, 1), c.now
        await ref.pace()
        while c.now - begun < 3:
            await c.block(0, 0.02)
            await asyncio.sleep(0.037)
        assert (ticks := await ref.pace()) == pytest.approx(20 * (c.now - begun), abs=1)
        await c.block(0, 1.0)
        await asyncio.sleep(1.01)
        assert await ref.pace() <= ticks + 3


@pytest.mark.parametrize("delay", [-1, math.nan, math.inf, True, "30", timedelta(seconds=-1)])
def test_a_wrong_delay_is_refused(delay: float) -> None:
    with pytest.raises(TypeError, match="seconds or a timedelta"):
        After(delay)

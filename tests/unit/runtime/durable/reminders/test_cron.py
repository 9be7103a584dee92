"""Reminders and timers by cron pattern."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, date, datetime, timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from ringcast import Cron, DurableActor, testing
from ringcast.runtime.durable.rows.reminder_table import Reminder

BERLIN = "Europe/Berlin"


def at(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("pattern", "after", "expected"),
    [
        ("30 9 * * mon-fri", "2027-03-26 09:30+01:00", "2027-03-29 09:30+02:00"),
        ("30 9 * * *", "2027-03-26 09:29:59.9999+01:00", "2027-03-26 09:30+01:00"),
        ("30 2 * * *", "2027-03-28 00:00+01:00", "2027-03-28 03:00+02:00"),
        ("30 2 * * *", "2027-10-31 02:30+02:00", "2027-11-01 02:30+01:00"),
        ("30 2 * * *", "2027-10-31 02:10+01:00", "2027-11-01 02:30+01:00"),
        ("@hourly", "2027-10-31 02:00+02:00", "2027-10-31 02:00+01:00"),
        ("0 0 L 2 *", "2027-03-01 00:00+01:00", "2028-02-29 00:00+01:00"),
    ],
)
def test_the_next_match_follows_daylight_saving(pattern: str, after: str, expected: str) -> None:
    assert Cron(pattern, BERLIN).next_after(at(after)) == at(expected)
    assert Cron(pattern, ZoneInfo(BERLIN)).next_after(at(after)) == at(expected)


@pytest.mark.parametrize(
    ("args", "cause"),
    [
        (("61 * * * *",), "bad minute"),
        (("0 0 30 2 *",), "bad day-of-month"),
        (("",), "number of fields"),
        ((60,), "takes a pattern"),
        (("@daily", "Europe/Atlantis"), "no such time zone"),
        (("@daily", "Europe"), "no such time zone"),
        (("@daily", timezone(timedelta(hours=1), "CET")), "takes a ZoneInfo"),
        (("@daily", UTC, "twice"), "misfire"),
    ],
)
def test_a_wrong_schedule_is_refused_with_its_cause(args: tuple[Any, ...], cause: str) -> None:
    with pytest.raises(TypeError, match=cause):
        Cron(*args)


@pytest.mark.parametrize(("misfire", "day"), [("once", 6), ("skip", 6), ("all", 3)])
def test_missed_ticks_follow_the_policy(misfire: Any, day: int) -> None:
    reminder = Reminder.at("r", Cron("@daily", misfire=misfire), at("2027-01-01 12:00Z"), "tick", ())
    following = reminder.after(now := at("2027-01-05 12:00Z"))
    assert following is not None
    assert following.due == at(f"2027-01-0{day} 00:00Z")
    assert reminder.is_skipped(now) == (misfire == "skip")


def test_the_stored_form_is_a_periodic_reminder_to_release_0_1() -> None:
    weekdays = Cron("0 9 * * 1-5", BERLIN)
    friday = Reminder.at("r", weekdays, at("2027-01-01 00:00Z"), "tick", (1,))
    assert friday.parts() == ["r", at("2027-01-01 08:00Z"), 3 * 86_400, "once|0 9 * * 1-5|Europe/Berlin", "tick", [1]]
    assert Reminder.from_parts(friday.parts()) == friday
    assert Reminder.at("r", weekdays, friday.due, "tick", (1,)).is_like(friday)
    assert not Reminder.at("r", Cron(weekdays.pattern), 0, "tick", (1,)).is_like(friday)


class Bell(DurableActor[dict[str, list[datetime]]], name="test.Bell"):
    async def on_start(self) -> None:
        self.context.every(Cron("*/2 * * * *", "Asia/Kolkata"), self.ring, "timer")
        await self.context.remind("ring", Cron("31,33 13 * * fri", "Asia/Kolkata"), self.ring, "reminder")

    async def ring(self, by: str) -> None:
        self.state.setdefault(by, []).append(datetime.now(UTC))

    async def rung(self) -> dict[str, list[str]]:
        return {by: [f"{one:%X}" for one in times] for by, times in self.state.items()}


@testing.simulated
async def test_reminders_and_timers_fire_at_their_local_times_after_a_restart() -> None:
    async with testing.cluster(1, hosts=[__name__]) as nodes:
        await asyncio.sleep(1)
        await nodes.ref(Bell, "b").rung()
        await nodes.kill(0)
        await nodes.start(0)
        await asyncio.sleep(250)
        expected = {"reminder": ["08:01:00", "08:03:00"], "timer": ["08:02:00", "08:04:00"]}
        assert await nodes.ref(Bell, "b").rung() == expected
        assert [key async for key in nodes.node(0).keys(Bell)] == ["b"]


@testing.simulated
async def test_datetime_reads_the_simulated_clock_and_makes_ordinary_values() -> None:
    await asyncio.sleep(1800)
    now: object = datetime.now(UTC).replace(microsecond=0)
    assert now == datetime(2027, 1, 15, 8, 30, tzinfo=UTC)
    assert datetime.now().timestamp() == pytest.approx(time.time(), abs=1e-5)
    assert date.today() == datetime.today().date()
    assert isinstance(now, date)
    assert not isinstance(date.today(), datetime)
    assert {datetime: "found"}[type(datetime.max)] == "found"
    assert type(now) is type(datetime.fromisoformat("2027-01-01")) is type(datetime(2027, 1, 1)) is type(datetime.max)


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("America/Santiago", "2026-09-05"),
        ("America/Santiago", "2026-04-04"),
        ("Australia/Lord_Howe", "2026-04-04"),
        ("Australia/Lord_Howe", "2026-10-03"),
    ],
)
@pytest.mark.parametrize("hour", [0, 1, 2, 23])
def test_a_pattern_with_a_star_fires_whenever_the_local_clock_matches(zone: str, day: str, hour: int) -> None:
    start = int(datetime.fromisoformat(f"{day}T00:00Z").timestamp())
    quarters = range(start + 900, start + 3 * 86_400, 900)
    expected = [one for one in quarters if datetime.fromtimestamp(one, ZoneInfo(zone)).hour == hour]
    cron = Cron(f"*/15 {hour} * * *", zone)
    assert [cron.next_after(before) for before in [start, *expected[:-1]]] == expected

"""The rule of overload, on a line whose turns the test dictates."""

from __future__ import annotations

import math

import pytest

from ringcast.runtime.flow.overload import (
    CALLS_AHEAD_MIN,
    CALM_SECONDS,
    HALF_LIFE_TURNS,
    MARGIN_FRACTION,
    MARGIN_TURNS,
    OUTLIER_SECONDS,
    SAMPLES_MIN,
    WAIT_FRACTION,
    Line,
    TurnTime,
)


def measured(*turns: float, missed: int = 0) -> tuple[Line, float]:
    """Return a line that has run these turns of the handler "work", and the time."""
    line, now = Line(0.0), 0.0
    for seconds in turns:
        line.served("work", now := now + seconds)
    for _ in range(missed):
        line.missed(now)
    return line, now


@pytest.mark.parametrize("turn", [0.001, 1.0, 60.0])
def test_the_head_is_refused_if_its_turn_would_end_too_late(turn: float) -> None:
    line, now = measured(*[turn] * SAMPLES_MIN, missed=1)
    assert line.starts("work", 1.1 * turn, 30, 10 * turn, now)
    assert not line.is_refusing
    assert not line.starts("work", 0.9 * turn, 30, 10 * turn, now)
    assert line.is_refusing


def test_nothing_is_refused_until_a_deadline_was_missed() -> None:
    line, now = measured(*[1.0] * 10)
    assert line.starts("work", 0.1, 100, 10.0, now)
    assert line.admits(100, 10.0, now)


def test_lasting_overload_asks_for_a_margin() -> None:
    line, now = measured(*[1.0] * SAMPLES_MIN, missed=SAMPLES_MIN)
    assert not line.starts("work", MARGIN_FRACTION * 20 - 0.1, 100, 20.0, now)
    assert line.starts("work", MARGIN_FRACTION * 20 + 0.1, 100, 20.0, now)
    assert line.starts("work", MARGIN_TURNS + 0.1, 5, 20.0, now), "the line is short again"
    assert not line.starts("work", MARGIN_TURNS - 0.1, 5, 20.0, now)
    assert line.starts("work", 1.3, 5, 1.5, now), "no call has the margin"


def test_even_a_refusing_line_starts_what_is_alone_or_quick_or_has_no_deadline() -> None:
    line, now = measured(*[1.0] * SAMPLES_MIN, missed=SAMPLES_MIN)
    assert not line.starts("work", 0.1, 100, 10.0, now)
    assert line.starts("work", 0.1, 0, 10.0, now)
    assert line.starts("work", math.inf, 100, 10.0, now)
    assert line.starts("unknown", 0.1, 100, 10.0, now)
    for _ in range(SAMPLES_MIN):
        line.served("quick", now, 0.001)
    assert line.starts("quick", 0.1, 100, 10.0, now)
    assert line.admits(0, 0.001, now)
    assert line.admits(100, math.inf, now)


def test_a_pause_is_not_taken_for_slow_turns() -> None:
    line, now = measured(0.001, 20.0, 0.001, missed=100)
    assert line.starts("work", 0.1, 1000, 10.0, now)
    stuck, _ = measured(missed=1)
    stuck.advance(20.0)
    assert stuck.wait(10) == 10 * OUTLIER_SECONDS


def test_a_new_call_is_refused_if_those_ahead_would_use_most_of_its_time() -> None:
    line, now = measured(*[1.0] * 9, missed=1)
    assert line.admits(CALLS_AHEAD_MIN - 1, 0.001, now)
    assert line.admits(10, line.wait(10) / WAIT_FRACTION + 0.1, now)
    assert not line.admits(10, line.wait(10) / WAIT_FRACTION - 0.1, now)
    assert not line.admits(1, 0.001, now), "by now it is known to be overloaded"


def test_idle_time_is_not_measured() -> None:
    line = Line(0.0)
    line.advance(100.0, was_busy=False)
    assert line.wait(10) == 0


@pytest.mark.parametrize("turn", [0.05, 60.0])
def test_earlier_turns_are_forgotten(turn: float) -> None:
    turns = TurnTime()
    for seconds in [10 * turn] * HALF_LIFE_TURNS + [turn] * 4 * HALF_LIFE_TURNS:
        turns.add(seconds)
    assert turns.usual == pytest.approx(turn, rel=0.1)


def test_overload_lasts_longer_the_slower_the_turns_are() -> None:
    quick, now = measured(*[0.001] * 9, missed=1)
    assert (quick.is_over(now + CALM_SECONDS - 0.1), quick.is_over(now + CALM_SECONDS + 0.1)) == (False, True)
    slow, now = measured(*[5.0] * 9, missed=1)
    assert (slow.is_over(now + 5.0 * HALF_LIFE_TURNS / 2), slow.is_over(now + 5.0 * HALF_LIFE_TURNS)) == (False, True)


def test_calls_that_will_expire_do_not_count_against_one_that_outlasts_them() -> None:
    line, now = measured(*[2.0] * HALF_LIFE_TURNS, missed=SAMPLES_MIN)
    deadlines = [now + 0.3 * place for place in range(1, 101)]
    assert line.unexpired(101, deadlines, 1000.0, now) == 101, "it fits behind all of them"
    ahead = line.unexpired(101, deadlines, 120.0, now)
    assert line.wait(ahead) == pytest.approx(32.0, abs=2.0)
    assert line.admits(ahead, 120.0, now)
    assert not line.admits(line.unexpired(101, (), 30.0, now), 30.0, now)
    assert line.unexpired(101, [math.inf] * 100, 120.0, now + 1) == 101

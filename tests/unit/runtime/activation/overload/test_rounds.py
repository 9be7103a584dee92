"""The lengths of an overloaded node's rounds, and the pauses between them."""

from __future__ import annotations

import pytest

from ringcast.runtime.activation.overload.rounds import (
    LONG_ROUND_SECONDS,
    PAUSE_ITERATIONS,
    ROUND_SECONDS,
    WOKEN_ACTORS_MIN,
    RoundPacing,
)


class Loop:
    """Plays the cycles of a node whose queue never empties."""

    def __init__(self, timeout: float = 30.0) -> None:
        self.pacing = RoundPacing()
        self.timeout = timeout
        self.now = 0.0
        self.length = 0.0
        self.actors = 0
        self.wait = 0.0
        self.pressure = 0.0
        self.pause = 0

    def cycle(self, turn: float, other_work: float = 0.0, after_await: float = 0.0) -> None:
        pacing = self.pacing
        self.now += other_work
        pacing.begin_round(self.now, self.timeout)
        self.length = pacing.seconds_left(self.now)
        self.actors = 0
        while self.actors < pacing.actors_to_wake and pacing.admit_actor(self.now):
            self.actors += 1
            self.now += turn
            self.pressure += pacing.expect(after_await, self.timeout)
        self.wait = pacing.end_round(self.now)
        self.now += self.wait
        self.pause = 0
        while pacing.extend_pause(self.now):
            self.pause += 1
            self.now += other_work


@pytest.mark.parametrize("turn", [1e-5, 0.001, 0.05, 1.0])
@pytest.mark.parametrize("other_work", [0.0, 0.001, 0.01, 0.019, 0.021, 0.5])
def test_turns_get_half_of_the_loop_whatever_else_runs(turn: float, other_work: float) -> None:
    loop = Loop()
    began = 0.0
    for _ in range(8):
        began = loop.now
        loop.cycle(turn, other_work)
    assert loop.actors * turn >= 0.49 * (loop.now - began)


def test_a_round_stays_short_when_quick_turns_are_followed_by_slow_ones() -> None:
    loop = Loop()
    for _ in range(5):
        loop.cycle(1e-5)
    assert loop.actors > 1000
    loop.cycle(0.1)
    assert (loop.actors, loop.pause, loop.pacing.actors_to_wake) == (1, PAUSE_ITERATIONS, WOKEN_ACTORS_MIN)


def test_work_after_an_await_is_paid_for_once_and_is_no_other_work() -> None:
    loop = Loop()
    loop.cycle(0.0, after_await=0.006)
    assert loop.actors == 4
    assert loop.wait == pytest.approx(0.024)
    loop.now += 0.01
    loop.pacing.spent_after_await(0.024, loop.now)  # of which 0.014 were during the wait
    loop.cycle(0.0, after_await=0.006)
    assert loop.length == ROUND_SECONDS
    assert loop.wait == pytest.approx(0.014)


def test_rounds_slow_down_while_started_turns_pile_up() -> None:
    loop = Loop(timeout=1.0)
    for _ in range(30):
        loop.cycle(0.0, after_await=0.03)
    assert loop.wait == pytest.approx(0.09)
    loop.pacing.turn_ended(loop.pressure)
    loop.cycle(0.0, after_await=0.03)
    assert loop.wait == pytest.approx(0.03)


def test_neither_one_stall_nor_an_idle_time_makes_a_long_round() -> None:
    loop = Loop()
    loop.now += 2
    loop.cycle(0.005)
    assert (loop.length, loop.pacing.full_rounds) == (LONG_ROUND_SECONDS, 1)
    loop.now += 100
    loop.pacing.resume(loop.now)
    loop.cycle(0.005)
    assert (loop.length, loop.pacing.full_rounds) == (ROUND_SECONDS, 1)


def test_other_work_that_grows_with_the_rounds_does_not_lengthen_them_for_ever() -> None:
    loop = Loop(timeout=2.0)
    for _ in range(20):
        loop.cycle(0.005, other_work=2 * loop.length)
    assert loop.length == pytest.approx(0.2)
    assert loop.pacing.turn_share < 0.3


@pytest.mark.parametrize(("other_work", "length"), [(0.0, ROUND_SECONDS), (0.005, 0.15)])
def test_a_round_hurries_only_if_other_work_recurs_in_each_iteration(other_work: float, length: float) -> None:
    loop = Loop()
    loop.cycle(0.005, other_work)
    loop.pacing.begin_round(loop.now, timeout=30, is_hurried=True)
    assert loop.pacing.seconds_left(loop.now) == pytest.approx(length)


def test_rounds_that_catch_up_do_not_all_start_together() -> None:
    loop = Loop()
    loop.cycle(0.0, after_await=0.02)
    loop.now += 0.08
    loop.pacing.spent_after_await(0.08, loop.now)
    loop.cycle(0.0, after_await=0.02)
    assert loop.wait == pytest.approx(0.005)

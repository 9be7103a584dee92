"""The sizes of an overloaded node's rounds, and the pauses between them."""

from __future__ import annotations

import pytest

from ringcast.runtime.activation.overload.rounds import PAUSE_ITERATIONS, ROUND, ROUND_ACTORS_MAX, RoundPacing


def after_a_pause(iterations: list[float], slice_seconds: float = 0.125) -> RoundPacing:
    pacing = RoundPacing()
    pacing.round_ended(1, slice_seconds, slice_seconds + iterations[0])
    for seconds in iterations:
        assert pacing.is_pausing
        pacing.paused(seconds)
    assert not pacing.is_pausing
    return pacing


@pytest.mark.parametrize(("slice_seconds", "size"), [(0.0, 1), (1.0, 1), (ROUND / 4, 4), (1e-6, ROUND_ACTORS_MAX)])
def test_a_round_is_short_while_only_turns_use_the_loop(slice_seconds: float, size: int) -> None:
    assert after_a_pause([0.0] * PAUSE_ITERATIONS).round_size(slice_seconds) == size


def test_handlers_that_compute_after_an_await_do_not_count_as_other_work() -> None:
    half = PAUSE_ITERATIONS // 2
    assert after_a_pause([1.0] * half + [0.0] * half, slice_seconds=0.0).round_size(4.0) == 1


@pytest.mark.parametrize(("slice_seconds", "size"), [(0.0, ROUND_ACTORS_MAX), (0.125, 8), (5.0, 1)])
def test_on_a_shared_loop_a_round_takes_as_long_as_the_other_work(slice_seconds: float, size: int) -> None:
    assert after_a_pause([1.0] * PAUSE_ITERATIONS, slice_seconds).round_size(10.0) == size


def test_on_a_shared_loop_only_a_much_longer_iteration_is_followed_by_a_pause() -> None:
    pacing = after_a_pause([1.0] * PAUSE_ITERATIONS)
    pacing.round_ended(8, 1.0, 2.0)
    assert not pacing.is_pausing
    pacing.round_ended(8, 4.0, 5.0)
    assert pacing.is_pausing


def test_rounds_are_short_again_when_the_other_work_has_ended() -> None:
    pacing = after_a_pause([1.0] * PAUSE_ITERATIONS)
    pacing.round_ended(8, 1.0, 1.0)
    assert pacing.is_pausing
    assert pacing.round_size(0.125) == 1

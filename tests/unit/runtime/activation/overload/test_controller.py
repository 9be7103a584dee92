"""Which evidence makes a node time, queue and pace its turns, and when it stops."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringcast.runtime.activation.overload.controller import TRANSITIONS, LoadEvent, LoadState, OverloadController


def timing() -> OverloadController:
    controller = OverloadController(on_change=lambda: None)
    controller.on_slow_loop(now=0, since=0)
    return controller


@pytest.mark.parametrize("state", LoadState)
def test_every_state_ends_when_the_load_does(state: LoadState) -> None:
    for event in (LoadEvent.SHORT_QUEUE, LoadEvent.QUICK_LOOP):
        state = TRANSITIONS[state].get(event, state)
    assert state is LoadState.CALM


def test_the_manual_shows_the_transitions() -> None:
    page = (Path(__file__).parents[5] / "runtime/activation/overload/README.md").read_text("utf-8")
    assert [line.strip() for line in page.splitlines() if "-->" in line] == [
        f"{state.name} --> {following.name}: {event.name}"
        for state, transitions in TRANSITIONS.items()
        for event, following in transitions.items()
    ]


def test_a_timeout_on_a_quick_loop_is_no_evidence_later() -> None:
    controller = OverloadController(on_change=lambda: None)
    controller.on_failed_call(now=0)
    controller.on_flood(now=0)
    controller.on_slow_loop(now=1, since=1)
    controller.on_work(0.1, now=1, turn_share=1)
    assert controller.state is LoadState.TIMING


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_few_expensive_turns_start_the_pacing_only_after_a_failure(has_failed: bool) -> None:
    controller = timing()
    if has_failed:
        controller.on_failed_call(now=0)
    controller.on_work(0.8, now=0, turn_share=1, is_measured=False)
    assert controller.is_pacing == has_failed


@pytest.mark.parametrize(("uncertainty", "is_paced"), [(0.1, True), (0.5, False)])
def test_an_excess_that_may_be_chance_is_tolerated(uncertainty: float, is_paced: bool) -> None:
    controller = timing()
    controller.on_work(0.8, now=0, turn_share=1, uncertainty=uncertainty)
    assert controller.is_pacing == is_paced


@pytest.mark.parametrize("had_long_iteration", [False, True])
def test_the_queue_outlasts_an_excess_only_after_a_long_iteration(had_long_iteration: bool) -> None:
    controller = timing()
    if had_long_iteration:
        controller.on_long_iteration(now=0)
    controller.on_flood(now=0)
    controller.on_work(0, now=2, turn_share=1)
    controller.on_empty_queue(now=2)
    assert not controller.is_pacing
    assert controller.is_queueing == had_long_iteration


def test_the_queue_and_the_timing_each_end_after_five_quiet_seconds() -> None:
    controller = timing()
    controller.on_long_iteration(now=0)
    controller.on_long_queue(now=3)
    controller.on_slow_loop(now=6, since=6)
    states: list[LoadState] = []
    for now, is_queue_short in [(7, True), (8, False), (9, True), (11, True)]:
        controller.review(now, is_queue_short=is_queue_short)
        states.append(controller.state)
    assert states == [LoadState.QUEUEING, LoadState.QUEUEING, LoadState.TIMING, LoadState.CALM]

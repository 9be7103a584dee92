"""The rules for a stalled replay: what each situation leads to, and that no stall lasts for ever."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, fields, replace
from typing import Any

import pytest

from ringcast.runtime.durable.workflows.replay.stall import (
    REPLAY_TIMEOUT,
    STALL_MAX,
    StallDecision,
    StallRules,
    StallState,
    StrictStallRules,
)


@dataclass(frozen=True)
class Stall:
    """The answers of a `StalledReplay`. By default a later outcome is kept waiting, and there is no sign of why."""

    has_new_steps: bool = False
    has_unreached_later_step: bool = False
    has_later_step: bool = False
    has_later_cancellation: bool = False
    was_abandoned: bool = False
    own_task_has_new_step: bool = False
    own_task_runs_inserted_step: bool = False
    own_task_has_moved_on: bool = False
    has_inserted_steps: bool = False
    runs_inserted_step: bool = False
    keeps_anything_waiting: bool = True
    has_new_sleep: bool = False
    has_outside_wait: bool = False
    has_changed_timeout: bool = False
    has_matching_timer: bool = False
    is_known_gap: bool = False
    seconds_needed: float = 0.0


QUESTIONS = [one.name for one in fields(Stall) if one.name not in ("is_known_gap", "seconds_needed")]
FIRING = (StallState.FIRING_CHANGED_TIMEOUT, StallState.FIRING_MATCHING_TIMER)
ADDED = Stall(has_new_steps=True, has_later_step=True)
INSERTED = Stall(has_inserted_steps=True)
OUTSIDE = Stall(has_outside_wait=True)

CASES = {
    "a removed step is skipped at once": (Stall(), StallState.SKIPPING),
    "nothing waits, so there is no hurry": (Stall(keeps_anything_waiting=False), StallState.HARMLESS),
    "the task of the missing step goes first": (
        replace(ADDED, own_task_has_new_step=True),
        StallState.INSERTING_OWN_STEPS,
    ),
    "other tasks may be in its way": (ADDED, StallState.INSERTING_ALL_STEPS),
    "they wait while it runs a new step": (
        replace(ADDED, own_task_runs_inserted_step=True, has_inserted_steps=True),
        StallState.AWAITING_INSERTED_STEPS,
    ),
    "they are not in its way if it has moved on": (replace(ADDED, own_task_has_moved_on=True), StallState.SKIPPING),
    "nor if its step had been cancelled": (replace(ADDED, was_abandoned=True), StallState.SKIPPING),
    "new steps after the last record are just the next": (Stall(has_new_steps=True), StallState.SKIPPING),
    "they do not overtake a cancellation": (replace(ADDED, has_later_cancellation=True), StallState.SKIPPING),
    "unless the run had gone further": (
        replace(ADDED, has_later_cancellation=True, has_unreached_later_step=True),
        StallState.INSERTING_ALL_STEPS,
    ),
    "a new sleep gets time": (replace(OUTSIDE, has_new_sleep=True), StallState.AWAITING_NEW_SLEEP),
    "so does an outside wait": (OUTSIDE, StallState.AWAITING_OUTSIDE),
    "a timer under another name fires at once": (
        replace(OUTSIDE, has_matching_timer=True),
        StallState.FIRING_MATCHING_TIMER,
    ),
    "a changed timeout fires": (Stall(has_changed_timeout=True), StallState.FIRING_CHANGED_TIMEOUT),
}


@pytest.mark.parametrize("case", CASES)
def test_the_first_decision(case: str) -> None:
    situation, state = CASES[case]
    assert StallRules().decide(situation, 100.0).state is state


def test_a_wait_counts_from_the_beginning_of_its_stall() -> None:
    rules = StallRules()
    waiting = StallDecision(StallState.AWAITING_OUTSIDE, until=REPLAY_TIMEOUT)
    assert [rules.decide(OUTSIDE, now) for now in (0.0, 3.0)] == [waiting, waiting]
    assert [rules.is_overdue(now) for now in (STALL_MAX, STALL_MAX + 1)] == [False, True]
    rules.end_stall()
    assert not rules.is_overdue(1000.0)
    assert rules.decide(OUTSIDE, 4.0).until == 4.0 + REPLAY_TIMEOUT


@pytest.mark.parametrize(("has_inserted_steps", "until"), [(False, 10 + STALL_MAX), (True, STALL_MAX)])
def test_a_harmless_stall_uses_up_time_only_during_inserted_steps(has_inserted_steps: bool, until: float) -> None:
    rules = StallRules()
    rules.decide(Stall(keeps_anything_waiting=False, has_inserted_steps=has_inserted_steps), 0.0)
    assert rules.decide(INSERTED, 10.0).until == until


def test_an_execution_waits_in_vain_only_once() -> None:
    rules = StallRules()
    rules.decide(OUTSIDE, 0.0)
    assert rules.decide(OUTSIDE, REPLAY_TIMEOUT + 0.001).state is StallState.SKIPPING
    rules.end_stall()
    assert rules.decide(OUTSIDE, 20.0).state is StallState.SKIPPING


def test_steps_of_all_tasks_are_inserted_together_after_many_stalls() -> None:
    rules = StallRules()
    own = replace(ADDED, own_task_has_new_step=True)
    rules.decide(own, 0.0)
    rules.end_stall()
    assert rules.decide(own, STALL_MAX).state is StallState.INSERTING_ALL_STEPS


def test_in_any_situation_a_stall_ends_unless_it_is_harmless_or_a_step_executes() -> None:
    for answers in itertools.product([False, True], repeat=len(QUESTIONS)):
        situation = replace(Stall(), **dict[str, Any](zip(QUESTIONS, answers, strict=True)))
        rules = StallRules()
        first = rules.decide(situation, 0.0)
        assert first.until is None or first.until <= STALL_MAX
        if not situation.keeps_anything_waiting or first.state in FIRING:
            continue
        last = rules.decide(situation, STALL_MAX + 1)
        if situation.runs_inserted_step:
            assert last == StallDecision(StallState.AWAITING_INSERTED_STEPS)
        else:
            assert last.state in (StallState.SKIPPING, *FIRING)


@pytest.mark.parametrize(
    ("situation", "state"),
    [
        (Stall(), StallState.BLOCKED),
        (ADDED, StallState.BLOCKED),
        (Stall(keeps_anything_waiting=False), StallState.BLOCKED),
        (Stall(is_known_gap=True), StallState.SKIPPING),
        (Stall(has_matching_timer=True), StallState.FIRING_MATCHING_TIMER),
        (Stall(has_changed_timeout=True), StallState.FIRING_CHANGED_TIMEOUT),
        (Stall(has_new_sleep=True), StallState.AWAITING_NEW_SLEEP),
        (OUTSIDE, StallState.AWAITING_OUTSIDE),
    ],
)
def test_strict_rules_never_insert_and_skip_nothing_new(situation: Stall, state: StallState) -> None:
    assert StrictStallRules().decide(situation, 0.0).state is state


def test_strict_rules_wait_as_long_as_unchanged_code_may_need() -> None:
    rules = StrictStallRules()
    slow = replace(OUTSIDE, seconds_needed=100.0)
    assert rules.decide(slow, 0.0).until == STALL_MAX + 100
    assert rules.decide(slow, STALL_MAX + 100).state is StallState.BLOCKED

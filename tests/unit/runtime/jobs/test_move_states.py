"""The table of a move's events keeps its rules in any order of events, and an impossible event fails a simulation."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import pytest

from ringcast.runtime.jobs.moves.states import MoveAction as Action
from ringcast.runtime.jobs.moves.states import MoveEvent as Event
from ringcast.runtime.jobs.moves.states import MovePhase as Phase
from ringcast.runtime.jobs.moves.states import MoveRecord
from ringcast.runtime.jobs.short.states import ShortJobEvent, ShortJobState, reaction_to
from ringcast.testing import run


class Transition(NamedTuple):
    before: Phase
    event: Event
    after: Phase
    action: Action


def transition(before: Phase, event: Event) -> Transition:
    move = MoveRecord(before)
    action = move.apply(event)
    return Transition(before, event, move.phase, action)


TRANSITIONS = [transition(phase, event) for phase in Phase for event in Event]


def reachable_from(start: Phase) -> set[Phase]:
    phases = {start}
    while further := {one.after for one in TRANSITIONS if one.before in phases} - phases:
        phases |= further
    return phases


def test_each_phase_is_on_one_side_and_leads_to_its_end() -> None:
    of_giver = reachable_from(Phase.ENDING)
    of_taker = reachable_from(Phase.ANNOUNCING)
    assert of_giver == set(Phase) - of_taker
    assert all(Phase.OVER in reachable_from(phase) for phase in of_giver)
    assert all(Phase.RELEASED in reachable_from(phase) for phase in of_taker)
    assert reachable_from(Phase.OVER) == {Phase.OVER}
    assert reachable_from(Phase.RELEASED) == {Phase.RELEASED}


def test_the_taker_starts_a_job_once_and_only_while_it_asks_for_it() -> None:
    [start] = [one for one in TRANSITIONS if one.action is Action.START_ON_TAKER]
    assert (start.before, start.event) == (Phase.REQUESTED, Event.START_REQUESTED)
    assert Phase.REQUESTED not in reachable_from(start.after)
    assert Phase.ACTIVE not in reachable_from(transition(Phase.REQUESTED, Event.REQUEST_ENDED).after)


def test_only_its_end_or_a_fence_unpins_an_active_job() -> None:
    with_activation = [one for one in TRANSITIONS if one.before is Phase.ACTIVE]
    assert not any(one.action is Action.RELEASE_PIN for one in with_activation)
    ends = {one.event for one in with_activation if one.after is not Phase.ACTIVE}
    assert ends == {Event.DEACTIVATED, Event.TAKER_FENCED}


def test_the_giver_starts_a_job_again_only_after_the_taker_has_failed_and_unpinned_it() -> None:
    [start] = [one for one in TRANSITIONS if one.action is Action.START_ON_GIVER]
    assert start.event is Event.PIN_GONE
    entries = [one.event for one in TRANSITIONS if one.after is start.before and one.before is not start.before]
    assert entries == [Event.TAKER_FAILED]


def activate_without_permission() -> object:
    return MoveRecord(Phase.REQUESTED).apply(Event.ACTIVATED)


def save_result_without_attempt() -> object:
    return reaction_to(ShortJobEvent.RESULT_SAVED, ShortJobState.QUEUED)


@pytest.mark.parametrize("cause_event", [activate_without_permission, save_result_without_attempt])
def test_an_impossible_event_fails_a_simulation_and_nothing_else(cause_event: Callable[[], object]) -> None:
    async def main() -> None:
        cause_event()

    with pytest.raises(AssertionError, match="impossible in the state"):
        run(main)
    cause_event()

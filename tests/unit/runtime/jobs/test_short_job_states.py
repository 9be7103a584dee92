"""The table of a short job's events keeps its rules in every state, and settles the known races."""

from __future__ import annotations

from itertools import product

import pytest

from ringcast.runtime.jobs.short.states import NEEDS_NO_CELL, OWNS_ROW, reaction_to
from ringcast.runtime.jobs.short.states import ShortJobAction as Action
from ringcast.runtime.jobs.short.states import ShortJobEvent as Event
from ringcast.runtime.jobs.short.states import ShortJobState as State


def play(state: State, *events: Event) -> tuple[State, list[Action]]:
    actions: list[Action] = []
    for event in events:
        reaction = reaction_to(event, state)
        state = reaction.becomes or state
        if reaction.action is not Action.NOTHING:
            actions.append(reaction.action)
    return state, actions


def test_a_job_that_has_given_up_its_row_never_writes_again() -> None:
    for before, loss, event in product(State, [Event.ACTOR_STARTING, Event.DEACTIVATED, Event.GAVE_UP], Event):
        state, actions = play(before, loss, event)
        assert state not in OWNS_ROW, (before, loss, event)
        assert not {Action.SAVE_RESULT, Action.UNLOAD} & set(actions), (before, loss, event)


def test_a_saved_result_stands_whatever_happens_during_and_after_its_write() -> None:
    for during, after in product(Event, Event):
        state, _ = play(State.RUNNING, during, Event.RESULT_SAVED, after)
        _, actions = play(state, Event.ATTEMPT_ENDED, Event.ACTOR_LOADED, Event.CANCELLED)
        assert actions == [Action.ANSWER_HANDLES], (during, after)


def test_a_job_never_removes_the_cell_that_it_has_passed_to_an_actor() -> None:
    for before, first, second in product(OWNS_ROW, Event, Event):
        state, _ = play(before, Event.ACTOR_STARTING, first, second)
        assert state not in NEEDS_NO_CELL, (before, first, second)


@pytest.mark.parametrize(
    ("events", "state", "actions"),
    [
        ([Event.GOT_SLOT, Event.QUEUE_FAILED, Event.WAITED_TOO_LONG], State.RUNNING, []),
        ([Event.WAITED_TOO_LONG, Event.GOT_SLOT, Event.UNLOADED], State.ENDED, [Action.UNLOAD]),
        ([Event.GOT_SLOT, Event.STOP_AFTER_CALL, Event.BATCH_READY], State.RUNNING, [Action.SAVE_RESULT]),
        ([Event.GOT_SLOT, Event.ACTOR_STARTING, Event.STOP_AFTER_CALL], State.WOKEN, [Action.CANCEL_ATTEMPT]),
    ],
)
def test_the_earlier_of_two_competing_events_wins(events: list[Event], state: State, actions: list[Action]) -> None:
    assert play(State.ARRIVING, Event.ROW_READY, *events) == (state, actions)

"""The rules of an activation's life, by example and over every state that a cell can bring it to."""

from __future__ import annotations

import copy
import itertools
import math
import random
from collections.abc import Callable, Iterator
from operator import methodcaller
from typing import Literal

import pytest

from ringcast import Backoff, OneForOne
from ringcast.runtime.activation.lifecycle.life import FENCED, LifeState, NextAction

ERROR = RuntimeError("broken")
STRATEGY = OneForOne(within=60.0, backoff=Backoff(first=1.0, limit=100.0, jitter=0.0))
REASONS = "idle", "moved", "leaving", "stopped", "ended", "restarting"

Where = Literal["turns", "recovering", "stopping", "removed"]
"""The place where the cell's task is."""


def recovered(life: LifeState, now: float = 1000.0, *, has_moved: bool = False) -> NextAction:
    life.recovering()
    return life.recovered(now, STRATEGY, random.Random(0), has_moved=has_moved)


def drained(life: LifeState, *, is_held: bool = False, has_blocks: bool = False, has_work: bool = False) -> NextAction:
    return life.drained(is_held=is_held, has_blocks=has_blocks, has_work=has_work)


def test_a_keyed_actor_backs_off_until_it_has_stayed_up() -> None:
    life, pauses = LifeState(is_spawned=False), list[float]()
    for now in (1000.0, 1002.0, 1005.0, 2000.0):
        life.fail(ERROR)
        assert not life.is_serving
        assert recovered(life, now) is NextAction.DRAIN
        pauses.append(life.not_before - now)
    assert pauses == [1.0, 2.0, 4.0, 1.0]
    assert life.is_serving


def test_a_keyed_actor_that_has_moved_during_its_recovery_ends() -> None:
    life = LifeState(is_spawned=False)
    assert life.interrupt(ERROR)
    recovered(life, has_moved=True)
    assert (life.reason, drained(life), life.stopped()) == ("moved", NextAction.STOP, NextAction.REMOVE)


def test_a_keyed_actor_that_stops_while_it_moves_has_ended() -> None:
    life = LifeState(is_spawned=False)
    assert life.end("moved")
    assert not life.end("ended")
    assert life.reason == "ended"


@pytest.mark.parametrize(
    ("reason", "step"),
    [("ended", NextAction.REPORT), ("restarting", NextAction.REPORT), ("stopped", NextAction.REMOVE)],
)
def test_a_spawned_actor_keeps_its_cell_while_it_may_restart(reason: str, step: NextAction) -> None:
    life = LifeState(is_spawned=True)
    assert life.end(reason)
    assert life.stopped() is step
    assert life.is_serving is (step is NextAction.REPORT)


def test_a_final_reason_replaces_one_that_allows_a_restart() -> None:
    life = LifeState(is_spawned=True)
    assert [life.end(reason) for reason in ("restarting", "ended", "leaving", "stopped")] == [True, False, True, False]
    assert life.reason == "leaving"


def test_an_actor_that_is_down_waits_for_its_supervisor() -> None:
    life = LifeState(is_spawned=True)
    life.fail(ERROR)
    assert recovered(life) is NextAction.REPORT
    life.stay_down()
    assert life.not_before == math.inf
    life.start_at(5.0)
    assert life.not_before == 5.0
    life.give_up()
    assert life.end("failed")
    assert life.stopped() is NextAction.REMOVE


def test_blocks_are_served_while_side_turns_hold_the_end_back() -> None:
    life = LifeState(is_spawned=False)
    assert [drained(life), drained(life, has_work=True)] == [NextAction.IDLE, NextAction.DRAIN]
    life.end("idle")
    assert drained(life, is_held=True, has_work=True) is NextAction.WAIT
    assert drained(life, is_held=True, has_blocks=True) is NextAction.DRAIN
    assert drained(life, has_blocks=True) is NextAction.STOP


def give_up(life: LifeState) -> None:
    life.give_up()
    life.end("failed")


def successors(life: LifeState, where: Where) -> Iterator[tuple[LifeState, Where]]:
    """Yield what each request makes of a life, and what the cell's task does next, as `Cell.drain` would."""
    events = [("end", reason) for reason in REASONS] + [("cut", FENCED)]
    requests: list[Callable[[LifeState], object]] = [methodcaller(name, reason) for name, reason in events]
    requests.extend(methodcaller(name, ERROR) for name in ("fail", "interrupt"))
    if life.is_spawned:
        requests.append(give_up)
    for request in requests:
        request(after := copy.copy(life))
        yield after, where
    for has_moved in (False, True):
        after = copy.copy(life)
        if where == "turns" and life.fault is not None:
            after.recovering()
            after.deactivating(is_done=False)
            yield after, "recovering"
        elif where == "turns" and drained(after) is NextAction.STOP:
            after.deactivating(is_done=False)
            yield after, "stopping"
        elif where == "recovering":
            after.deactivating(is_done=True)
            after.recovered(1000.0, STRATEGY, random.Random(0), has_moved=has_moved)
            yield after, "turns"
        elif where == "stopping":
            after.deactivating(is_done=True)
            yield after, "removed" if after.stopped() is NextAction.REMOVE else "turns"


@pytest.mark.parametrize("is_spawned", [False, True])
def test_the_invariants_hold_in_every_state(is_spawned: bool) -> None:
    seen: set[object] = set()
    waiting: list[tuple[LifeState, Where]] = [(LifeState(is_spawned=is_spawned), "turns")]
    for life, where in waiting:
        for after, there in successors(life, where):
            assert after.is_serving == (not after.is_ending and after.fault is None)
            assert after.is_deactivating == (there in ("recovering", "stopping"))
            assert after.is_ending_permanently or not life.is_ending_permanently
            assert after.is_fenced or not life.is_fenced
            assert after.is_ending or there != "removed"
            if (state := (after.reason, after.fault, after.is_over, there)) not in seen:
                seen.add(state)
                waiting.append((after, there))
    assert {reason for life, _ in waiting if (reason := life.reason)} == {*REASONS, "failed", FENCED}
    for (life, _), flags in itertools.product(waiting, itertools.product((False, True), repeat=3)):
        step = life.drained(is_held=flags[0], has_blocks=flags[1], has_work=flags[2])
        assert step is not NextAction.IDLE or not life.is_ending

"""Locks, limiters and topics keep their promises under faults, and the stories notice when they do not."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from ringcast.runtime.shared.locks import lock_rules
from ringcast.runtime.shared.locks.limiter_rules import LimiterState
from ringcast.runtime.shared.locks.locks import Hold
from ringcast.runtime.simulation import Simulation

from .roll_call_stories import run_limiters, run_locks
from .shared_stories import shared


def run_seeds(run_story: Callable[[int], object], count: int) -> None:
    for seed in range(count):
        try:
            run_story(seed)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


def on_nodes(seed: int) -> None:
    Simulation(seed).run(shared)


@pytest.mark.parametrize("count", [20, pytest.param(300, marks=pytest.mark.slow)])
@pytest.mark.parametrize("run_story", [run_locks, run_limiters])
def test_lock_and_limiter_rules_survive_faults(run_story: Callable[[int], None], count: int) -> None:
    run_seeds(run_story, count)


def test_fences_keep_growing_when_the_count_of_a_claim_runs_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock_rules, "COUNT_BITS", 2)
    rules, state, fences = lock_rules.LockRules(1 << 32), lock_rules.LockState(), list[int]()
    rules.set_members({"a": 1}, 0.0)
    rules.answered("a", 1, state.answer(rules.epoch, 0.0) or [], 0.0)
    for _ in range(5):
        ticket = state.take("x", 1, False, False, lambda: None)
        rules.receive("a", 1, state.channel.packet(state.epoch), 0.0)
        state.receive(rules.channels["a"].packet(rules.epoch), 0.0)
        fences.append(ticket.fence)
        state.release(ticket)
    assert fences == [0b101, 0b110, 0b111, 0b1001, 0b1010]


@pytest.mark.slow
def test_shared_objects_survive_faults_on_real_nodes() -> None:
    run_seeds(on_nodes, 4)


@pytest.mark.parametrize(
    ("run_story", "cls", "method", "result", "found"),
    [
        (run_locks, lock_rules.LockState, "_report", (0, ()), "overlap"),
        pytest.param(
            run_limiters, LimiterState, "_report", (dict[str, int](), ()), "over limit", marks=pytest.mark.slow
        ),
        pytest.param(on_nodes, Hold, "lose", None, "overlap", marks=pytest.mark.slow),
    ],
)
def test_a_planted_bug_is_found(
    run_story: Callable[[int], None], cls: type, method: str, result: Any, found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def planted(*args: object) -> Any:
        return result

    def failure(seed: int) -> str:
        try:
            run_story(seed)
        except AssertionError as error:
            return str(error)
        return ""

    monkeypatch.setattr(cls, method, planted)
    assert any(found in failure(seed) for seed in range(100))

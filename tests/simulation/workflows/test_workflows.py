"""Generated workflows keep the promise under faults, and a planted violation of each rule is caught."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from ringcast.actors.step_policy import StepPolicy
from ringcast.runtime.activation.messages import idempotency
from ringcast.runtime.durable.turn import keyed_calls
from ringcast.runtime.durable.workflows.history import event_log
from ringcast.runtime.durable.workflows.history.archive import ArchivedRun
from ringcast.runtime.durable.workflows.lifecycle.overlap_queues import OverlapQueues
from ringcast.runtime.durable.workflows.lifecycle.resumer import RunResumer
from ringcast.runtime.durable.workflows.replay.deviations import Deviations
from ringcast.runtime.durable.workflows.replay.execution import ChildCancellations
from ringcast.runtime.durable.workflows.replay.idleness import Idleness, IdleTracker
from ringcast.runtime.durable.workflows.replay.record_guard import Placeholder, RecordGuard
from ringcast.runtime.durable.workflows.replay.scheduler import ReplayScheduler
from ringcast.runtime.durable.workflows.replay.stall import StallRules, StrictStallRules
from ringcast.runtime.durable.workflows.replay.tasks import WorkflowTasks
from ringcast.runtime.durable.workflows.replay.unwinding import Unwinding
from ringcast.runtime.durable.workflows.steps.calls import ArgumentCopies
from ringcast.runtime.durable.workflows.steps.reacquisition import Reacquisition
from ringcast.runtime.durable.workflows.steps.workflow_api import WorkflowApi
from tests.simulation.workflows import deployments, edits, rollbacks, source_edits
from tests.simulation.workflows.trial import FAULTS, RIVALS, violations

Patch = pytest.MonkeyPatch


def test_a_few_workflows_go_on_where_they_were() -> None:
    assert not violations(0, ("release", "cancel"), count=6, extra=0)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("seed", [0, 1, 2, 101, 112, 136, 202, 207, 228])
def test_workflows_go_on_where_they_were(seed: int) -> None:
    assert not violations(seed, FAULTS if seed == 0 else None, extra=0)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("seed", [3, 12])
def test_cancelled_workflows_compensate_and_end(seed: int) -> None:
    assert not violations(seed, count=1)


def test_a_few_strict_workflows_survive_deployments() -> None:
    assert not deployments.violations(0, count=4)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(1, 9), 6134])  # in the last, a task yields just after taking a lock back
def test_strict_workflows_survive_deployments(seed: int) -> None:
    assert not deployments.violations(seed)


@pytest.mark.slow
def test_a_strict_workflow_that_guesses_is_caught(monkeypatch: Patch) -> None:
    monkeypatch.setattr(StrictStallRules, "decide", StallRules.decide)
    monkeypatch.setattr(RecordGuard, "is_idle", True)
    monkeypatch.setattr(RecordGuard, "missing", Mock(return_value=[]))
    monkeypatch.setattr(Deviations, "block_if_added_before", Mock(return_value=False))
    assert any("other-past" in dict(deployments.violations(seed)) for seed in range(10))


@pytest.mark.slow
def test_a_cancelled_step_that_one_deployment_adds_and_the_next_removes_is_no_violation() -> None:
    assert not violations(7002)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "rivals"), [(1003, 5), (324847025, 5), (324847029, 5), (324847052, 0), (238012882, 0)]
)
def test_a_step_that_is_added_before_the_latest_or_a_cancelled_one_is_no_violation(seed: int, rivals: int) -> None:
    assert not violations(seed, rivals=rivals)


@pytest.mark.slow
def test_a_cancellation_that_is_saved_while_the_history_is_read_again_is_delivered_once() -> None:
    assert not violations(474278457, rivals=RIVALS)


@pytest.mark.slow
def test_a_replay_that_inserts_no_steps_is_caught(monkeypatch: Patch) -> None:
    monkeypatch.setattr(StallRules, "_choose_insertion", Mock(return_value=None))
    monkeypatch.setattr(RecordGuard, "record_behind", Mock(return_value=None))
    assert any("other-past" in dict(violations(seed, ("release",), extra=0)) for seed in range(10))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_no_rollback_lets_both_sides_of_a_patch_act(seed: int) -> None:
    assert not rollbacks.violations(seed, count=10 if seed else 4)


def test_a_step_that_is_added_to_the_loser_of_a_race_lets_the_run_end() -> None:
    assert not rollbacks.violations(324847073)


@pytest.mark.slow
def test_no_step_is_replaced_if_a_run_has_taken_two_patches() -> None:
    assert not rollbacks.violations(677300311)


@pytest.mark.slow
def test_no_step_is_replaced_during_another_tasks_stall() -> None:
    assert not rollbacks.violations(311288256)


def test_a_few_edits_repeat_no_call() -> None:
    assert not edits.tally_of([1], count=8).violations


FIXED_EDIT_SEEDS = range(2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", FIXED_EDIT_SEEDS)
def test_no_edit_repeats_a_call_and_few_harmless_ones_block(seed: int) -> None:
    tally = edits.tally_of(range(12 * seed, 12 * seed + 12))
    assert not tally.violations
    assert tally.runs.keys() >= {*edits.HARMLESS, *edits.HARMFUL}
    if seed in FIXED_EDIT_SEEDS:
        assert tally.share_of_harmless_blocked <= edits.HARMLESS_BLOCKED_MAX


@pytest.mark.slow
def test_a_guard_that_forgets_the_records_behind_the_handler_is_caught(monkeypatch: Patch) -> None:
    real = RecordGuard.missing

    def only_ahead(guard: RecordGuard, position: float = math.inf, **options: bool) -> object:
        return [record for record in real(guard, position, **options) if record.order > position]

    monkeypatch.setattr(RecordGuard, "missing", only_ahead)
    assert any("step-repeated" in dict(edits.tally_of([seed]).violations) for seed in range(5))


def test_a_few_edits_of_source_do_no_harm() -> None:
    assert not source_edits.tally_of(range(1), count=8).violations


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_no_edit_of_source_repeats_a_step_and_a_check_foresees_each_block(seed: int) -> None:
    assert not source_edits.tally_of(range(seed, seed + 1)).violations


@pytest.mark.slow
@pytest.mark.parametrize("chosen_seed", [8071, 8115])
def test_a_run_that_meets_two_edits_is_freed_by_each_error_in_turn(chosen_seed: int) -> None:
    assert not source_edits.tally_of(range(chosen_seed, chosen_seed + 1)).violations


@pytest.mark.slow
def test_a_look_ahead_that_guesses_is_caught(monkeypatch: Patch) -> None:
    monkeypatch.setattr(Placeholder, "__bool__", return_false)
    assert any("repeat" in dict(source_edits.tally_of(range(seed, seed + 1)).violations) for seed in range(5))


@pytest.mark.slow
def test_an_unguarded_rollback_is_caught(monkeypatch: Patch) -> None:
    monkeypatch.setattr(RecordGuard, "missing", Mock(return_value=[]))
    assert any("both-sides-acted" in dict(rollbacks.violations(seed)) for seed in range(5))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.thorough), 1, 2])
def test_workflows_that_compete_for_a_semaphore_end(seed: int) -> None:
    assert not violations(seed, ("move", "kill"), count=0, extra=0, rivals=8)


@pytest.mark.slow
def test_a_run_that_stands_still_for_its_slots_is_caught(monkeypatch: Patch) -> None:
    def play(seed: int) -> dict[str, str]:
        # The deadlock needs two runs that take their slots back at once, so many rivals move many times.
        return dict(violations(seed, ("move", "move", "move"), count=0, extra=0, rivals=16))

    with monkeypatch.context() as patch:
        patch.setattr(Reacquisition, "_pause_limit", Mock(return_value=math.inf))
        stuck_seed = next((seed for seed in range(20) if "run-stopped" in play(seed)), None)
    assert stuck_seed is not None
    assert not play(stuck_seed)


def outcomes_come_as_they_are_reached(patch: Patch) -> None:
    real = ReplayScheduler.may_deliver

    def may_deliver(scheduler: ReplayScheduler, step: Any) -> object:
        return step.record.order <= scheduler.history.last_outcome or real(scheduler, step)

    patch.setattr(ReplayScheduler, "may_deliver", may_deliver)


def return_false(*_: object) -> bool:
    return False


def any_wait_lets_a_run_leave(patch: Patch) -> None:
    patch.setattr(IdleTracker, "idleness", property(lambda tracker: Idleness(True, True)))


def messages_overtake_the_resumption(patch: Patch) -> None:
    patch.setattr(RunResumer, "_is_catching_up", return_false)


def a_method_shares_its_arguments(patch: Patch) -> None:
    def share(_: ArgumentCopies, value: object) -> object:
        return value

    patch.setattr(ArgumentCopies, "_copy", share)


def only_the_running_steps_are_cancelled(patch: Patch) -> None:
    patch.setattr(WorkflowTasks, "cancel", return_false)


def a_call_is_found_by_its_arguments(patch: Patch) -> None:
    for module in (idempotency, keyed_calls):
        patch.setattr(module, "is_step_ask", return_false)


def once_is_ignored_for_a_method(patch: Patch) -> None:
    real = WorkflowApi.step

    def step(api: WorkflowApi, name: str, call: Any, policy: StepPolicy) -> Any:
        once = policy.once and getattr(call.func, "__self__", None) is not api._execution.actor.instance
        return real(api, name, call, policy._replace(once=once))

    patch.setattr(WorkflowApi, "step", step)


def no_run_waits_for_its_turn(patch: Patch) -> None:
    patch.setattr(OverlapQueues, "must_wait", Mock(return_value=False))


def a_follower_is_owed_no_restart(patch: Patch) -> None:
    patch.setattr(event_log, "_split_tags", Mock(return_value=[]))


def an_ended_run_is_not_listed(patch: Patch) -> None:
    patch.setattr(ArchivedRun, "entries", ())


RULES: list[tuple[Callable[[Patch], None], tuple[str, ...], str]] = [
    (outcomes_come_as_they_are_reached, (), "other-past"),
    (any_wait_lets_a_run_leave, ("move",), "run-stopped"),
    (messages_overtake_the_resumption, (), "signal-missed"),
    (a_method_shares_its_arguments, (), "other-past"),
    (only_the_running_steps_are_cancelled, ("cancel",), "step-after-cancel"),
    (a_call_is_found_by_its_arguments, (), "stray-failure"),
    (once_is_ignored_for_a_method, ("outage", "unanswered"), "once-twice"),
    (no_run_waits_for_its_turn, (), "runs-overlap"),
    (a_follower_is_owed_no_restart, ("kill",), "items-not-once"),
    (an_ended_run_is_not_listed, (), "run-not-listed"),
]

SEEDS_OF_RARE_RULES = {
    once_is_ignored_for_a_method: range(16, 36),  # one seed in eight shows it
    a_follower_is_owed_no_restart: range(21, 100),  # one in 25, because the kill must hit an item that is not saved
}


@pytest.mark.slow
@pytest.mark.parametrize(("plant", "faults", "kind"), RULES, ids=[plant.__name__ for plant, _, _ in RULES])
def test_a_planted_violation_is_caught(
    plant: Callable[[Patch], None], faults: tuple[str, ...], kind: str, monkeypatch: Patch
) -> None:
    plant(monkeypatch)
    seeds = SEEDS_OF_RARE_RULES.get(plant, range(10))
    assert any(kind in dict(violations(seed, faults, extra=0)) for seed in seeds)


def no_task_waits_for_its_siblings(patch: Patch) -> None:
    patch.setattr(Unwinding, "_is_compensating", Mock(return_value=False))


def no_step_is_spared(patch: Patch) -> None:
    real = Unwinding.step_reached

    def step_reached(unwinding: Unwinding, task: Any, kind: str, *, must_run: bool) -> bool:
        real(unwinding, task, kind, must_run=must_run)
        return False

    patch.setattr(Unwinding, "step_reached", step_reached)


def no_deadlock_is_broken(patch: Patch) -> None:
    patch.setattr(Unwinding, "_break_deadlock", Mock(return_value=False))


def no_child_is_cancelled(patch: Patch) -> None:
    patch.setattr(ChildCancellations, "count", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "kind"),
    [
        (no_task_waits_for_its_siblings, "compensation-cut-off"),
        (no_step_is_spared, "compensation-cut-off"),
        (no_deadlock_is_broken, "cancelled-run-goes-on"),
        (no_child_is_cancelled, "child-goes-on"),
    ],
)
def test_a_planted_fault_of_cancellation_is_caught(
    plant: Callable[[Patch], None], kind: str, monkeypatch: Patch
) -> None:
    plant(monkeypatch)
    assert any(kind in dict(violations(seed, (), count=0)) for seed in range(10))


@pytest.mark.slow
def test_a_finished_step_behind_a_cancelled_new_one_blocks_no_later_replay() -> None:
    assert not rollbacks.violations(1003)

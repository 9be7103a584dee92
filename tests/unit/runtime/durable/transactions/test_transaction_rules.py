"""What a failure means in each phase of an application's transaction."""

from __future__ import annotations

import pytest

from ringcast.runtime.durable.transactions.rules import Fate, Phase, Symptoms, Verdict, fate_of, judge, parse_time_limit


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize(
    "symptoms",
    [
        Symptoms("40001"),
        Symptoms("40P01"),
        Symptoms("40P01", is_past_idle_limit=True),
        Symptoms("57P01"),
        Symptoms(is_connection_lost=True),
        Symptoms(is_pool_timeout=True),
    ],
)
def test_conflicts_and_outages_cost_no_try_in_any_phase(phase: Phase, symptoms: Symptoms) -> None:
    assert judge(phase, symptoms) is Verdict.INTERRUPTED


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize("sqlstate", ["", "23505", "25P02", "P0001"])
def test_other_errors_are_the_applications_own_in_any_phase(phase: Phase, sqlstate: str) -> None:
    assert judge(phase, Symptoms(sqlstate, is_past_idle_limit=True)) is Verdict.OWN_ERROR


@pytest.mark.parametrize(("sqlstate", "verdict"), [("42P01", Verdict.MISCONFIGURED), ("55P03", Verdict.INTERRUPTED)])
def test_some_codes_have_a_meaning_only_for_the_turns_own_write(sqlstate: str, verdict: Verdict) -> None:
    assert judge(Phase.WRITING, Symptoms(sqlstate)) is verdict
    assert judge(Phase.HANDLING, Symptoms(sqlstate)) is Verdict.OWN_ERROR
    assert judge(Phase.COMMITTING, Symptoms(sqlstate)) is Verdict.OWN_ERROR


def test_a_slow_handler_is_blamed_for_a_lost_connection_unless_its_write_has_run() -> None:
    symptoms = Symptoms(is_connection_lost=True, is_past_idle_limit=True)
    assert judge(Phase.HANDLING, symptoms) is Verdict.HELD_TOO_LONG
    assert judge(Phase.WRITING, symptoms) is Verdict.HELD_TOO_LONG
    assert judge(Phase.COMMITTING, symptoms) is Verdict.INTERRUPTED


@pytest.mark.parametrize(
    ("row", "fate"),
    [
        ((8, b"mine"), Fate.COMMITTED),
        ((9, b"mine"), Fate.COMMITTED),  # and then claimed
        ((7, b"older"), Fate.ROLLED_BACK),
        ((7, None), Fate.ROLLED_BACK),
        ((10, b"newer"), Fate.UNKNOWN),
        (None, Fate.UNKNOWN),
    ],
)
def test_the_row_tells_the_fate_of_a_commit(row: tuple[int, bytes | None] | None, fate: Fate) -> None:
    assert fate_of(7, b"mine", row) is fate


@pytest.mark.parametrize("phase", [Phase.HANDLING, Phase.WRITING, Phase.COMMITTING])
def test_exceeding_the_transaction_timeout_costs_a_try_even_if_the_driver_hides_it(phase: Phase) -> None:
    assert judge(phase, Symptoms("25P04", is_connection_lost=True)) is Verdict.TIMED_OUT
    assert judge(phase, Symptoms(is_connection_lost=True, is_past_time_limit=True)) is Verdict.TIMED_OUT
    assert judge(Phase.OPENING, Symptoms("25P04")) is Verdict.INTERRUPTED


def test_a_time_limit_is_read_in_every_unit() -> None:
    shown = ["0", "1500ms", "2s", "3min", "1h", "1d"]
    assert [parse_time_limit(text) for text in shown] == [float("inf"), 1.5, 2, 180, 3600, 86400]

"""The rules for committing on the loop's thread."""

from __future__ import annotations

from ringcast.runtime.stores.commit_pace import BUSY_SHARE, FEW, IDLE_CPU, QUICK, STALL, STALL_PENALTY, CommitPace


def hasty() -> CommitPace:
    """Return a `CommitPace` that has recorded many fast commits and no CPU time."""
    pace = CommitPace()
    for _ in range(100):
        pace.took(QUICK / 4, 1, 0.0)
    assert pace.may_run_inline(1, 0.0, 0.0)
    return pace


def test_inline_commits_need_measured_fast_commits_first() -> None:
    pace = CommitPace()
    assert not pace.may_run_inline(1, 0.0, 0.0)
    pace.took(QUICK / 4, 1, 0.0)
    assert not pace.may_run_inline(1, 0.0, 0.0)


def test_a_file_that_becomes_slow_goes_to_the_other_thread() -> None:
    pace = hasty()
    for _ in range(100):
        pace.took(QUICK * 1.1, 1, 0.0)
    assert not pace.may_run_inline(1, 0.0, 0.0)


def test_many_saves_go_to_the_other_thread() -> None:
    pace = hasty()
    assert pace.may_run_inline(FEW, 0.0, 0.0)
    assert not pace.may_run_inline(FEW + 1, 0.0, 0.0)


def test_stalls_take_a_hundredth_of_the_time_at_most() -> None:
    pace = hasty()
    pace.took(0.2, 1, 10.0)
    for _ in range(100):
        pace.took(QUICK / 4, 1, 11.0)
    assert not pace.may_run_inline(1, 10.0 + STALL_PENALTY * 0.2 - 0.01, 0.0)
    assert pace.may_run_inline(1, 10.0 + STALL_PENALTY * 0.2, 0.0)


def test_a_shorter_stall_does_not_cut_a_longer_one_short() -> None:
    pace = hasty()
    pace.took(1.0, 1, 10.0)
    pace.took(STALL * 1.1, 1, 10.1)
    for _ in range(100):
        pace.took(QUICK / 4, 1, 11.0)
    assert not pace.may_run_inline(1, 100.0, 0.0)
    assert pace.may_run_inline(1, 10.0 + STALL_PENALTY, 0.0)


def test_a_busy_loop_does_not_commit_inline() -> None:
    pace = hasty()
    assert pace.may_run_inline(1, 0.0, IDLE_CPU * 0.9)
    assert not pace.may_run_inline(1, 0.0, IDLE_CPU * 2)
    assert pace.may_run_inline(4, 0.0, IDLE_CPU * 5), "four saves have three times as long"


def test_commits_take_a_small_share_of_a_busy_loop() -> None:
    """The worker thread would rarely get the GIL from a loop that never waits."""
    pace = hasty()
    for _ in range(100):
        pace.took(IDLE_CPU * 2, 1, 0.0)
    assert not pace.may_run_inline(1, 0.0, IDLE_CPU * 2 / BUSY_SHARE * 0.9)
    pace.reset_load(0.0)
    assert pace.may_run_inline(1, 0.0, IDLE_CPU * 2 / BUSY_SHARE * 1.1)
    pace.reset_load(0.0)
    assert not pace.may_run_inline(FEW + 1, 0.0, IDLE_CPU * 2 / BUSY_SHARE * 1.1)


def test_a_commits_cpu_time_does_not_count_as_other_work() -> None:
    pace = hasty()
    pace.reset_load(IDLE_CPU * 5)
    assert pace.may_run_inline(1, 0.0, IDLE_CPU * 5.5)


def test_a_slow_large_group_does_not_disable_small_inline_commits() -> None:
    pace = hasty()
    for _ in range(100):
        pace.took(QUICK * 3, FEW + 1, 0.0)
    assert pace.may_run_inline(1, 0.0, 0.0)
    pace.took(STALL * 2, FEW + 1, 0.0)
    assert not pace.may_run_inline(1, 0.1, 0.0), "a stall is one in any case"

"""``make chaos`` prints its figures; test_faults and test_partitions do what the scenarios do."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def chaos(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.faults.chaos", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def test_a_scenario_ends_by_itself_and_prints_its_figures() -> None:
    done = chaos("i", "--rounds", "1", "--markdown")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "not finished" not in done.stdout
    rows = [line for line in done.stdout.splitlines() if line.startswith("|")][2:]
    assert len(rows) == 2
    assert all(row.endswith("|  |  |") for row in rows), "a figure of cost has no promise and no verdict"


def test_unknown_scenarios_are_refused() -> None:
    done = chaos("z")
    assert done.returncode == 2
    assert "there is no z" in done.stderr

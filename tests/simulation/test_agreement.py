"""The cores of agreement under stories of faults: ``make simulate SEEDS=1000``, or ``SEED=7 SEEDS=1``."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.checkers import Violation
from tests.simulation.core_stories import Stuck, run_story
from tests.simulation.planted import PLANTED, planted
from tests.simulation.schedules import SCHEDULES

FIRST = int(os.environ.get("SEED", "0"))
COUNT = int(os.environ.get("SEEDS", "8"))

FOUND_BY = {
    "2 no lease check": 5,
    "3 no promise": 19,
    "4 no seal and no carry-over": 502,
    "5 no freeze": 48,
    "6 no drain barrier": 0,
    "8 forgotten fsync": 49,
    "9 incarnation reset": 3,
    "14 gate before batching": 20,
    "half of the voters without proof": 22,
    "listener closed before the turns ended": 9,
}
"""A seed whose story finds the mistake."""

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_every_story_ends_in_one_generation_that_serves(seed: int) -> None:
    try:
        run_story(seed)
    except AssertionError as error:
        error.add_note(f"replay it with: make simulate SEED={seed} SEEDS=1")
        raise


def test_a_seed_gives_the_same_trace_in_another_process() -> None:
    code = (
        "from tests.simulation.core_stories import run_story\nfor seed in range(3): print(run_story(seed).world.trace)"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "7"}
    command = [sys.executable, "-c", code]
    other = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    assert other.stdout.split() == [run_story(seed).world.trace for seed in range(3)]


REGRESSIONS = (22, 53, 570, 700, 791, 794, 912, 2568, 2678, 3664, 3887, 4143, 5405, 8048, 8216)
"""Seeds that failed once, in this form of the stories or in an earlier one."""


@pytest.mark.parametrize("seed", REGRESSIONS)
def test_regression_seeds_pass(seed: int) -> None:
    run_story(seed)


def test_every_planted_bug_is_looked_for() -> None:
    assert FOUND_BY.keys() | SCHEDULES.keys() == PLANTED.keys()


@pytest.mark.parametrize("name", FOUND_BY)
def test_a_planted_bug_is_found_by_chance(name: str) -> None:
    with planted(name), pytest.raises((Violation, Stuck)):
        run_story(FOUND_BY[name])


@pytest.mark.parametrize("name", SCHEDULES)
def test_a_planted_bug_is_found_by_its_schedule(name: str) -> None:
    with planted(name), pytest.raises((Violation, Stuck)):
        SCHEDULES[name]()


@pytest.mark.parametrize("name", SCHEDULES)
def test_a_schedule_ends_well_without_the_bug(name: str) -> None:
    SCHEDULES[name]()

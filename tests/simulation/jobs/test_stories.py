"""The first seeds of ``python -m tests.simulation.jobs``."""

from __future__ import annotations

import pytest

from . import backlog_story, fleet_story, function_story
from .story import play


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (*range(1, 20), 960051))])
def test_exactly_the_runs_of_the_model_start(seed: int) -> None:
    play(seed)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
def test_functions_keep_their_promises(seed: int) -> None:
    function_story.play(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_jobs_end_the_same_on_unequal_workers(seed: int) -> None:
    fleet_story.play(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_no_fault_loses_a_job_of_a_backlog(seed: int) -> None:
    backlog_story.play(seed)

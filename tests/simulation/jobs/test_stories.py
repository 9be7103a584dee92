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
# In seed 1017, a worker's search finds a retrying job that the worker has pinned, but never gets.
@pytest.mark.parametrize("seed", [*range(10), 1017])
def test_moved_jobs_end_as_on_their_own_nodes(seed: int) -> None:
    fleet_story.play(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_no_fault_loses_a_job_that_starts_early(seed: int) -> None:
    backlog_story.play(seed)

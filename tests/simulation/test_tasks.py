"""A few seeds of the story of tasks."""

import pytest

from tests.simulation.task_stories import run_story


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_tasks_survive_faults(seed: int) -> None:
    run_story(seed)

"""Compares ``concurrency=`` and ``@job`` with their models: ``python -m tests.simulation.jobs --count 300``."""

import sys

from tests.seed_runs import run_seeds

from . import backlog_story, fleet_story, function_story, story


def play(seed: int) -> None:
    story.play(seed)
    function_story.play(seed)
    fleet_story.play(seed)
    backlog_story.play(seed)


if __name__ == "__main__":
    sys.exit(run_seeds(play, __doc__))

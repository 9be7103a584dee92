"""Compares the queue behind ``concurrency=`` with a model: ``python -m tests.simulation.jobs --count 300``."""

import sys

from tests.seed_runs import run_seeds

from .story import play

if __name__ == "__main__":
    sys.exit(run_seeds(play, __doc__))

"""Checks `follow` and `presence` against their model for many seeds: ``python -m tests.simulation.rooms``."""

import sys

from tests.seed_runs import run_seeds

from .story import play

if __name__ == "__main__":
    sys.exit(run_seeds(play, __doc__))

"""Runs many seeds of the LAN story: ``python -m tests.lan --first 0 --count 1000``. Exits with 1 if one fails."""

import sys

from tests.seed_runs import run_seeds

from .story import check

if __name__ == "__main__":
    sys.exit(run_seeds(check, __doc__))

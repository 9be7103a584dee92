"""Runs many seeds of generated trees: ``python -m tests.simulation.trees --first 0 --count 1000``."""

import sys

from tests.seed_runs import run_seeds

from . import mass_loss, spreading, story


def check(seed: int) -> None:
    """Run a seed of the tree story, twice. Odd seeds also spread a tree, and every fourth loses three or more hosts."""
    story.check(seed)
    story.check(seed, replaces_supervisors=True)
    if seed % 2:
        spreading.check(seed)
    if seed % 4 == 0:
        mass_loss.check(seed)


if __name__ == "__main__":
    sys.exit(run_seeds(check, __doc__))

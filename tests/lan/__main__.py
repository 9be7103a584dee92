"""Runs many seeds of the LAN stories: ``python -m tests.lan --first 0 --count 1000``. Exits with 1 if one fails."""

import sys

from tests.seed_runs import run_seeds

from .device_story import check_devices
from .lone_story import check_lone_start
from .story import check


def check_all(seed: int) -> None:
    check(seed)
    check_devices(seed)
    check_lone_start(seed)


if __name__ == "__main__":
    sys.exit(run_seeds(check_all, __doc__))

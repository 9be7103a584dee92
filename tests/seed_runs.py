"""The command line of the stories that run many seeds."""

from __future__ import annotations

import argparse
import gc
import os
import time
import traceback
from collections.abc import Callable
from unittest import mock


def run_seeds(check: Callable[[int], object], description: str | None) -> int:
    """Check the seeds that ``--first`` and ``--count`` name, and print those that fail. Return the exit code."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=1000)
    options, failed = parser.parse_args(), list[int]()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    for seed in range(options.first, options.first + options.count):
        try:
            # A simulation collects garbage, and need not scan the modules again, or what earlier seeds have left.
            with mock.patch.object(gc, "unfreeze"):
                check(seed)
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed}:", *traceback.format_exception(error, limit=-2), flush=True)
        if (done := seed + 1 - options.first) % 25 == 0 or done == options.count:
            print(f"{done - len(failed)} of {done} seeds are clean, in {time.process_time():.0f} s", flush=True)
    print(*(["failed:", *failed] if failed else []))
    return 1 if failed else 0

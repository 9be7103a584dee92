"""Runs many seeds of generated trees: ``python -m tests.trees --first 0 --count 1000``. Exits with 1 if one fails."""

from __future__ import annotations

import argparse
import os
import sys
import time
import traceback

from .story import check


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=1000)
    options, failed = parser.parse_args(), list[int]()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    for seed in range(options.first, options.first + options.count):
        try:
            check(seed)
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed}:", *traceback.format_exception(error, limit=-2), flush=True)
        if (done := seed + 1 - options.first) % 25 == 0 or done == options.count:
            print(f"{done - len(failed)} of {done} seeds are clean, in {time.process_time():.0f} s", flush=True)
    print(*(["failed:", *failed] if failed else []))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

"""Compares the queue behind ``concurrency=`` with a model: ``python -m tests.jobs --first 0 --count 300``."""

from __future__ import annotations

import argparse
import sys
import traceback

from .story import play


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=20, help="the number of seeds")
    options = parser.parse_args()
    failures = 0
    for seed in range(options.first, options.first + options.count):
        try:
            play(seed)
        except Exception:
            failures += 1
            traceback.print_exc(limit=-2, file=sys.stdout)
            print(f"replay: python -m tests.jobs --first {seed} --count 1", flush=True)
    print(f"{options.count} seeds, {failures} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

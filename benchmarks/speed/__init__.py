"""Measure what applications do, with default settings: ``python -m benchmarks speed [PART ...]``."""

from benchmarks.comparison import run_parts


def main(arguments: list[str]) -> int:
    return run_parts("speed", arguments)

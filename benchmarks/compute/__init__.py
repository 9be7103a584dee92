"""Measure tasks and shared objects beside their peers: ``python -m benchmarks compute [PART ...]``."""

from ._comparison import run_parts


def main(arguments: list[str]) -> int:
    return run_parts("compute", arguments)

"""A pytest plugin that chooses the seeds of generated tests.

A test is *generated* if its parameter ``seed`` is a `range` or starts with three consecutive numbers, as with
``@pytest.mark.parametrize("seed", range(20))``. It must pass with any seed. Seeds that follow the range were chosen by
hand, and so were all seeds of any other test.

``--few-seeds`` shortens each range to three seeds, for `.ci/full`.
``--first-seed N --seed-count K`` runs only the generated tests, with those seeds, for `.ci/search`.
"""

from __future__ import annotations

from typing import Any

import pytest

FEW = 3


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--few-seeds", action="store_true", help="run three seeds of each range; see tests/seeds.py")
    parser.addoption("--first-seed", type=int, metavar="N", help="run only generated tests, from this seed on")
    parser.addoption("--seed-count", type=int, default=1, metavar="K", help="how many seeds --first-seed runs")


@pytest.hookimpl(tryfirst=True)  # before pytest reads the marks
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Replace the seeds of a generated test."""
    options = metafunc.config.option
    if options.first_seed is None and not options.few_seeds:
        return
    marks = metafunc.definition.own_markers
    for index, mark in enumerate(marks):
        length = _range_length(mark)
        if not length:
            continue
        if options.first_seed is None:
            listed = list(mark.args[1])
            seeds = listed[: min(FEW, length)] + listed[length:]
        else:
            numbers = range(options.first_seed, options.first_seed + options.seed_count)
            # An unknown seed may need the time limit of a slow test.
            seeds = [pytest.param(number, marks=pytest.mark.slow) for number in numbers]
        marks[index] = pytest.mark.parametrize("seed", seeds).mark


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With ``--first-seed``, leave out the tests that are not generated."""
    if config.option.first_seed is not None:
        items[:] = [item for item in items if any(_range_length(mark) for mark in item.own_markers)]


def _range_length(mark: pytest.Mark) -> int:
    """Return how many consecutive seeds a mark starts with, or 0 if its test is not generated."""
    if mark.name != "parametrize" or mark.args[0] != "seed":
        return 0
    if isinstance(mark.args[1], range):
        return len(mark.args[1])
    seeds = [_number_of(parameter) for parameter in mark.args[1]]
    for index, seed in enumerate(seeds):
        if seed != seeds[0] + index:
            return index if index >= FEW else 0
    return len(seeds) if len(seeds) >= FEW else 0


def _number_of(parameter: Any) -> int:
    """Unwrap a ``pytest.param``."""
    number: int = parameter if isinstance(parameter, int) else parameter.values[0]
    return number

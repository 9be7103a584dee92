"""``pytest --cpu-times FILE`` records what each test costs. ``sort -rn FILE | head -20`` shows the dearest.

Elapsed time says little, because many tests mostly wait. A child process counts for the test during which it ends, so
a shared server counts for the last test that uses it.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=Path, metavar="FILE", help="append each test's CPU seconds to FILE")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    before = _cpu_seconds()
    result = yield
    if file := item.config.getoption("--cpu-times"):
        with (item.config.invocation_params.dir / file).open("a", encoding="utf-8") as lines:
            lines.write(f"{_cpu_seconds() - before:.2f} {item.nodeid}\n")
    return result


def _cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system

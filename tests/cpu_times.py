"""``pytest --cpu-times FILE`` records what each test costs. ``sort -rn FILE | head -20`` shows the dearest.

Elapsed time says little, because many tests mostly wait. A child process counts for the test during which it ends. The
shared servers end after a worker's last test, and get a line of their own.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path

import pytest

_TEARDOWN_BEGAN = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=Path, metavar="FILE", help="append each test's CPU seconds to FILE")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    began = _cpu_seconds()
    result = yield
    ended = _cpu_seconds()
    if nextitem is None:
        teardown_began = item.stash.get(_TEARDOWN_BEGAN, ended)
        _record(item.config, teardown_began - began, item.nodeid)
        _record(item.config, ended - teardown_began, "shared-servers")
    else:
        _record(item.config, ended - began, item.nodeid)
    return result


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    item.stash[_TEARDOWN_BEGAN] = _cpu_seconds()


def _record(config: pytest.Config, seconds: float, name: str) -> None:
    if file := config.getoption("--cpu-times"):
        with (config.invocation_params.dir / file).open("a", encoding="utf-8") as lines:
            lines.write(f"{seconds:.2f} {name}\n")


def _cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system

"""A pytest plugin that runs inside a release's tests: it keeps the chosen ones, and notes how each ends.

It is copied beside them, so it imports nothing from this checkout. `CHOSEN` names a JSON file with the names of the
tests. Each outcome is appended to `OUTCOMES` at once, so that a crash loses none.
"""

from __future__ import annotations

import functools
import importlib
import json
import os
import re
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

CHOSEN, OUTCOMES = "RELEASED_CHOSEN", "RELEASED_OUTCOMES"

LIMIT = 240
"""Seconds for each test, whatever its release allowed."""


def private(module: str, name: str) -> Any:
    """Return what a test imported from a private module, wherever it is now, or a stand-in if it is gone.

    So a file's tests of the public API still run after its other tests have lost their subject.
    """
    # A name such as `run` exists in several places. It has most likely moved into a subpackage of its old one.
    candidates = sorted(_places().get(name, ()), key=lambda place: not place.startswith(module))
    for place in (module, *candidates):
        try:
            return getattr(__import__(place, fromlist=[name]), name)
        except ImportError, AttributeError:
            continue
    return stand_in(f"the private name {module}.{name}, which is gone")


def stand_in(why: str) -> Any:
    """Return an object that lets a module be imported, and says `why` in the failure of a test that needs it."""
    return mock.MagicMock(name=why)


@functools.cache
def _places() -> dict[str, list[str]]:
    """Return the modules that define each name, or that have a module of this name."""
    package = Path(importlib.import_module("ringcast").__path__[0])
    places: dict[str, list[str]] = {}
    for part in ("security", "runtime", "actors", "discovery", "legacy", "_timing"):
        for file in sorted((package / part).rglob("*.py")):
            module = ".".join(("ringcast", *file.relative_to(package).with_suffix("").parts))
            defined = re.findall(r"^(?:class |def |async def )?(\w+)(?:[(:]| =)", file.read_text("utf-8"), re.MULTILINE)
            for name in defined:
                places.setdefault(name, []).append(module)
            places.setdefault(file.stem, []).append(module.rpartition(".")[0])
    return places


@functools.cache
def _chosen(file: str = os.environ.get(CHOSEN, "")) -> set[str]:
    return set(json.loads(Path(file).read_text("utf-8")))


def _name_of(node_id: str) -> str:
    return node_id if node_id in _chosen() else node_id.partition("[")[0]


def _note(name: str, outcome: str, said: str = "", file: str = os.environ.get(OUTCOMES, "")) -> None:
    with Path(file).open("a", encoding="utf-8") as outcomes:
        outcomes.write(json.dumps([name, outcome, said]) + "\n")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if _name_of(item.nodeid) in _chosen()]
    for item in items:
        item.add_marker(pytest.mark.timeout(LIMIT), append=False)
        _note(_name_of(item.nodeid), "collected")


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if not report.passed:
        for name in _chosen():
            if name.startswith(f"{report.nodeid}::"):
                _note(name, report.outcome, report.longreprtext)


def pytest_runtest_logstart(nodeid: str) -> None:
    _note(_name_of(nodeid), "begun")


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if not report.passed and not hasattr(report, "wasxfail"):
        _note(_name_of(report.nodeid), report.outcome, report.longreprtext)
    if report.when == "teardown":
        _note(_name_of(report.nodeid), "ended")

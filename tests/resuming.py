"""Lets a long stage of `.ci/full` resume with the tests that have not passed yet."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest


def read_passed(file: Path) -> set[str]:
    """Return the names of the tests that have passed so far."""
    if not file.exists():
        return set()
    return {json.loads(line) for line in file.read_text("utf-8").splitlines()}


def record_passed(file: Path, tests: Iterable[str]) -> None:
    """Add names to the file at once, so that an interruption does not lose them."""
    with file.open("a", encoding="utf-8") as lines:
        lines.writelines(json.dumps(test) + "\n" for test in tests)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--passed", type=Path, metavar="FILE", help="omit the tests in FILE, and add those that pass")


def pytest_configure(config: pytest.Config) -> None:
    if file := config.getoption("--passed"):
        config.pluginmanager.register(_Resumption(config, file.resolve()))


class _Resumption:
    """The hooks behind ``--passed``."""

    def __init__(self, config: pytest.Config, file: Path) -> None:
        self._file = file
        # Only the controller reads the file: a worker that replaces a crashed one must collect the same tests.
        from_controller: dict[str, Any] | None = getattr(config, "workerinput", None)
        self._is_worker = from_controller is not None
        self._passed_before: set[str] = from_controller["passed"] if from_controller else read_passed(file)
        self._not_passed: set[str] = set()
        self._has_omitted = False

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["passed"] = self._passed_before

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        remaining = [item for item in items if item.nodeid not in self._passed_before]
        self._has_omitted = len(remaining) < len(items)
        getattr(config, "workeroutput", {})["has_omitted"] = self._has_omitted
        items[:] = remaining

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._has_omitted |= getattr(node, "workeroutput", {}).get("has_omitted", False)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self._is_worker:
            return
        if not report.passed:
            self._not_passed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._not_passed:
            record_passed(self._file, [report.nodeid])

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Accept a run without tests only if all of them have passed before."""
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._has_omitted:
            session.exitstatus = pytest.ExitCode.OK

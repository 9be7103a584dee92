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
        self._failed_files: set[str] = set()

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["passed"] = self._passed_before

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        remaining = [item for item in items if item.nodeid not in self._passed_before]
        # If none remains, the last run has failed as a whole, as with a leak that shows at its end. So it is repeated.
        if remaining:
            items[:] = remaining

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test_file = _file_of(report.nodeid)
        if self._is_worker or test_file in self._failed_files:
            return
        if report.failed:
            # The cause may be another test that shares a fixture, so the whole file must run again.
            self._failed_files.add(test_file)
            others = [test for test in read_passed(self._file) if _file_of(test) != test_file]
            self._file.unlink(missing_ok=True)
            record_passed(self._file, others)
        elif report.when == "teardown":
            record_passed(self._file, [report.nodeid])


def _file_of(test: str) -> str:
    return test.partition("::")[0]

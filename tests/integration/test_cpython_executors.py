"""CPython's own tests for executors, loaded from an installed interpreter's `test` package."""

from __future__ import annotations

import importlib
import multiprocessing
import os
import sys
import sysconfig
import time
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Executor, NodeConfig
from ringcast.runtime.tasks.functions import by_value
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

PACKAGE = "test.test_concurrent_futures"
WORKERS = 5
SUITES = {
    "executor": "ExecutorTest",
    "test_wait": "WaitTests",
    "test_as_completed": "AsCompletedTests",
    "test_shutdown": "ExecutorShutdownTest",
}
EXCEPTIONS = {
    "test_max_workers_negative": "the cluster decides the number of workers",
    "test_interpreter_shutdown": "its script imports the executor from concurrent.futures",
    "test_submit_after_interpreter_shutdown": "its script imports the executor from concurrent.futures",
    "test_hang_gh83386": "its script imports the executor from concurrent.futures",
}
ATTEMPTS = 3
"""Several of the tests race against a sleep, which a busy machine can lose."""


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    test, support = pytest.importorskip("test"), pytest.importorskip("test.support")
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    folders = [Path(sysconfig.get_path("stdlib"), "test"), *sorted(pyenv.glob("versions/3.1[123].*/lib/*/test"))]
    found = [str(folder) for folder in folders if (folder / "test_concurrent_futures/executor.py").is_file()]
    if not found:
        pytest.skip(f"neither this interpreter nor one of pyenv has the package {PACKAGE}")
    options: dict[str, Any] = {"discovery": [], "hosts": [], "config": NodeConfig(task_slots=WORKERS)}
    with pytest.MonkeyPatch.context() as patch, Executor(cluster=new_cluster(), **options) as executor:
        patch.setattr(test, "__path__", [*test.__path__, found[0]])
        patch.setattr(support, "Py_GIL_DISABLED", getattr(support, "Py_GIL_DISABLED", False), raising=False)
        list(executor.map(time.sleep, [0.2] * WORKERS))
        yield executor


@pytest.mark.parametrize("module", SUITES)
def test_cpythons_executor_tests_pass(module: str, pool: Executor) -> None:
    class OnTheCluster(unittest.TestCase):
        worker_count = WORKERS

        def executor_type(self, *args: object, **options: object) -> Any:
            return pool.node.executor()

        def create_event(self) -> Any:
            return self.enterContext(multiprocessing.get_context("spawn").Manager()).Event()

        def setUp(self) -> None:
            self.executor = self.executor_type()
            self.addCleanup(self.executor.shutdown)
            self.addCleanup(self.executor.abort)

    case: Any = type(
        module, (getattr(importlib.import_module(f"{PACKAGE}.{module}"), SUITES[module]), OnTheCluster), {}
    )
    names = [name for name in unittest.defaultTestLoader.getTestCaseNames(case) if name not in EXCEPTIONS]
    assert len(names) >= 4
    problems = dict.fromkeys(names, "")
    with by_value([name for name in sys.modules if name.startswith(PACKAGE)]):
        for _ in range(ATTEMPTS):
            result = unittest.TestSuite(map(case, problems)).run(unittest.TestResult())
            problems = {
                getattr(it, "test_case", it)._testMethodName: text for it, text in result.errors + result.failures
            }
            assert result.skipped == []
    assert not problems, "\n".join(problems.values())

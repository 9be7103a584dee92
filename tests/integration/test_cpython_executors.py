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
from ringcast.runtime.workers.packing.functions import by_value
from tests.integration.outside_suites import exceptions
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

PACKAGE = "test.test_concurrent_futures"
WORKERS = 5
SUITES = {
    "ProcessPoolExecutorTest": "test_process_pool",
    "WaitTests": "test_wait",
    "AsCompletedTests": "test_as_completed",
    "ExecutorShutdownTest": "test_shutdown",
    "InitializerMixin": "test_init",
    "FailingInitializerMixin": "test_init",
    "ExecutorDeadlockTest": "test_deadlock",
}
ATTEMPTS = 3
"""Several of the tests race against a sleep, which a busy machine can lose."""

OUR_EXECUTOR = """
import functools, os, ringcast
os.environ["RINGCAST_LOG"] = "error"
executor_type = functools.partial(ringcast.Executor, cluster=f"suite-{os.getpid()}", discovery=[])
"""
OUR_FUNCTION = "import time\ndef sleep_and_print(seconds, text): time.sleep(seconds), print(text)"


def never_skip(*why: object, **when: object) -> object:
    return unittest.skipIf(False, "")


def once(*limit: object) -> list[None]:
    return [None]


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    test, support = pytest.importorskip("test"), pytest.importorskip("test.support")
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    others = sorted(pyenv.glob("versions/3.1[123].*/lib/*/test"), reverse=True)
    folders = [Path(sysconfig.get_path("stdlib"), "test"), *others]
    found = [str(folder) for folder in folders if (folder / "test_concurrent_futures/executor.py").is_file()]
    if not found:
        pytest.skip(f"neither this interpreter nor one of pyenv has the package {PACKAGE}")
    options: dict[str, Any] = {"discovery": [], "hosts": [], "config": NodeConfig(task_slots=WORKERS)}
    with pytest.MonkeyPatch.context() as patch, Executor(cluster=new_cluster(), **options) as executor:
        patch.setattr(test, "__path__", [*test.__path__, found[0]])
        patch.setattr(support, "Py_GIL_DISABLED", getattr(support, "Py_GIL_DISABLED", False), raising=False)
        for name in ("requires_gil_enabled", "skip_if_sanitizer"):  # the tests may be of a newer Python
            patch.setattr(support, name, never_skip, raising=False)
        patch.setattr(support, "sleeping_retry", getattr(support, "sleeping_retry", once), raising=False)
        list(executor.map(time.sleep, [0.2] * WORKERS))
        yield executor


@pytest.mark.parametrize("suite", SUITES)
def test_cpythons_executor_tests_pass(suite: str, pool: Executor, monkeypatch: pytest.MonkeyPatch) -> None:
    module = importlib.import_module(f"{PACKAGE}.{SUITES[suite]}")

    class OnTheCluster(unittest.TestCase):
        worker_count = WORKERS
        executor_kwargs: Any = {}  # noqa: RUF012

        def executor_type(self, max_workers: int, mp_context: object = None, **options: Any) -> Any:
            return pool.node.executor(max_workers, **options)

        def get_context(self) -> Any:
            return multiprocessing.get_context("spawn")

        def create_event(self) -> Any:
            return self.enterContext(self.get_context().Manager()).Event()

        def setUp(self) -> None:
            self.executor = self.executor_type(self.worker_count, **self.executor_kwargs)
            self.addCleanup(self.executor.shutdown)
            self.addCleanup(self.executor.abort)

    def run_script(flag: str, text: str) -> object:
        """Run one of the suite's scripts, which import the executor and a function by name."""
        text = text.replace("from concurrent.futures import executor_type", f"exec({OUR_EXECUTOR!r})")
        text = text.replace(f"from {module.__name__} import sleep_and_print", f"exec({OUR_FUNCTION!r})")
        return importlib.import_module("test.support.script_helper").assert_python_ok(flag, text)

    monkeypatch.setattr(module, "assert_python_ok", run_script, raising=False)
    mixin, replaced = getattr(module, suite), getattr(module, "ExecutorMixin", None)
    if replaced is not None:  # the tests of initializers derive from the suite's own set-up
        for name in ("setUp", "tearDown"):
            monkeypatch.delattr(replaced, name)
    case: Any = type(suite, (mixin, OnTheCluster), {})
    names = [name for name in unittest.defaultTestLoader.getTestCaseNames(case) if name not in exceptions("CPython")]
    assert names
    problems = dict.fromkeys(names, "")
    with by_value([name for name in sys.modules if name.startswith(PACKAGE)]):  # workers may run another Python's
        for _ in range(ATTEMPTS):
            result = unittest.TestSuite(map(case, problems)).run(unittest.TestResult())
            problems = {
                getattr(it, "test_case", it)._testMethodName: text for it, text in result.errors + result.failures
            }
            assert [why for _, why in result.skipped if "Windows" not in why] == []
    assert not problems, "\n".join(problems.values())

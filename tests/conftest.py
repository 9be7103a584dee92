"""Set-up shared by all tests: the `slow` and `alone` markers, garbage collection, and isolation between tests."""

from __future__ import annotations

import functools
import gc
import importlib
import os
import re
import sys
import warnings
from collections.abc import Generator, Iterator
from contextvars import Context
from pathlib import Path
from typing import Any, cast
from unittest import mock

import pytest
from hypothesis import HealthCheck, settings
from pytest_asyncio import is_async_test

from ringcast.actors import actor as actors
from ringcast.logger import load
from ringcast.runtime.checkpoints.folders import default_root, remove_unused_folders
from ringcast.runtime.jobs.definition import defined_jobs
from ringcast.runtime.logs.setup import set_up_logs
from ringcast.security import secret
from ringcast.system.mounts import mount_of
from tests import cpu_times, resuming, seeds, thirds
from tests.halves import is_in_half, runs_on_every_python
from tests.servers import turn

# The time that an example takes depends on the machine's load. Where the variable CI is set, Hypothesis would
# derandomize by default, and so ignore the seeds of .ci/search.
settings.register_profile("ringcast", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("ringcast")
# `--hypothesis-profile=fixed` draws the same examples in each run, so that only a change can turn .ci/run red.
settings.register_profile("fixed", settings.get_profile("ringcast"), derandomize=True)

_SLOW_TEST_LIMIT = 1200
"""Seconds. Generous, because the machine may be busy."""

_IS_WORKER = "PYTEST_XDIST_WORKER" in os.environ
"""Whether this is one of several processes that run tests."""

_TEST_CODE = ("tests.", "benchmarks.")
_IMPORT = re.compile(r"^ *(?:from ([\w.]+) )?import (\([^)]*|.*)", re.MULTILINE)


class _WithoutGil:
    """Makes a run on free-threaded Python as strict as any other, and checks that it is one."""

    def pytest_collection_finish(self) -> None:
        """Make warnings errors in handlers too. Here pytest's own filters hold only in the context of the test."""
        Context().run(warnings.simplefilter, "error")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self) -> Generator[None, object, object]:
        """Check after each test, because any import may switch the GIL on."""
        result = yield
        is_gil_on = sys._is_gil_enabled()
        assert not is_gil_on, "the GIL is on: use free-threaded Python, and set PYTHON_GIL=0"
        return result


class _OnUvloop:
    """Runs the async tests on uvloop, as uvicorn and `ringcast.run` do with a node if it is installed."""

    def pytest_asyncio_loop_factories(self) -> dict[str, Any]:
        return {"uvloop": importlib.import_module("uvloop").new_event_loop}

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Keep only those, except the ones for code that always has asyncio's own loop."""
        others = (
            "tests/unit/discovery/transport/",  # the membership's thread
            "tests/integration/test_multicast.py",
            "tests/unit/runtime/cli/test_worker_signals.py",  # the supervisor of `up --workers`
        )
        items[:] = [item for item in items if is_async_test(item) and not item.nodeid.startswith(others)]


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the options with which the scripts in .ci/ select tests."""
    pluginmanager.register(seeds)
    pluginmanager.register(thirds)
    pluginmanager.register(resuming)
    pluginmanager.register(cpu_times)
    parser.addoption("--every-python", action="store_true", help="run only the tests that every Python version gets")
    parser.addoption("--half", type=int, choices=(1, 2), help="run about half of the tests; see tests/halves.py")
    parser.addoption("--uvloop", action="store_true", help="run only the async tests, on uvloop")
    parser.addoption("--without-gil", action="store_true", help="fail if the GIL is on; see also tests/halves.py")


def pytest_configure(config: pytest.Config) -> None:
    """Apply ``--uvloop`` and ``--without-gil``, and silence a false alarm."""
    if config.getoption("--uvloop"):
        config.pluginmanager.register(_OnUvloop())
    if config.getoption("--without-gil"):
        config.pluginmanager.register(_WithoutGil())
    # Hypothesis looks for the owner of its own generator, and cannot see frozen objects.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Apply ``--every-python``. In a quick run, skip wholly slow files, whose imports may be heavy or missing."""
    if not collection_path.match("test_*.py"):
        return None
    without_gil: bool = config.getoption("--without-gil")
    if config.getoption("--every-python") and not runs_on_every_python(collection_path, without_gil=without_gil):
        return True
    if config.getoption("markexpr") != "not slow":
        return None
    source = collection_path.read_bytes()
    return b"\npytestmark = pytest.mark.slow" in source or b"\npytestmark = [pytest.mark.slow" in source or None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hide imported modules from the garbage collector. Scanning them would pause a test for tenths of a second."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.collect()
        gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _stay_frozen() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    """Skip the `gc.unfreeze` that ends each simulation, so that the next one need not scan the whole heap.

    A simulation collects garbage before it freezes, so only what outlives a test stays hidden.
    """
    with mock.patch.object(gc, "unfreeze"):
        yield


@pytest.fixture(scope="module", autouse=True)
def _only_its_own_actors(request: pytest.FixtureRequest) -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    """Hide the actor classes and jobs of test code that this file does not import, as if it ran alone.

    A node hosts every class in its process. With the hundreds of a whole run, that is most of what a short test costs.
    """
    own: set[str] = set()
    file: str = cast(Any, request).module.__name__
    waiting = {file, *(name for name in sys.modules if name.endswith(".conftest"))}
    while waiting:
        own |= waiting
        waiting = {name for module in waiting for name in _imports_of(module)} - own
    hidden = [cls for cls in actors._defined if cls.__module__.startswith(_TEST_CODE) and cls.__module__ not in own]
    for cls in hidden:
        actors.forget_class(cls)
    # A node checks the schedules of all jobs, which shifts the timing of a simulation.
    hidden_jobs = {name: job for name, job in defined_jobs.items() if job.actor_class in hidden}
    for name in hidden_jobs:
        del defined_jobs[name]
    yield
    actors._defined.update(hidden)
    defined_jobs.update(hidden_jobs)


@functools.cache
def _imports_of(name: str) -> set[str]:
    """Return the names of test code in a module's ``from`` and ``import`` statements. Not all of them are modules."""
    module = sys.modules.get(name)
    if module is None or not getattr(module, "__file__", None):
        return set()
    found: set[str] = set()
    for source, names in _IMPORT.findall(Path(str(module.__file__)).read_text("utf-8")):
        dots = len(source) - len(source.lstrip("."))
        base = ".".join([*name.split(".")[:-dots], source[dots:]]).strip(".")
        found |= {base, *(f"{base}.{part}".lstrip(".") for part in re.findall(r"[\w.]+", names))}
    return {each for each in found if each.startswith(_TEST_CODE)}


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply ``--half``, give slow tests a longer time limit, and put `alone` tests last, where they block few."""
    if half := config.getoption("--half"):
        items[:] = [item for item in items if is_in_half(item.nodeid, half)]
    for item in items:
        if item.get_closest_marker("slow") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(_SLOW_TEST_LIMIT))
    if _IS_WORKER:
        items.sort(key=_runs_alone)


@pytest.hookimpl(wrapper=True, tryfirst=True)  # the wait does not count towards the time limit
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Hold a lock across workers during each test: exclusive for a test marked `alone`, otherwise shared."""
    if not _IS_WORKER:
        return (yield)
    with turn(__file__, shared=not _runs_alone(item)):
        return (yield)


def _runs_alone(item: pytest.Item) -> bool:
    return item.get_closest_marker("alone") is not None


@pytest.fixture(scope="session", autouse=True)
def _data_of_the_tests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("data")
        patch.setenv("XDG_DATA_HOME", str(folder))
        mount = mount_of(folder)
        if mount is not None and (mount.is_container_layer or mount.is_scratch):
            patch.setenv("DEVCONTAINER", "true")  # or the nodes of the tests would refuse their default store
        for name in ("RINGCAST_SECRET", "RINGCAST_SECRET_FILE"):
            patch.delenv(name, raising=False)
        yield


@pytest.fixture(scope="session", autouse=True)
def _quick_tests_cover_one_process(pytestconfig: pytest.Config) -> None:  # pyright: ignore[reportUnusedFunction]
    """Measure no coverage in the processes that quick tests start: each would parse the whole package again."""
    if pytestconfig.getoption("markexpr") == "not slow":
        os.environ.pop("COVERAGE_PROCESS_CONFIG", None)


@pytest.fixture(autouse=True)
def _no_checkpoints_of_another_test(_data_of_the_tests: None) -> None:  # pyright: ignore[reportUnusedFunction]
    remove_unused_folders(default_root())


@pytest.fixture(autouse=True)
def _no_secret_of_another_test(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    """Forget the secret that a process remembers once it has taken it out of its environment."""
    monkeypatch.setattr(secret, "_taken", {})
    os.environ.pop("RINGCAST_REMOVED_SECRET", None)


@pytest.fixture(scope="session", autouse=True)
def _logs_of_a_node() -> None:  # pyright: ignore[reportUnusedFunction]
    """Configure logging before any test captures it: structlog's default takes 0.1 s to render a traceback."""
    load()
    set_up_logs(whole_process=True)

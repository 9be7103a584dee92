"""Set-up shared by all tests: the `slow` and `alone` markers, garbage collection, and a private data folder."""

from __future__ import annotations

import fcntl
import gc
import os
from collections.abc import Generator, Iterator
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import HealthCheck, settings

from ringcast.logger import load
from ringcast.runtime.logs.setup import set_up_logs
from ringcast.security import secret

# The time that an example takes depends on the machine's load.
settings.register_profile("ringcast", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("ringcast")

_SLOW_TEST_LIMIT = 1200
"""Seconds. Generous, because CI runs some slow tests at idle priority."""

_IS_WORKER = "PYTEST_XDIST_WORKER" in os.environ
"""Whether this is one of several processes that run tests."""


def pytest_configure(config: pytest.Config) -> None:
    """Silence a false alarm: Hypothesis looks for the owner of its own generator, and cannot see frozen objects."""
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a wholly slow file in a quick run: its imports may be heavy, or not installed."""
    if config.getoption("markexpr") != "not slow" or not collection_path.match("test_*.py"):
        return None
    return b"\npytestmark = pytest.mark.slow" in collection_path.read_bytes() or None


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


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give slow tests their longer time limit, and run those marked `alone` last, when they block few others."""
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
    with Path(__file__).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if _runs_alone(item) else fcntl.LOCK_SH)
        return (yield)


def _runs_alone(item: pytest.Item) -> bool:
    return item.get_closest_marker("alone") is not None


@pytest.fixture(scope="session", autouse=True)
def _data_of_the_tests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_DATA_HOME", str(tmp_path_factory.mktemp("data")))
        for name in ("RINGCAST_SECRET", "RINGCAST_SECRET_FILE"):
            patch.delenv(name, raising=False)
        yield


@pytest.fixture(autouse=True)
def _no_secret_of_another_test(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    """Forget the secret that a process remembers once it has taken it out of its environment."""
    monkeypatch.setattr(secret, "_taken", {})


@pytest.fixture(scope="session", autouse=True)
def _logs_of_a_node() -> None:  # pyright: ignore[reportUnusedFunction]
    """Configure logging before any test captures it: structlog's default takes 0.1 s to render a traceback."""
    load()
    set_up_logs(whole_process=True)

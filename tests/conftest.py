"""What all tests share.

A data folder of their own, so that no test makes a secret in the user's home; and the machine: tests run in several
processes (`make test`), and those that are marked `alone`, since they look at the clock, run last and one at a time.
"""

from __future__ import annotations

import fcntl
import gc
import os
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from ringcast.logger import load
from ringcast.runtime.logs.setup import set_up_logs
from ringcast.security import secret

settings.register_profile("ringcast", deadline=None)  # how long an example takes says how busy the machine is
settings.load_profile("ringcast")

_SEVERAL = "PYTEST_XDIST_WORKER" in os.environ
"""Whether this is one of several processes that run tests."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put tests that run alone behind all others, so that nobody waits for them."""
    if _SEVERAL:
        items.sort(key=_runs_alone)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Share the machine with the tests of the other processes, or have it alone."""
    if not _SEVERAL:
        return (yield)
    with Path(__file__).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if _runs_alone(item) else fcntl.LOCK_SH)
        if _runs_alone(item):
            gc.collect()  # now, and not while it looks at the clock: by then there is much to look through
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
    """Else whoever captures logs before the first node leaves structlog's own way: 0.1 s for a traceback."""
    load()
    set_up_logs()

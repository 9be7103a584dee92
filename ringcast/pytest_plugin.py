"""The plugin for pytest: which seeds simulated tests run with, and a data folder for tests.

pytest --ringcast-seeds=100                     each test of `ringcast.testing.simulated`, a hundred times
pytest --ringcast-seed=17 -k test_of_that_name  the one that has failed, as it has failed

A node that is told nothing else keeps its secret and the state of its durable actors in the data folder of its user,
where the user's services have theirs. So for as long as tests run another folder takes its place, for this process and
those that it starts. Each test begins with empty stores there. What a test names itself, by an argument or a variable,
is used as it is named; and nodes of one run of tests may share a store, whether they are of one cluster or not.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

_FOLDER, _GROUP = "RINGCAST_TEST_DATA", "RINGCAST_GROUP"
_before = pytest.StashKey[dict[str, str | None]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Take the options."""
    group = parser.getgroup("ringcast", "simulated clusters")
    group.addoption(
        "--ringcast-seeds",
        type=int,
        default=1,
        metavar="N",
        help="run each @simulated test with N seeds, each of which is another interleaving (default: 1)",
    )
    group.addoption("--ringcast-seed", type=int, default=0, metavar="S", help="the first of the seeds (default: 0)")


def pytest_configure(config: pytest.Config) -> None:
    """Have a data folder for this run's nodes; of processes that share the tests each has its own."""
    from ringcast.errors import ConfigError

    from .security.private import INSTEAD, usual_data

    config.stash[_before] = {name: os.environ.get(name) for name in (_FOLDER, _GROUP)}
    folder = Path(tempfile.mkdtemp(prefix="ringcast-tests-"))
    with contextlib.suppress(ConfigError):  # a user without a home has no folder to keep tests away from
        (folder / INSTEAD).write_text(str(usual_data()), "utf-8")
    os.environ[_FOLDER] = str(folder)
    if not (hasattr(config, "workerinput") and _GROUP in os.environ):  # else the process that shares them out has it
        os.environ[_GROUP] = folder.name


def pytest_unconfigure(config: pytest.Config) -> None:
    """Take the folder away."""
    before = config.stash.get(_before, None)
    if before is None:
        return
    shutil.rmtree(os.environ[_FOLDER], ignore_errors=True)
    for name, value in before.items():
        os.environ.pop(name, None)
        if value is not None:
            os.environ[name] = value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None, None, None]:
    """Forget what the test has stored without naming a store, unless a node still uses it: a fixture's, maybe."""
    try:
        return (yield)
    finally:
        state = Path(os.environ.get(_FOLDER, ""), "state")
        if os.environ.get(_FOLDER) and state.is_dir():
            from .runtime.durable.file_locks import is_used

            with contextlib.suppress(OSError):  # a process that stands still has them: the next test looks again
                if not any(is_used(store) for store in state.glob("*.db")):
                    shutil.rmtree(state, ignore_errors=True)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Make one test of each seed."""
    if getattr(metafunc.function, "is_ringcast_simulated", False):
        first, count = metafunc.config.getoption("ringcast_seed"), metafunc.config.getoption("ringcast_seeds")
        seeds = range(first, first + count)
        metafunc.parametrize("ringcast_seed", seeds, ids=[f"seed {seed}" for seed in seeds])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> object:
    """Say how a failure is replayed."""
    try:
        return (yield)
    except Exception as error:
        callspec = getattr(item, "callspec", None)
        seed = None if callspec is None else callspec.params.get("ringcast_seed")
        if seed is not None:
            error.add_note(f"replay it with: pytest {item.nodeid.partition('[')[0]} --ringcast-seed={seed}")
        raise

"""The pytest plugin: a node as a fixture, seeds for simulated tests, and an isolated data folder.

pytest --ringcast-seeds=100                     run each `ringcast.testing.simulated` test with 100 seeds
pytest --ringcast-seed=17 -k test_of_that_name  replay a failure

By default a node keeps its secret, durable state and checkpoints in the user's data folder, which real services also
use. During a test run a temporary folder replaces it, for this process and its children, and each test starts afresh.
Locations that a test sets by argument or environment variable are used unchanged. Nodes of one test run may share a
store even if they belong to different clusters.
"""

from __future__ import annotations  # noqa: TID251 - pytest before 8.4.2 evaluates the annotations of fixtures.

import contextlib
import inspect
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Generator
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from .runtime.node.node import Node
    from .runtime.stores import Store

_FOLDER = "RINGCAST_TEST_DATA"
_GROUP = "RINGCAST_GROUP"
_ASYNCIO_FIXTURES = "ringcast_asyncio_fixtures"
_before = pytest.StashKey[dict[str, str | None]]()


@pytest.fixture
def ringcast_store() -> Store:
    """Provide the empty in-memory store of `ringcast_node`. Give it to a later node to test a restart."""
    from .runtime.stores import MemoryStore

    return MemoryStore()


@pytest.fixture
def ringcast_options() -> dict[str, Any]:
    """Provide further `Node` arguments for `ringcast_node`. Override or parametrize this fixture."""
    return {}


@pytest.fixture
def ringcast_node(request: pytest.FixtureRequest, ringcast_store: Store, ringcast_options: dict[str, Any]) -> Node:
    """Provide a started node that is alone and stores in memory, on the loop of pytest-asyncio or anyio."""
    runner = "anyio" if "anyio_backend" in request.fixturenames else "asyncio"
    if runner == "asyncio" and not request.config.pluginmanager.has_plugin(_ASYNCIO_FIXTURES):
        pytest.fail("ringcast_node needs an event loop: install pytest-asyncio, or use @pytest.mark.anyio", False)
    node: Node = request.getfixturevalue(f"_ringcast_{runner}_node")
    return node


def _node_fixture() -> Callable[..., AsyncIterator[Node]]:
    """Return a new fixture function, because pytest-asyncio marks the one that it is given."""

    async def run_node(ringcast_store: Store, ringcast_options: dict[str, Any]) -> AsyncIterator[Node]:
        from . import Node

        alone: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "store": ringcast_store, "http": ""}
        async with Node(**alone | ringcast_options) as node:
            yield node

    return run_node


_ringcast_anyio_node = pytest.fixture(_node_fixture(), name="_ringcast_anyio_node")


def _register_asyncio_fixtures(plugins: pytest.PytestPluginManager) -> None:
    runner = plugins.get_plugin("asyncio") or plugins.get_plugin("pytest_asyncio.plugin")
    if (fixture := getattr(runner, "fixture", None)) is not None:
        scope = {"loop_scope": "function"} if "loop_scope" in inspect.signature(fixture).parameters else {}  # from 0.24
        fixtures = ModuleType(_ASYNCIO_FIXTURES)
        vars(fixtures)["node"] = fixture(_node_fixture(), name="_ringcast_asyncio_node", **scope)
        plugins.register(fixtures)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the command-line options."""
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
    """Create the temporary data folder. Each pytest-xdist worker gets its own."""
    from ringcast.errors import ConfigError

    from .security.private import INSTEAD, usual_data

    _register_asyncio_fixtures(config.pluginmanager)
    config.stash[_before] = {name: os.environ.get(name) for name in (_FOLDER, _GROUP)}
    folder = Path(tempfile.mkdtemp(prefix="ringcast-tests-"))
    with contextlib.suppress(ConfigError):  # without a home directory there is no data folder to protect
        (folder / INSTEAD).write_text(str(usual_data()), "utf-8")
    os.environ[_FOLDER] = str(folder)
    if not (hasattr(config, "workerinput") and _GROUP in os.environ):  # xdist workers inherit the group
        os.environ[_GROUP] = folder.name


def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove the temporary data folder and restore the environment."""
    before = config.stash.get(_before, None)
    if before is None:
        return
    shutil.rmtree(os.environ[_FOLDER], ignore_errors=True)
    for name, value in before.items():
        os.environ.pop(name, None)
        if value is not None:
            os.environ[name] = value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Delete the default stores and checkpoints after a test, unless a node (such as a fixture's) still uses them."""
    try:
        return (yield)
    finally:
        checkpoints = Path(os.environ.get(_FOLDER, ""), "checkpoints")
        if os.environ.get(_FOLDER) and checkpoints.is_dir():
            from .runtime.checkpoints.folders import remove_unused_folders

            remove_unused_folders(checkpoints)

        state = Path(os.environ.get(_FOLDER, ""), "state")
        if os.environ.get(_FOLDER) and state.is_dir():
            from .runtime.durable.access.file_locks import is_used

            with contextlib.suppress(OSError):  # a paused process holds the locks; retry after the next test
                if not any(is_used(store) for store in state.glob("*.db")):
                    shutil.rmtree(state, ignore_errors=True)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize each simulated test by seed."""
    if getattr(metafunc.function, "is_ringcast_simulated", False):
        first = metafunc.config.option.ringcast_seed
        count = metafunc.config.option.ringcast_seeds
        seeds = range(first, first + count)
        metafunc.parametrize("ringcast_seed", seeds, ids=[f"seed {seed}" for seed in seeds])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Add the replay command to the exception of a failed simulated test."""
    try:
        return (yield)
    except Exception as error:
        callspec = getattr(item, "callspec", None)
        seed = None if callspec is None else callspec.params.get("ringcast_seed")
        if seed is not None:
            error.add_note(f"replay it with: pytest {item.nodeid.partition('[')[0]} --ringcast-seed={seed}")
        raise

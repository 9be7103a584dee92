"""`NodeConfig.preload_jobs`, in the server that forks job processes: imports the application once for all of them.

A worker takes the node's environment, import path, working directory and log levels when it starts, and imports the
application after that. Here the imports come first, so what they change of these is recorded, and applied again.
"""

import contextlib
import importlib
import logging
import multiprocessing
import os
import pickle
import sys
from collections.abc import Generator, Mapping
from typing import NamedTuple

from ..application.importer import Importer, Modules
from ..output import FallbackHandler, log_levels
from ..worker_main import WorkerMain

_OF_EACH_WORKER = (
    "ringcast.runtime.workers.jobs.job_code",
    "ringcast.runtime.workers.dedicated.requests",
    "ringcast.runtime.jobs.one_attempt",
)
"""The modules that each job process would otherwise import for itself."""


class Preload(NamedTuple):
    """What the server imports.

    Attributes:
        names: The modules of the jobs.
        sources: The node's copy of the application's modules.
        framework: The pickled `Framework.worker_preloader`, or None. It may refer to those modules.
        levels: The node's log levels.
    """

    names: list[str]
    sources: Modules
    framework: bytes | None
    levels: Mapping[str, int]
    argv: list[str]
    authkey: bytes


class _ProcessState(NamedTuple):
    """The settings that a new worker takes from its node."""

    environment: dict[str, str]
    import_path: list[str]
    folder: str | None
    levels: Mapping[str, int]


_around_imports: tuple[_ProcessState, _ProcessState] | None = None
"""The state before and after the imports."""


def preload(path: str) -> None:
    """In the server, run the `Preload` that is pickled in a file."""
    global _around_imports
    for name in _OF_EACH_WORKER:
        importlib.import_module(name)
    with open(path, "rb") as file:
        wanted: Preload = pickle.load(file)
    WorkerMain.is_this_process = True
    sys.argv = wanted.argv
    multiprocessing.current_process().authkey = wanted.authkey
    importer = Importer(is_first=True)
    importer.update(wanted.sources)

    with _logging_as_in_a_worker(wanted.levels):
        before = _present_state()
        with contextlib.nullcontext() if wanted.framework is None else pickle.loads(wanted.framework)():
            for name in wanted.names:
                importlib.import_module(name)
        _around_imports = before, _present_state()
    sys.meta_path.remove(importer)  # Each worker has its own.


def restore_changes_of_imports() -> None:
    """In a new worker, change again what the server's imports had changed."""
    assert _around_imports is not None
    before, after = _around_imports
    for name in before.environment.keys() - after.environment.keys():
        os.environ.pop(name, None)
    os.environ.update(after.environment.items() - before.environment.items())
    for position, entry in enumerate(after.import_path):
        if after.import_path.count(entry) > before.import_path.count(entry):
            sys.path.insert(position, entry)
    if after.folder is not None and after.folder != before.folder:
        os.chdir(after.folder)
    for name in {*before.levels, *after.levels}:
        if after.levels.get(name) != before.levels.get(name):
            logging.getLogger(name).setLevel(after.levels.get(name, logging.NOTSET))


def _present_state() -> _ProcessState:
    folder = None
    with contextlib.suppress(OSError):  # it has been removed
        folder = os.getcwd()
    return _ProcessState(dict(os.environ), list(sys.path), folder, dict(log_levels()))


@contextlib.contextmanager
def _logging_as_in_a_worker(levels: Mapping[str, int]) -> Generator[None]:
    """Give the root logger a handler, or an import's `logging.warning` would add one that keeps records from the node.

    It discards its records. The node has logged the same ones when it imported those modules itself.
    """
    basic_config = logging.basicConfig
    with open(os.devnull, "w") as nowhere:
        handler = FallbackHandler(nowhere.fileno())
        handler.follow(levels)
        wrapper = logging.basicConfig
        try:
            yield
        finally:
            logging.root.removeHandler(handler)
            if logging.basicConfig is wrapper:
                logging.basicConfig = basic_config

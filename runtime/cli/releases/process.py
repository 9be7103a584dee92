"""One process of ``ringcast up --code``: imports a release, runs its node, and ends as any Python program does.

To restart, it exits with `RESTART`. Its supervisor then starts the next, and passes on its `RestartNote`.
"""

import atexit
import json
import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import click

from ringcast.errors import ConfigError
from ringcast.system.exits import ending_after, flush_files, limit_exit

from ...node.node import Node
from ...stores.address import StoreKind, file_of, kind_of
from ..environment import original_environment
from ..lifeline import Lifeline
from ..options import raised_as
from ..up import NamedSupervisor, Up, load_application, look_here_first, run_node
from ..workers import RESTART
from .archive import ReleaseArchive
from .folder import CodeFolder
from .rehearsal import carry_out, reason_of, rehearse, require_classes, require_compiling
from .worker import CodeWorker

THREADS_TIMEOUT = 5.0
"""Seconds for which the application's threads may delay the end of a process whose node has left."""

LOAD_TIMEOUT = 600.0
"""Seconds after which an import that hangs counts as a crash. The worker is unreachable meanwhile."""


class WorkerProcess:
    """Create this before the application is imported, which may change the directory and the environment."""

    def __init__(self, settings: Up, folder: str, program: Sequence[str], lifeline: Lifeline) -> None:
        """`program` has Python's arguments for ``ringcast up``, without its options."""
        self._settings = settings
        self._program = program
        self._lifeline = lifeline
        self._environment = dict(original_environment())
        self._directory = os.getcwd()
        with raised_as(click.UsageError, ConfigError, OSError):
            self._worker = CodeWorker(
                CodeFolder(folder),
                self._rehearse,
                lifeline.greeting.get("predecessor"),
                lambda note: lifeline.send(note=asdict(note)),
            )

    def run(self) -> None:
        """Return when the node was stopped. Raise `SystemExit` to restart."""
        worker = self._worker
        atexit.register(flush_files)  # The application's exit functions are registered later, and so run first.
        try:
            with ending_after(LOAD_TIMEOUT):
                node, supervisors = _load(self._settings, worker.folder, worker.release and worker.release.digest)
            with raised_as(click.UsageError, ConfigError):
                worker.attach(node)
            run_node(node, self._settings, self._lifeline, supervisors, worker)
        except (Exception, SystemExit) as error:  # whatever the release's code raises
            if worker.release is None or worker.has_started:
                limit_exit(THREADS_TIMEOUT)
                raise
            worker.fall_back(reason_of(error))

        if worker.must_restart.is_set():
            limit_exit(THREADS_TIMEOUT)
            sys.exit(RESTART)

    async def _rehearse(self, order: Mapping[str, Any], limit: float | None) -> str:
        arguments = [*self._program, "--rehearse", *self._settings.arguments()]
        return await rehearse(arguments, self._environment, self._directory, order, limit)


def run_rehearsal(settings: Up, folder: str) -> None:
    """Be the subprocess of `rehearse`."""
    carry_out(json.load(sys.stdin), lambda digest: _rehearsed_node(settings, CodeFolder(folder), digest))
    limit_exit(THREADS_TIMEOUT)


def _rehearsed_node(settings: Up, folder: CodeFolder, digest: str) -> Node:
    archive = ReleaseArchive.unpacked(folder.packed(digest))
    require_compiling(archive)
    node, _ = _load(settings, folder, digest)
    require_classes(archive)
    return node


def _load(settings: Up, folder: CodeFolder, digest: str | None) -> tuple[Node, list[NamedSupervisor]]:
    """Import a release, and return its node and supervisors. Without one, the options that name code wait for it."""
    if digest is None:
        return load_application(replace(settings, application=None, supervise=()))
    look_here_first()  # now, so that the release comes before it
    node, supervisors = load_application(replace(settings, modules=folder.activate(digest)))
    _require_lasting_paths(node, folder, digest)
    return node, supervisors


def _require_lasting_paths(node: Node, folder: CodeFolder, digest: str) -> None:
    """Raise `ConfigError` if a node keeps its data beside its modules, where the next release would not find it."""
    options = node._options
    store: str = getattr(options.store, "name", "")
    paths = {"store": file_of(store) if kind_of(store) is StoreKind.SQLITE else None, "data_dir": options.data_dir}
    for option, path in paths.items():
        if path is not None and folder.is_in_release(Path(path), digest):
            raise ConfigError(
                f"its {option} is {path}, in the release's own folder, so each deployment would begin with an empty "
                "one: give a path that does not depend on __file__"
            )

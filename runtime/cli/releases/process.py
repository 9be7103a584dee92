"""The process of ``ringcast up --code``: imports a release, runs its node, and starts again.

A worker under ``--workers`` exits with `RESTART`, and its supervisor starts the next. Any other replaces its process,
so that a service manager sees no exit.
"""

from __future__ import annotations

import atexit
import json
import os
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringcast.errors import ConfigError
from ringcast.system.restarts import replace_process

from ...stores.address import StoreKind, file_of, kind_of
from ..environment import original_environment
from ..options import raised_as
from ..systemd import Systemd
from ..up import NamedSupervisor, Up, load_application, look_here_first, run_node
from ..workers import RESTART
from .folder import CodeFolder
from .rehearsal import carry_out, reason_of, rehearse
from .worker import CodeWorker

if TYPE_CHECKING:
    from ...node.node import Node

EXIT_TIMEOUT = 5.0
"""Seconds for which the application's threads and exit functions may delay the end of a process."""


class WorkerProcess:
    """Create this before the application is imported, which may change the directory and the environment."""

    def __init__(self, settings: Up, folder: str, program: Sequence[str], lifeline: socket.socket | None) -> None:
        """`program` has Python's arguments for ``ringcast up``, without its options."""
        self._settings = settings
        self._program = program
        self._lifeline = lifeline
        self._environment = dict(original_environment())
        self._directory = os.getcwd()
        self._is_replaced_at_exit = False
        with raised_as(click.UsageError, ConfigError, OSError):
            self._worker = CodeWorker(CodeFolder(folder), self._rehearse)

    def run(self) -> None:
        """Return when the node was stopped. Raise `SystemExit` to restart."""
        worker = self._worker
        atexit.register(self._at_exit)  # The application's exit functions are registered later, and so run first.
        try:
            node, supervisors = _load(self._settings, worker.folder, worker.release and worker.release.digest)
            with raised_as(click.UsageError, ConfigError):
                worker.attach(node)
            run_node(node, self._settings, self._lifeline, supervisors, worker)
        except (Exception, SystemExit) as error:  # whatever the release's code raises
            if worker.release is None or worker.has_started:
                raise
            worker.fall_back(reason_of(error))

        if worker.must_restart.is_set():
            with raised_as(click.ClickException, OSError):
                worker.folder.leave_note(worker.note)
            self._is_replaced_at_exit = self._lifeline is None
            _unless_ended_soon(self._at_exit if self._is_replaced_at_exit else lambda: os._exit(RESTART))
            sys.exit(RESTART)

    def _at_exit(self) -> None:
        if self._is_replaced_at_exit:
            replace_process([*self._program, *self._settings.arguments()], self._environment, self._directory)

    async def _rehearse(self, order: Mapping[str, Any], limit: float | None) -> str:
        environment = dict(self._environment)
        Systemd(environment)  # takes its variables out
        arguments = [*self._program, "--rehearse", *self._settings.arguments()]
        return await rehearse(arguments, environment, self._directory, order, limit)


def run_rehearsal(settings: Up, folder: str) -> None:
    """Be the subprocess of `rehearse`."""
    carry_out(json.load(sys.stdin), lambda digest: _load(settings, CodeFolder(folder), digest)[0])
    _unless_ended_soon(lambda: os._exit(0))


def _unless_ended_soon(end: Callable[[], None]) -> None:
    timer = threading.Timer(EXIT_TIMEOUT, end)
    timer.daemon = True
    timer.start()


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

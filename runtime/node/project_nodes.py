"""Lets the nodes of one project meet, although only some of them name a store.

Those have the user's secret, and the others the project's. So each node registers beside its project's secret, as the
users of a store file do, and one that starts while others are registered takes their secret.

It does so only if it may meet them. The user's secret admits the nodes of all projects, so a node without discovery
must not pass it to one that searches the machine.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from ringcast.security.generated_secrets import Project

from ..durable.access.file_locks import InUseError, Slot, take_slot, users_of
from ..durable.access.store_user import AROUND, BY_NAME, NOBODY, StoreUser

if TYPE_CHECKING:
    from .options import Options


def join_project(options: Options, is_alive: Callable[[], bool]) -> tuple[Options, Slot | None]:
    """Register a node that is starting. Return the options with the secret that it is to use, and its registration."""
    project = options.project
    if project is None:
        return options, None
    try:
        secret, slot = _register(project, options.describe(options.trust).looks, is_alive)
    except OSError:  # without locks, no other node has registered either
        return options, None
    if secret != options.trust.secret_file:
        unique = None if options.archive is None else options.archive.node_id
        options = replace(options, trust=options.trust.with_generated_secret(secret, unique))
    return options, slot


def _register(project: Project, looks: str, is_alive: Callable[[], bool]) -> tuple[Path, Slot]:
    """Take a slot with the name of a secret's file for a tag. Slots with different tags exclude each other.

    They do so within one class, which the field `actor` names, and the empty name stands for all classes. Nodes with
    seeds have that, as they may meet any other. Those without discovery have one class for each secret.
    """
    own = project.own_secret
    kind = {BY_NAME: "", AROUND: AROUND, NOBODY: own.name}[looks]
    while True:
        users = users_of(project.secret)
        binding = [tag for user in users if user.actor in ("", kind) for tag in user.tags]
        running = binding or [tag for user in users if looks == BY_NAME for tag in user.tags]
        secret = own if not running or own.name in running else own.with_name(running[0])
        with contextlib.suppress(InUseError):  # a node with the other secret has registered just now
            return secret, take_slot(project.secret, StoreUser("", "", (secret.name,), AROUND, actor=kind), is_alive)

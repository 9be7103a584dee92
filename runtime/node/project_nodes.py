"""Lets the nodes of one project meet, although only some of them name a store.

Those have the user's secret, and the others the project's. So each node registers beside its project's secret, as the
users of a store file do, and one that starts while others are registered takes their secret.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from ringcast.security.generated_secrets import Project

from ..durable.access.file_locks import InUseError, Slot, take_slot, users_of
from ..durable.access.store_user import AROUND, StoreUser

if TYPE_CHECKING:
    from .options import Options


def join_project(options: Options, is_alive: Callable[[], bool]) -> tuple[Options, Slot | None]:
    """Register a node that is starting. Return the options with the secret that it is to use, and its registration."""
    project = options.project
    if project is None:
        return options, None
    try:
        secret, slot = _register(project, is_alive)
    except OSError:  # without locks, no other node has registered either
        return options, None
    if secret != options.trust.secret_file:
        unique = None if options.archive is None else options.archive.node_id
        options = replace(options, trust=options.trust.with_generated_secret(secret, unique))
    return options, slot


def _register(project: Project, is_alive: Callable[[], bool]) -> tuple[Path, Slot]:
    """Take a slot with the name of a secret's file for a tag. Slots with different tags exclude each other."""
    while True:
        running = [tag for user in users_of(project.secret) for tag in user.tags]
        secret = project.own_secret.with_name(running[0]) if running else project.own_secret
        with contextlib.suppress(InUseError):  # a node with the other secret has registered just now
            return secret, take_slot(project.secret, StoreUser("", "", (secret.name,), AROUND), is_alive)

"""Lets nodes that belong together meet, although they would have different generated secrets.

Each node registers its secret, as the users of a store file do, and one that starts while others are registered takes
theirs. There are two places to register:

* *By the SQLite file* that it names. That is how a service meets its next release in another folder. A copy of the file
  has another path, and so stays apart.
* *By its project*, in which the nodes that name a server have the user's secret. A node takes a secret from there only
  if it may meet those nodes. The user's secret admits the nodes of all projects, so a node without discovery must not
  pass it to one that searches the machine.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from ringcast.security.generated_secrets import Project, user_secret

from ..durable.access.file_locks import InUseError, Slot, take_slot, users_of
from ..durable.access.store_user import AROUND, BY_NAME, NOBODY, StoreUser
from .options import Options


def join_project(options: Options, is_alive: Callable[[], bool]) -> tuple[Options, list[Slot]]:
    """Register a node that is starting. Return the options with the secret that it is to use, and its registrations."""
    project = options.project
    if project is None:
        return options, []
    try:
        secret, slots = _register(project, options, is_alive)
    except OSError:  # without locks, no other node has registered either
        return options, []
    if secret != options.trust.secret_file:
        unique = None if options.archive is None else options.archive.node_id
        options = replace(options, trust=options.trust.with_generated_secret(secret, unique))
    return options, slots


def _register(project: Project, options: Options, is_alive: Callable[[], bool]) -> tuple[Path, list[Slot]]:
    """Take slots with the name of a secret's file for a tag. Slots with different tags exclude each other.

    They do so within one class, which the field `actor` names, and the empty name stands for all classes. Nodes with
    seeds have that, as they may meet any other. Those without discovery have one class for each secret.
    """
    looks = options.describe(options.trust).looks
    while True:
        of_file = _secret_of_file_users(project, options)
        own = of_file or project.own_secret
        kind = {BY_NAME: "", AROUND: AROUND, NOBODY: own.name}[looks]

        users = users_of(project.secret)
        binding = [tag for user in users if user.actor in ("", kind) for tag in user.tags]
        running = binding or [tag for user in users if looks == BY_NAME for tag in user.tags]
        secret = own if of_file or not running or own.name in running else own.with_name(running[0])

        user = StoreUser("", "", (secret.name,), AROUND)
        slots: list[Slot] = []
        try:
            if project.store_file is not None:
                slots.append(take_slot(_place_of(project.store_file), user, is_alive))
            # The file's users come first, even if the project's other nodes have another secret.
            with contextlib.suppress(InUseError) if of_file else contextlib.nullcontext():
                slots.append(take_slot(project.secret, replace(user, actor=kind), is_alive))
        except InUseError:  # a node with another secret has registered just now
            for slot in slots:
                slot.leave()
            continue

        if of_file or not users:
            project.note_secret_in_use(secret)
        return secret, slots


def _secret_of_file_users(project: Project, options: Options) -> Path | None:
    """Return the secret of the running nodes that name the same SQLite file, if there are any."""
    if project.store_file is None:
        return None
    for user in users_of(_place_of(project.store_file)):
        for name in user.tags:
            return project.secret.with_name(name)

    # Until 0.14: a node of 0.12 has the user's secret, and registers only as a user of the file's rows.
    with contextlib.suppress(OSError):
        if (users := users_of(project.store_file)) and user_secret().exists():
            described = options.describe(options.trust.with_generated_secret(user_secret(), None))
            if any(tag in described.tags for user in users for tag in user.tags):
                return user_secret()
    return None


def _place_of(store_file: Path) -> Path:
    """Return where the nodes of a file register. It is beside the secrets, which only this data folder has."""
    return user_secret().with_name(f"file-{hashlib.sha256(os.fsencode(store_file)).hexdigest()[:16]}")

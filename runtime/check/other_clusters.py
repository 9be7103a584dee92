"""Finds the classes whose rows another cluster uses, so that the store would refuse this node."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..durable.access.file_locks import users_of
from ..durable.access.server_use import ROW
from ..durable.access.store_user import StoreUser
from ..durable.rows.row_names import row_prefix
from ..node.hosting import hosted
from ..stores.address import StoreKind, file_of, kind_of
from .report import CheckProblem, ProblemKind

if TYPE_CHECKING:
    from ..node.options import Options
    from .snapshot import StoreSnapshot

_REMEDY = "Give each cluster a store of its own. If their keys differ, give all their nodes RINGCAST_STORE_SHARED=yes."


def shared_classes(options: Options, store_name: str, snapshot: StoreSnapshot) -> Iterator[tuple[str, CheckProblem]]:
    """Yield the name and the problem of each hosted class that has a user with another cluster name."""
    if options.describe(options.trust).is_shared:
        return
    users: list[StoreUser] = []
    if kind_of(store_name) is StoreKind.SQLITE:
        kind = ProblemKind.STORE
        cause = "the cluster {!r} uses its rows, so this node would be refused"
        with contextlib.suppress(OSError):  # This user may only read the files.
            users = users_of(file_of(store_name))
    else:
        # Only a write would show whether the user of a server is still alive.
        kind = ProblemKind.UNCHECKED
        cause = "the cluster {!r} has used its rows, and this node is refused if that still runs"
        users = [StoreUser.unpacked(payload) for payload in snapshot.payloads_under(row_prefix(ROW))]
    names = hosted(options.hosts, options.placement_labels, options.provide)
    for name, cluster in sorted({(user.actor, user.cluster) for user in users}):
        if name in names and cluster != options.cluster:
            yield name, CheckProblem(kind, cause.format(cluster), _REMEDY)

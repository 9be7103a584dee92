"""Finds the classes whose rows another cluster uses, so that the store would refuse this node."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Protocol

from ..durable.access.file_locks import users_of
from ..durable.access.server_use import ANSWER_TIMEOUT, ROW, is_gone
from ..durable.access.store_user import NOBODY, StoreUser
from ..durable.rows.row_names import row_prefix
from ..node.hosting import hosted
from ..stores.address import StoreKind, file_of, kind_of
from .report import CheckProblem, ProblemKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from ..node.options import Options
    from .snapshot import StoreSnapshot

_REMEDY = "Give each cluster a store of its own. If their keys differ, give all their nodes RINGCAST_STORE_SHARED=yes."

_PAUSE = 0.1
"""Seconds between two reads of the clusters' rows."""


class ServerReader(Protocol):
    """Reads a store on a server."""

    async def open(self) -> None:
        """Connect."""

    async def cluster_row(self, cluster: str) -> bytes | None:
        """Return the row that a running cluster keeps rewriting, if it has one."""

    async def aclose(self) -> None:
        """Disconnect."""


async def shared_classes(
    options: Options, store_name: str, snapshot: StoreSnapshot, new_reader: Callable[[], ServerReader]
) -> list[tuple[str, CheckProblem]]:
    """Return the name and the problem of each hosted class that has a user whose cluster this node cannot join."""
    mine = options.describe(options.trust)
    if mine.is_shared:
        return []
    is_file = kind_of(store_name) is StoreKind.SQLITE
    users: list[StoreUser] = []
    if is_file:
        with contextlib.suppress(OSError):  # This user may only read the files.
            users = users_of(file_of(store_name))
    else:
        users = [StoreUser.unpacked(payload) for payload in snapshot.payloads_under(row_prefix(ROW))]
    names = hosted(options.hosts, options.placement_labels, options.provide)
    others = [user for user in users if user.actor in names and _stays_apart(mine, user) and not is_gone(user)]

    # A file lists only live nodes. On a server, a sole user deletes its description as it leaves, and no other does.
    running = {user.cluster for user in others if is_file or user.life}
    if doubtful := {user.cluster for user in others} - running:
        running |= await _rewriting_their_rows(new_reader(), doubtful)
    found = sorted({(user.actor, user.cluster) for user in others})
    return [(name, _problem(cluster, is_running=cluster in running)) for name, cluster in found]


def _stays_apart(mine: StoreUser, other: StoreUser) -> bool:
    """Return whether two nodes never form one cluster. A pipeline may lack the secret, so that is ignored."""
    return mine.cluster != other.cluster or (mine.looks == NOBODY and other.looks != NOBODY)


async def _rewriting_their_rows(reader: ServerReader, clusters: set[str]) -> set[str]:
    """Return the clusters that are seen to run. A node would ask them, but the check writes nothing."""
    running: set[str] = set()
    async with contextlib.aclosing(reader):
        await reader.open()
        first = {cluster: await reader.cluster_row(cluster) for cluster in clusters}
        for _ in range(int(ANSWER_TIMEOUT / _PAUSE)):
            await asyncio.sleep(_PAUSE)
            running |= {cluster for cluster in clusters if await reader.cluster_row(cluster) != first[cluster]}
            if running == clusters:
                break
    return running


def _problem(cluster: str, *, is_running: bool) -> CheckProblem:
    if is_running:
        cause = f"the cluster {cluster!r} uses its rows, and this node cannot join it, so it would be refused"
        return CheckProblem(ProblemKind.STORE, cause, _REMEDY)
    cause = f"the cluster {cluster!r} has used its rows, and this node is refused if that still runs"
    return CheckProblem(ProblemKind.UNCHECKED, cause, _REMEDY)

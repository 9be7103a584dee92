"""The rules for which nodes may use a store together: current or future members of one cluster.

A store's users need not all be members at the same moment. A new node has its own generation until it finds the others,
and both halves of a split cluster keep running; claims separate them row by row. But claims do not stop an unrelated
node, such as a test on a production machine, from overwriting the service's data. So each node records a description
(`StoreUser`), which new nodes check. `file_locks` and `server_use` determine which of the described nodes are alive.

Descriptions are kept per durable class, so services with no class in common may share a database.

Other instances of the same service are also accepted, such as a worker, or a new container that starts before the old
one ends. They need not form one cluster, and claims fence them. Clusters that divide the keys of a class among
them must say so, with ``RINGCAST_STORE_SHARED``.
"""

import hashlib
import json
import os
import re
import socket
import sys
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from ringcast.security.trust import Trust
from ringcast.security.variables import switch_variable, variable

from ....discovery.sources.multicast import Zeroconf
from ....discovery.sources.source import Seeds, Source

NOBODY, AROUND, BY_NAME = "nobody", "around", "by name"
"""Discovery modes: none, multicast only, or with explicitly configured sources."""

_ACTOR_CHARACTERS = 200
"""Maximum length of the class name in a description, which must fit in a slot."""

_TAG_CHARACTERS = 12
"""Characters kept of each tag. A tag is public, and identifies the nodes of one secret and cluster."""

_ONE_VIEW = "queue ", "topic "
"""Shared objects whose users must be in one view, because each takes back the items of nodes that it does not see."""

_DRAWN_GROUP = re.compile("[0-9a-f]{32}")

_STARTED = uuid.uuid4().hex[:16]
"""A random id that, together with the pid, identifies this process across machines."""


@dataclass(frozen=True, slots=True)
class StoreUser:
    """The description that a node records in a store. The field names are part of the stored format.

    Attributes:
        node: The node's id.
        cluster: The name of its cluster.
        tags: The discovery tags derived from its secret.
        looks: Its discovery mode: `NOBODY`, `AROUND` or `BY_NAME`.
        group: The test run or group of workers that it was started with, if any.
        is_shared: Whether it shares the store with any node: ``RINGCAST_STORE_SHARED=yes``.
        host: The host name, for error messages.
        pid: The process id, for error messages.
        actor: The row name of the durable class; empty for all classes.
        process: A globally unique id of the process.
        program: A digest of the command line and working directory; empty if unknown.
        is_store_named: Whether the store was configured, rather than the default.
        is_secret_named: Whether the secret was configured, or is a project's on the default store.
        life: The boot id and lock file that show whether a sole user is alive; see `server_use`.
        members: The ids in the node's current view. They are not stored.
        is_exclusive: Whether the rows belong to shared objects, which only one cluster can use. It is not stored.
        is_of_project: Whether the node has its project's secret. It is not stored.
    """

    node: str
    cluster: str
    tags: tuple[str, ...]
    looks: str
    group: str = ""
    is_shared: bool = False
    host: str = ""
    pid: int = 0
    actor: str = ""
    process: str = ""
    program: str = ""
    is_store_named: bool = False
    is_secret_named: bool = True
    life: str = ""
    members: frozenset[str] = field(default=frozenset(), compare=False)
    is_exclusive: bool = field(default=False, compare=False)
    is_of_project: bool = field(default=False, compare=False)

    def packed(self) -> bytes:
        """Encode the description as JSON."""
        fields = asdict(self)
        del fields["members"], fields["is_exclusive"], fields["is_of_project"]
        return json.dumps(fields, ensure_ascii=False).encode("utf-8", "surrogatepass")

    @classmethod
    def unpacked(cls, data: bytes) -> StoreUser:
        """Decode a description; return a placeholder if it is malformed or in an unknown format."""
        try:
            fields: dict[str, Any] = json.loads(data)
            fields |= {"tags": tuple(fields["tags"]), "members": frozenset[str]()}
            fields |= {"is_exclusive": False, "is_of_project": False}
            return cls(**{name: fields[name] for name in cls.__slots__})
        except ValueError, KeyError, TypeError:
            return cls("?", "?", (), NOBODY)

    def for_rows_of(self, actor: str, *, is_store_named: bool, members: frozenset[str] = frozenset()) -> StoreUser:
        """Return the description for the rows of one durable class."""
        # A named file may be on a volume, where the service's next container arrives with a secret of its own.
        is_secret_named = self.is_secret_named and not (self.is_of_project and is_store_named)
        return replace(
            self,
            actor=actor[:_ACTOR_CHARACTERS],
            is_store_named=is_store_named,
            is_secret_named=is_secret_named,
            members=members,
        )

    def may_join(self, other: StoreUser) -> bool:
        """Return whether this node is or can become a member of the other's cluster, and so may share its store.

        Nodes that were started together always may, even without discovery: those of one program, one test run, or
        ``ringcast up --alone --workers 2``.
        """
        if self.is_shared or any(
            mine and mine == theirs for mine, theirs in ((self.group, other.group), (self.process, other.process))
        ):
            return True
        if (other.node in self.members and other.cluster == self.cluster) or self._is_like(other):
            return True
        if self.looks == NOBODY or self.cluster != other.cluster or not self._shares_secret(other):
            return False
        return other.looks != NOBODY or self.looks == BY_NAME

    def _shares_secret(self, other: StoreUser) -> bool:
        return not set(self.tags).isdisjoint(other.tags)

    @property
    def _needs_one_view(self) -> bool:
        return self.is_exclusive and self.actor.startswith(_ONE_VIEW)

    @property
    def _lasting_group(self) -> str:
        """The group, unless ``up --workers`` has drawn it for a service, whose next release will draw another."""
        return "" if self.is_store_named and _DRAWN_GROUP.fullmatch(self.group) else self.group

    def _is_like(self, other: StoreUser) -> bool:
        """Return whether the two may be nodes of one service, which need not find each other."""
        if self.looks == NOBODY and self._needs_one_view:
            return False
        if (self.cluster, self.looks, self._lasting_group) != (other.cluster, other.looks, other._lasting_group):
            return False
        if not self._shares_secret(other) and (self.is_secret_named or other.is_secret_named):
            return False
        return (self.is_store_named and other.is_store_named) or (self.program != "" and self.program == other.program)

    def refusal(self, other: StoreUser) -> str:
        """Return why this node must not use the store of the other, and what to do."""
        where = f" (process {other.pid} on {other.host})" if other.pid else ""
        if self.looks == NOBODY:
            why = "this node looks for no others (discovery=[]), so it cannot join that cluster"
        elif self.cluster != other.cluster:
            why = f"this node is of cluster {self.cluster!r}"
        elif other.looks == NOBODY:
            why = "that node looks for no others (discovery=[]), so the two will never be members of one cluster"
        else:
            why = "this node has another secret, so it cannot join that cluster"
        rows = f", which has rows of {self.actor}, too" if self.actor else ""
        script = ". A script beside a running service can also use a Client: client.queue(…).put"
        return (
            f"is used by node {other.node} of cluster {other.cluster!r}{where}{rows}, and {why}. Give this one a store "
            'of its own: Node(store="memory:") for a test, or another path or database with RINGCAST_STORE. '
            "Or let it join: with the same cluster name and secret, and without discovery=[]. If clusters are to share "
            f"the store, give all their nodes RINGCAST_STORE_SHARED=yes{script * self._needs_one_view}"
        )


def ledger_use(function: str) -> str:
    """Return the name under which nodes register that may write a function's ledger. Until 0.14.

    ``ringcast store downgrade`` tells them by it from the nodes of 0.12, which may go on running.
    """
    return f"ringcast:ledger {function}"


def describe_user(
    cluster: str, discovery: Sequence[Source], environment: Mapping[str, str] = os.environ
) -> Callable[[Trust], StoreUser]:
    """Return a function that builds the node's current description.

    Args:
        cluster: The cluster's name.
        discovery: The node's discovery sources.
        environment: Provides ``RINGCAST_GROUP`` and ``RINGCAST_STORE_SHARED``.

    Raises:
        ConfigError: If a variable has an invalid value.
    """
    places = [source for source in discovery if not (isinstance(source, Seeds) and not source.addresses)]
    is_named = any(not isinstance(source, Zeroconf) for source in places)
    looks = BY_NAME if is_named else AROUND if places else NOBODY
    group = (variable("RINGCAST_GROUP", environment) or "")[:64]
    is_shared = switch_variable("RINGCAST_STORE_SHARED", environment)

    def described(trust: Trust) -> StoreUser:
        return StoreUser(
            trust.node_id,
            cluster,
            tuple(tag[:_TAG_CHARACTERS] for tag in trust.tags),  # they change with the secret
            looks,
            group,
            is_shared,
            socket.gethostname()[:64],
            os.getpid(),
            process=f"{_STARTED}-{os.getpid()}",  # a forked child inherits `_STARTED`
            program=_program(),
            is_secret_named=trust.is_named or trust.is_of_project,
            is_of_project=trust.is_of_project,
        )

    return described


def _program() -> str:
    """Return a digest of the command line and working directory, which the workers of one command share."""
    started = getattr(sys, "argv", [])
    if not started or started[0] in ("", "-c", "-m"):  # these do not identify a program
        return ""
    try:
        said = json.dumps([os.getcwd(), *started])
    except OSError:  # the folder is gone
        return ""
    return hashlib.sha256(said.encode()).hexdigest()[:16]

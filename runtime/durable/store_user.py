"""Which nodes may use one store at a time: those that are, or will be, members of one cluster.

A store is one cluster's. Its nodes need not be members at the same moment: a node that has just started has a lineage
of its own until it finds the others, and two halves of a parted cluster go on; claims keep them apart, row by row.
But a node that can never be a member, such as one of a test on the machine where the service runs, would read and
write over what is not its own, and no claim would be in its way. So each node that uses a store leaves its description
there (`StoreUser`), and a newcomer looks at those that it finds. Which of these nodes still live is found out by
`fileslots` for a file, and by `serveruse` for a server.

Rows are found by the names of durable classes. So a node leaves a description for each class that it hosts, and
services that have no class in common may keep their rows in one database.

Nor is a node refused that may be another one of the same service: a worker, or the new container that is started before
the old one ends. Such nodes need not be members of one cluster, and claims are in their way.
"""

from __future__ import annotations

import hashlib
import json
import os
import socket
import sys
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from ringcast.errors import ConfigError
from ringcast.values import dataclass

from ...discovery.sources.multicast import Zeroconf
from ...discovery.sources.source import Seeds, Source
from ...security.trust import Trust
from ...security.variables import variable

__all__ = ["AROUND", "BY_NAME", "NOBODY", "StoreUser", "describe_user"]

NOBODY, AROUND, BY_NAME = "nobody", "around", "by name"
"""For whom a node looks: for none, for those who announce themselves, also for some that were named."""

_ACTOR_CHARACTERS = 200
"""Of the name of a class: a description has little room."""

_TAG_CHARACTERS = 12
"""Of a tag, which tells nodes of one secret and cluster from others; it is no secret."""


_STARTED = uuid.uuid4().hex[:16]
"""Tells this process, with its number, from those of other machines."""


@dataclass(frozen=True, slots=True)
class StoreUser:
    """A node that uses a store, as it describes itself to others that want to use it.

    Attributes:
        node: Its id.
        cluster: The name of its cluster.
        tags: What nodes with its secret announce.
        looks: For whom it looks: `NOBODY`, `AROUND` or `BY_NAME`.
        group: What it was started with: a run of tests, or the workers of one command; empty if by itself.
        is_shared: Whether it shares the store with any node: ``RINGCAST_STORE_SHARED=yes``.
        host: The name of its machine, for people.
        pid: Its process, for people.
        actor: What the durable class calls its rows for which this is; empty if it is for all.
        process: Names its process among all that there are.
        program: What was started, and where; empty if that is not known.
        is_store_named: Whether the store was named, and is not this user's own.
        is_secret_named: Whether the secret was; one that was made for this user is another one in each container.
        life: The file by which its machine knows whether it lives, if no other node uses the store; see `serveruse`.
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

    def packed(self) -> bytes:
        """Return it as bytes, which `unpacked` reads."""
        return json.dumps(asdict(self), ensure_ascii=False).encode("utf-8", "surrogatepass")

    @classmethod
    def unpacked(cls, data: bytes) -> StoreUser:
        """Return the description in these bytes; one that says nothing if they are none, or of a later release."""
        try:
            fields: dict[str, Any] = json.loads(data)
            fields["tags"] = tuple(fields["tags"])
            return cls(**{name: fields[name] for name in cls.__slots__})
        except (ValueError, KeyError, TypeError):
            return cls("?", "?", (), NOBODY)

    def for_rows_of(self, actor: str, *, is_store_named: bool) -> StoreUser:
        """Return the description for the rows of one durable class."""
        return replace(self, actor=actor[:_ACTOR_CHARACTERS], is_store_named=is_store_named)

    def may_join(self, other: StoreUser) -> bool:
        """Return whether this node is, or can become, a member of the other's cluster, so that both may use one store.

        Nodes that were started together may in any case: a program, a test, or ``ringcast up --alone --workers 2``, may
        let nodes meet in a store that know nothing of each other.
        """
        if self.is_shared or any(
            mine and mine == theirs for mine, theirs in ((self.group, other.group), (self.process, other.process))
        ):
            return True
        if self._is_like(other):
            return True
        if self.looks == NOBODY or self.cluster != other.cluster or not set(self.tags) & set(other.tags):
            return False
        return other.looks != NOBODY or self.looks == BY_NAME

    def _is_like(self, other: StoreUser) -> bool:
        """Return whether the two may be nodes of one service, which need not find each other."""
        if (self.cluster, self.looks, self.group) != (other.cluster, other.looks, other.group):
            return False
        if not set(self.tags) & set(other.tags) and (self.is_secret_named or other.is_secret_named):
            return False
        return (self.is_store_named and other.is_store_named) or (self.program != "" and self.program == other.program)

    def refusal(self, other: StoreUser) -> str:
        """Return why this node must not use the store of the other, and what to do."""
        if self.looks == NOBODY:
            why = "this node looks for no others (discovery=[]), so it is no member there"
        elif self.cluster != other.cluster:
            why = f"this node is of cluster {self.cluster!r}"
        elif other.looks == NOBODY:
            why = "that node looks for no others (discovery=[]), so the two will never be members of one cluster"
        else:
            why = "this node has another secret, so it is no member there"
        where = f" (process {other.pid} on {other.host})" if other.pid else ""
        rows = f", which has rows of {self.actor}, too" if self.actor else ""
        return (
            f"is used by node {other.node} of cluster {other.cluster!r}{where}{rows}, and {why}. Give this one a store "
            'of its own: Node(store="memory:") for a test, or another path or database with RINGCAST_STORE. '
            "Or let it join: with the same cluster name and secret, and without discovery=[]. If clusters are to share "
            "the store, give all their nodes RINGCAST_STORE_SHARED=yes"
        )


def describe_user(
    cluster: str, discovery: Sequence[Source], environment: Mapping[str, str] = os.environ
) -> Callable[[Trust], StoreUser]:
    """Return what describes a node, as it is now, to others that want to use its store.

    Args:
        cluster: The cluster's name.
        discovery: Where the node looks for others.
        environment: Has ``RINGCAST_GROUP`` and ``RINGCAST_STORE_SHARED``.

    Raises:
        ConfigError: If a variable says something else than it takes.
    """
    places = [source for source in discovery if not (isinstance(source, Seeds) and not source.addresses)]
    is_named = any(not isinstance(source, Zeroconf) for source in places)
    looks = BY_NAME if is_named else AROUND if places else NOBODY
    group = (variable("RINGCAST_GROUP", environment) or "")[:64]
    shared = variable("RINGCAST_STORE_SHARED", environment) or "no"
    if shared not in ("yes", "no"):
        raise ConfigError(f"RINGCAST_STORE_SHARED={shared!r}: it takes yes or no")

    def described(trust: Trust) -> StoreUser:
        return StoreUser(
            trust.node_id,
            cluster,
            tuple(tag[:_TAG_CHARACTERS] for tag in trust.tags),  # they change with the secret
            looks,
            group,
            shared == "yes",
            socket.gethostname()[:64],
            os.getpid(),
            process=f"{_STARTED}-{os.getpid()}",  # one that was forked has the first part of its parent
            program=_program(),
            is_secret_named=trust.is_named,
        )

    return described


def _program() -> str:
    """Return a digest of what was started in which folder: all workers of one command have the same."""
    started = getattr(sys, "argv", [])
    if not started or started[0] in ("", "-c", "-m"):  # what it does is not told by that
        return ""
    try:
        said = json.dumps([os.getcwd(), *started])
    except OSError:  # the folder is gone
        return ""
    return hashlib.sha256(said.encode()).hexdigest()[:16]

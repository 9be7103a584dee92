"""The effects that `Leader` returns, and its replies to requests."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ...discovery.member import Identity
from .replication.effects import RowsLost, SendToMember
from .rows import RegistryRow, RowId

LEAVES = "the node leaves"
"""The reason that a leaving node gives for refusing a start. Placement is retried, and the spawner sees no error."""


@dataclass(frozen=True, slots=True)
class SpawnReply:
    """Reply to a spawn, with the actor's row. `is_new` is false if the actor already existed."""

    row: RegistryRow
    is_new: bool


@dataclass(frozen=True, slots=True)
class Located:
    """Reply: the actor runs on this node incarnation."""

    host: Identity


@dataclass(frozen=True, slots=True)
class BetweenHosts:
    """Reply: the actor lives, but is starting, moving, or waiting for a host. Only ``lookup`` gets this."""


class Ancestor(NamedTuple):
    """A living actor above a child that was looked up. Its `node` is None while it is between hosts."""

    class_name: str
    path: str
    node: str | None


@dataclass(frozen=True, slots=True)
class NoSuchChild:
    """Reply: the parent has no such child now. The nearest living `ancestors` may create it, if they are starting."""

    ancestors: tuple[Ancestor, ...]


@dataclass(frozen=True, slots=True)
class Gone:
    """Reply: the actor has ended or never had a row. `reason` is None if the actor is unknown."""

    reason: str | None


@dataclass(frozen=True, slots=True)
class Unplaced:
    """Reply: the actor could not be started, and its row is removed."""

    why: str


@dataclass(frozen=True, slots=True)
class Noted:
    """Reply: all replicas have the actor's notes."""


@dataclass(frozen=True, slots=True)
class Moved:
    """Reply: look up the leader and retry, for example because this member does not lead the row."""


Reply = SpawnReply | Located | BetweenHosts | NoSuchChild | Gone | Unplaced | Noted | Moved


class AwaitedNodes(NamedTuple):
    """The nodes that hold up a spawn, and their role as a phrase for its error message, such as "is to start it"."""

    nodes: tuple[str, ...]
    role: str


@dataclass(frozen=True, slots=True)
class ReplyEffect:
    """Effect: reply to the request that `token` identifies."""

    token: int
    reply: Reply


@dataclass(frozen=True, slots=True)
class ChooseHost:
    """Effect: choose a host for a row, then call `Leader.placed`. `is_new` marks the first attempt."""

    row: RegistryRow
    is_new: bool


@dataclass(frozen=True, slots=True)
class Begin:
    """Effect: tell a node to start actors, then pass the results to `Leader.begun`.

    Attributes:
        host: The node incarnation.
        rows: The actors to start.
        children: The existing named children of these actors, by parent. Lazy, because they may be many.
        held: The actors that get a cell now, but start only on their supervisor's request.
        is_restart: Whether any of the actors ran before. Restarts come in bursts, so they are rate-limited.
    """

    host: Identity
    rows: tuple[RegistryRow, ...]
    children: Mapping[RowId, Iterator[RegistryRow]]
    held: frozenset[RowId]
    is_restart: bool


@dataclass(frozen=True, slots=True)
class Stopping:
    """Effect: tell an actor's host to stop the actor permanently."""

    row: RegistryRow


Effect = SendToMember | ReplyEffect | ChooseHost | Begin | Stopping | RowsLost

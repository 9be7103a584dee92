"""What one node hands over to another, or stores on a backup, and how that is encoded.

Two things are handed over: a keyed actor's watch, and a keyed actor's request to be always on. The second is
*encoded as a watch*, and only this module knows the disguise:

| Field on the wire | For a watch | For an always-on request |
| --- | --- | --- |
| watcher | the watching actor | the actor that is always on |
| target | the watched actor | a placeholder that names no class |
| hint | the node in a spawned target's ref | the request's `StartOrigin` and reasons as text |
| host | where the target was last seen | None |
| since | the view in which the watch began | ``-1 - view``, for the view in which the request was made |
"""

import json
import math
from dataclasses import dataclass, replace
from typing import Any

from ....discovery.member import Identity
from ...transport import rpc
from ..actor_ids import ActorId
from ..rejoining.stop_log import StartOrigin, origin_in

_ALWAYS_ON_TARGET: ActorId = "ringcast:keep-running", 0

KEEP = "keep"
"""The reason to keep an actor running that it has called `Context.keep_running`. Others are about its subscriptions."""

_BEFORE_REASONS = " by "
"""`origin_in` ignores what follows this."""

HandoverId = tuple[ActorId, ActorId]
"""Identifies a watch or request: the actor to which it belongs, and the target or its placeholder."""


@dataclass(frozen=True, slots=True)
class WatchHandover:
    """All that another node needs to continue a keyed actor's watch.

    Attributes:
        actor: The keyed actor that watches.
        target: The watched actor.
        target_node_hint: The node in the target's ref if the target is spawned; None if it is keyed.
        target_host: The node incarnation that last ran the target; None if it has not been located yet.
        began_in_view: The number of the view in which the watch began. It has seen the target's stops up to that view.
    """

    actor: ActorId
    target: ActorId
    target_node_hint: str | None
    target_host: Identity | None
    began_in_view: float

    @property
    def id(self) -> HandoverId:
        """The watcher and the target."""
        return self.actor, self.target

    def with_undelivered_notice(self) -> WatchHandover:
        """Return this watch as a backup must have it once it has fired, and its notice still waits in a mailbox.

        A backup asks the target's node only for the stops of later views than `began_in_view`, and this stop may have
        been in that very view. The format has no field for a notice, so the watch is dated back by half a view. A
        whole one would make it look like an earlier watch of that target, which may have ended (`ended_watches`).
        """
        return replace(self, began_in_view=math.ceil(self.began_in_view) - 0.5)


@dataclass(frozen=True, slots=True)
class AlwaysOnHandover:
    """All that another node needs to keep a keyed actor running.

    Attributes:
        actor: The keyed actor.
        requested_in_view: The number of the view in which it asked to keep running. An owner that has seen it end in a
            later view ignores a handover that comes late or twice.
        origin: Identifies that request, so that a node which rejoins learns whether the actor was stopped meanwhile.
            None for a durable actor.
        reasons: Why it is kept running, sorted: `KEEP`, and the records of its subscriptions.
    """

    actor: ActorId
    requested_in_view: int
    origin: StartOrigin | None
    reasons: tuple[str, ...] = (KEEP,)

    @property
    def id(self) -> HandoverId:
        """The actor, and the placeholder for a target."""
        return always_on_id(self.actor)


Handover = WatchHandover | AlwaysOnHandover


def always_on_id(actor: ActorId) -> HandoverId:
    """Return the id under which the backups have an actor's request to be always on."""
    return actor, _ALWAYS_ON_TARGET


@dataclass(frozen=True, slots=True)
class BackupRecord:
    """A handover that backups store, to carry it out if the node that made it is lost.

    Attributes:
        handover: The watch or request.
        made_by: The node incarnation that has it now.
        backups: The node incarnations that store the record, in the order in which they act.
    """

    handover: Handover
    made_by: Identity
    backups: tuple[Identity, ...] = ()

    @property
    def id(self) -> HandoverId:
        """The id of the handover. During a move, two nodes have a record with the same one."""
        return self.handover.id

    def to_wire(self) -> list[Any]:
        """Encode the record as plain values."""
        return [*_fields_of(self.handover), list(self.made_by), [list(backup) for backup in self.backups]]


def record_from_wire(parts: list[Any]) -> BackupRecord:
    """Decode the result of `BackupRecord.to_wire`."""
    watcher, target, hint, host, since, made_by, backups = parts
    handover = handover_from_wire(watcher, target, hint, host, since)
    return BackupRecord(handover, _pair(made_by), tuple(map(_pair, backups)))


def handover_request(handover: Handover, end_reason: str | None = None) -> rpc.RpcRequest[bool]:
    """Return the request that hands this over to its actor's owner. `end_reason` is given if a watch has fired."""
    return rpc.REWATCH(*_fields_of(handover), end_reason)


def handover_from_wire(
    watcher: ActorId, target: ActorId, hint: str | None, host: list[Any] | None, since: float
) -> Handover:
    """Decode the fields that a request of `handover_request` and a backup's record begin with."""
    if _pair(target) == _ALWAYS_ON_TARGET:
        return AlwaysOnHandover(_pair(watcher), -1 - int(since), origin_in(hint), _reasons_in(hint))
    return WatchHandover(_pair(watcher), _pair(target), hint, None if host is None else _pair(host), since)


def _fields_of(handover: Handover) -> tuple[ActorId, ActorId, str | None, list[Any] | None, float]:
    """Return the wire fields: watcher, target, hint, host and since."""
    if isinstance(handover, AlwaysOnHandover):
        return handover.actor, _ALWAYS_ON_TARGET, _hint_of(handover), None, -1 - handover.requested_in_view
    host = None if handover.target_host is None else list(handover.target_host)
    return handover.actor, handover.target, handover.target_node_hint, host, handover.began_in_view


def _hint_of(handover: AlwaysOnHandover) -> str | None:
    if handover.origin is None:
        return None
    if handover.reasons == (KEEP,):
        return str(handover.origin)
    reasons = json.dumps(handover.reasons).replace("@", "\\u0040")  # the last "@" must be that of the origin
    return f"{handover.origin}{_BEFORE_REASONS}{reasons}"


def _reasons_in(hint: str | None) -> tuple[str, ...]:
    _, _, after_call = (hint or "").rpartition("@")
    _, _, reasons = after_call.partition(_BEFORE_REASONS)
    return tuple(json.loads(reasons)) if reasons else (KEEP,)


def _pair(parts: Any) -> tuple[Any, Any]:
    """Return the first two values of a list or tuple as a tuple, which can be a key."""
    return parts[0], parts[1]

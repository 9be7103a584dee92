"""Remembers which actors were stopped on purpose, so that a node which was away does not bring them back. No I/O.

Each named spawn, and each request to keep an actor running, gets a `StartOrigin`. It stays with the actor through moves
and revivals. A `StopRecord` cancels the origin that it names. Across a network split the two sides may have started one
name independently, so a stop also cancels the earlier origins of that name from other generations of the cluster.
`StopLog.cancels` can limit that to the stops of the generation that has prevailed.

Only that last comparison uses the machines' clocks. Times are chosen to be later than all that the node knows of the
name, so a wrong clock cannot reorder a stop and a start of which one was made in the knowledge of the other.

The log is a set, so nodes merge their logs in any order. It holds the last `STOPS_MAX` stops.

A spawned actor's origin is stored as the claim id of its registry row:
``<call> @<generation>:<time>``. If a node has brought the actor back, `` by <node> <incarnation> merged`` follows.
"""

import re
import zlib
from collections import deque
from dataclasses import dataclass
from typing import Any

from ....discovery.member import Identity
from ..actor_ids import ActorId

STOPS_MAX = 10_000
"""The number of stopped actors that a node remembers."""

_ORIGIN = re.compile(r"(.*) @(\w*):([0-9a-f]+)(?: by .*)?", re.DOTALL)
_REVIVED = " merged"


@dataclass(frozen=True, slots=True)
class StartOrigin:
    """Identifies the call that started an actor.

    Attributes:
        call: A text that no other start of this actor has.
        generation: The short name of the cluster's generation in which the call was made.
        at_ms: The Unix time of the call in milliseconds.
    """

    call: str
    generation: str
    at_ms: int

    def __str__(self) -> str:
        """Encode the origin as a text, which `origin_in` reads."""
        return f"{self.call} @{self.generation}:{self.at_ms:x}"


def origin_in(text: str | None) -> StartOrigin | None:
    """Decode the origin in a claim id or other text. Return None if it has none."""
    match = _ORIGIN.fullmatch(text or "")
    if match is None:
        return None
    call, generation, at_ms = match.groups()
    return StartOrigin(call, generation, int(at_ms, 16))


def revived_claim(former_claim: str, by: Identity) -> str:
    """Return the claim id with which the node incarnation `by` brings an actor back. The actor keeps its origin."""
    origin = origin_in(former_claim)
    node, incarnation = by
    reviver = f"{node} {incarnation:x}{_REVIVED}"
    return reviver if origin is None else f"{origin} by {reviver}"


def is_revived_claim(claim: str) -> bool:
    """Return whether a claim id is that of an actor that was brought back. Watchers take it for the same actor."""
    return claim.endswith(_REVIVED)


@dataclass(frozen=True, slots=True)
class StopRecord:
    """The deliberate end of an actor.

    Attributes:
        actor: The actor's class name and key.
        call: The `StartOrigin.call` of the actor that ended. Empty if its name was stopped while it ran nowhere.
        generation: The short name of the cluster's generation in which it was stopped.
        at_ms: The Unix time of the stop in milliseconds.
    """

    actor: ActorId
    call: str
    generation: str
    at_ms: int

    def cancels(self, origin: StartOrigin) -> bool:
        """Return whether the actor of this name that began at `origin` must stay stopped."""
        if self.call == origin.call:
            return True
        # Within one generation a name has one actor at a time, so a stop of another one says nothing about this one.
        is_about_the_name = not self.call or self.generation != origin.generation
        return is_about_the_name and self.at_ms > origin.at_ms

    def to_wire(self) -> list[Any]:
        """Encode the stop as plain values."""
        return [*self.actor, self.call, self.generation, self.at_ms]


def stop_from_wire(parts: list[Any]) -> StopRecord:
    """Decode a stop from plain values. Further values, which a later release may add, are ignored."""
    type_name, key, call, generation, at_ms, *_ = parts
    return StopRecord((type_name, key), call, generation, at_ms)


class StopLog:
    """The stops that one node knows of.

    Attributes:
        digest: Equal on two nodes that have the same stops.
        complete_since_ms: The Unix time before which stops may be missing; 0 if none is.
    """

    def __init__(self) -> None:
        """Create an empty log that counts as complete."""
        self.digest = 0
        self.complete_since_ms = 0
        self._in_order: deque[StopRecord] = deque()
        self._by_actor: dict[ActorId, _StopsOfActor] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no stop is known."""
        return not self._in_order

    def stops(self) -> list[StopRecord]:
        """Return all stops, in the order in which this node has learned of them."""
        return list(self._in_order)

    def add(self, stop: StopRecord) -> None:
        """Remember a stop unless it is known already, and forget the oldest if there are too many."""
        stops_of_actor = self._by_actor.setdefault(stop.actor, _StopsOfActor())
        is_new = stops_of_actor.add(stop)
        if not is_new:
            return
        self._in_order.append(stop)
        self.digest ^= _digest_of(stop)
        if len(self._in_order) > STOPS_MAX:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        """Drop the stop that was learned first. The log is then incomplete up to that stop's time."""
        stop = self._in_order.popleft()
        self.digest ^= _digest_of(stop)
        self.may_have_missed(stop.at_ms)
        stops_of_actor = self._by_actor[stop.actor]
        stops_of_actor.remove(stop)
        if stops_of_actor.is_empty:
            del self._by_actor[stop.actor]

    def may_have_missed(self, until_ms: int) -> None:
        """Record that stops up to this Unix time may be missing."""
        self.complete_since_ms = max(self.complete_since_ms, until_ms)

    def cancels(self, actor: ActorId, origin: StartOrigin, prevailing: str | None = None) -> bool:
        """Return whether the actor that began at `origin` was stopped.

        If a `prevailing` generation is given, the stop of a namesake counts only if it was made in that one.
        """
        stops_of_actor = self._by_actor.get(actor)
        return stops_of_actor is not None and stops_of_actor.cancels(origin, prevailing)

    def knows(self, actor: ActorId) -> bool:
        """Return whether any actor of this name is known to have been stopped."""
        return actor in self._by_actor

    def time_for(self, actor: ActorId, now_ms: int) -> int:
        """Return the time for a new start or stop of an actor: `now_ms`, or just after its last known stop."""
        stops_of_actor = self._by_actor.get(actor)
        return now_ms if stops_of_actor is None else max(now_ms, stops_of_actor.last_ms + 1)


class _StopsOfActor:
    """The stops of one name. A program may start and stop one name all day, so no operation scans them."""

    __slots__ = ("_by_call", "_latest", "last_ms")

    def __init__(self) -> None:
        self.last_ms = 0
        """The Unix time of the latest stop."""
        self._by_call: dict[str, set[StopRecord]] = {}
        self._latest: dict[str | None, StopRecord] = {}
        """The latest stop in each generation, and under None the latest that names no call."""

    @property
    def is_empty(self) -> bool:
        return not self._by_call

    def add(self, stop: StopRecord) -> bool:
        """Add a stop, and return whether it is new."""
        stops_of_call = self._by_call.setdefault(stop.call, set())
        if stop in stops_of_call:
            return False
        stops_of_call.add(stop)
        self.last_ms = max(self.last_ms, stop.at_ms)
        group = stop.generation if stop.call else None
        latest = self._latest.get(group)
        if latest is None or stop.at_ms >= latest.at_ms:
            self._latest[group] = stop
        return True

    def remove(self, stop: StopRecord) -> None:
        stops_of_call = self._by_call[stop.call]
        stops_of_call.remove(stop)
        if not stops_of_call:
            del self._by_call[stop.call]

    def cancels(self, origin: StartOrigin, prevailing: str | None) -> bool:
        """Return whether a stop names this origin, or cancels it by time, as the latest of a group may."""
        if origin.call in self._by_call:
            return True
        groups = self._latest.keys() if prevailing is None else self._latest.keys() & {prevailing, None}
        return any(self._latest[group].cancels(origin) for group in groups)


def _digest_of(stop: StopRecord) -> int:
    """Return a hash of a stop that is the same in all processes. A log's digest is the XOR of these."""
    type_name, _ = stop.actor
    text = f"{stop.call} {stop.generation} {stop.at_ms} {type_name}".encode("utf-8", "surrogatepass")
    # The multiplication keeps similar stops from cancelling out, which they would because a CRC is linear.
    return (zlib.crc32(text) * (stop.at_ms | 1)) % (1 << 63)

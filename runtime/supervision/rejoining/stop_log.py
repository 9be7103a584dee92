"""Remembers which actors were stopped on purpose, so that a node which was away does not bring them back. No I/O.

Each named spawn, and each request to keep an actor running, gets an `StartOrigin`. It stays with the actor through
moves and revivals. A `StopRecord` cancels the origin that it names. Across a network split the two sides may have
started one name independently, so a stop also cancels the earlier origins of that name from other generations.

Only that last comparison uses the machines' clocks. Times are chosen to be later than all that the node knows of the
name, so a wrong clock cannot reorder a stop and a start of which one was made in the knowledge of the other.

The log is a set, so nodes merge their logs in any order. It holds the last `STOPS_MAX` stops.
"""

from __future__ import annotations

import re
import zlib
from collections import deque
from dataclasses import dataclass
from typing import Any

Target = tuple[str, Any]
"""An actor's class name and key."""

STOPS_MAX = 10_000
"""The number of stopped actors that a node remembers."""

_ORIGIN = re.compile(r"(.*) @(\w*):([0-9a-f]+)(?: by .*)?", re.DOTALL)


@dataclass(frozen=True, slots=True)
class StartOrigin:
    """Identifies the call that started an actor.

    Attributes:
        call: A text that no other start of this actor has.
        generation: The short name of the generation in which the call was made.
        at_ms: The Unix time of the call in milliseconds.
    """

    call: str
    generation: str
    at_ms: int

    def __str__(self) -> str:
        """Encode the origin for fields that earlier releases pass on unchanged, such as a row's claim."""
        return f"{self.call} @{self.generation}:{self.at_ms:x}"


def origin_in(text: str | None) -> StartOrigin | None:
    """Decode an origin, which may be followed by `` by …``. Return None for a text that has none."""
    match = _ORIGIN.fullmatch(text or "")
    return None if match is None else StartOrigin(match[1], match[2], int(match[3], 16))


@dataclass(frozen=True, slots=True)
class StopRecord:
    """The deliberate end of an actor.

    Attributes:
        actor: The actor's class name and key.
        call: The `StartOrigin.call` of the actor that ended. Empty if its name was stopped while it ran nowhere.
        generation: The short name of the generation in which it was stopped.
        at_ms: The Unix time of the stop in milliseconds.
    """

    actor: Target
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
    name, key, call, generation, at_ms, *_ = parts
    return StopRecord((name, key), call, generation, at_ms)


class StopLog:
    """The stops that one node knows of.

    Attributes:
        digest: Equal on two nodes that have the same stops.
        complete_since_ms: The Unix time before which stops may be missing; 0 if none is.
    """

    def __init__(self) -> None:
        """Start with no stops."""
        self.digest = 0
        self.complete_since_ms = 0
        self._in_order: deque[StopRecord] = deque()
        self._by_actor: dict[Target, _StopsOfActor] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no stop is known."""
        return not self._in_order

    def stops(self) -> list[StopRecord]:
        """Return all stops, in the order in which this node has learned of them."""
        return list(self._in_order)

    def add(self, stop: StopRecord) -> None:
        """Remember a stop unless it is known already, and forget the oldest if there are too many."""
        known = self._by_actor.setdefault(stop.actor, _StopsOfActor())
        if not known.add(stop):
            return
        self._in_order.append(stop)
        self.digest ^= _digest_of(stop)
        if len(self._in_order) > STOPS_MAX:
            self._forget(self._in_order.popleft())

    def _forget(self, stop: StopRecord) -> None:
        self.digest ^= _digest_of(stop)
        self.may_have_missed(stop.at_ms)
        known = self._by_actor[stop.actor]
        known.remove(stop)
        if known.is_empty:
            del self._by_actor[stop.actor]

    def may_have_missed(self, until_ms: int) -> None:
        """Record that stops up to this Unix time may be missing."""
        self.complete_since_ms = max(self.complete_since_ms, until_ms)

    def cancels(self, actor: Target, origin: StartOrigin) -> bool:
        """Return whether the actor that began at `origin` was stopped."""
        known = self._by_actor.get(actor)
        return known is not None and known.cancels(origin)

    def knows(self, actor: Target) -> bool:
        """Return whether any actor of this name is known to have been stopped."""
        return actor in self._by_actor

    def time_for(self, actor: Target, now_ms: int) -> int:
        """Return the time for a new start or stop of an actor: `now_ms`, or just after its last known stop."""
        known = self._by_actor.get(actor)
        return now_ms if known is None else max(now_ms, known.last_ms + 1)


class _StopsOfActor:
    """The stops of one name. A program may start and stop one name all day, so no operation scans them."""

    __slots__ = ("_by_call", "_latest", "last_ms")

    def __init__(self) -> None:
        self.last_ms = 0
        self._by_call: dict[str, set[StopRecord]] = {}
        self._latest: dict[str | None, StopRecord] = {}
        """The latest stop in each generation, and under None the latest that names no call."""

    @property
    def is_empty(self) -> bool:
        return not self._by_call

    def add(self, stop: StopRecord) -> bool:
        """Add a stop, and return whether it is new."""
        of_call = self._by_call.setdefault(stop.call, set())
        if stop in of_call:
            return False
        of_call.add(stop)
        self.last_ms = max(self.last_ms, stop.at_ms)
        group = stop.generation if stop.call else None
        if stop.at_ms >= self._latest.get(group, stop).at_ms:
            self._latest[group] = stop
        return True

    def remove(self, stop: StopRecord) -> None:
        of_call = self._by_call[stop.call]
        of_call.remove(stop)
        if not of_call:
            del self._by_call[stop.call]

    def cancels(self, origin: StartOrigin) -> bool:
        return origin.call in self._by_call or any(stop.cancels(origin) for stop in self._latest.values())


def _digest_of(stop: StopRecord) -> int:
    text = f"{stop.call} {stop.generation} {stop.at_ms} {stop.actor[0]}".encode("utf-8", "surrogatepass")
    # The multiplication keeps similar stops from cancelling out, which they would because a CRC is linear.
    return (zlib.crc32(text) * (stop.at_ms | 1)) % (1 << 63)

"""`DeviceLedger`: the claims on one machine's devices, and which of them are granted next. No I/O and no clock.

Invariant: on each device, the free share and the granted shares add up to one, and none is negative.

Shares are fractions of a device, so two nodes count rightly even if they declare its size in different units.

Actors come first, then higher priorities, then those who have no device yet, each in order of arrival. Room is set
aside for such a claim while it waits, so that smaller ones cannot starve it.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from fractions import Fraction
from functools import lru_cache

WHOLE = Fraction(1)

Room = defaultdict[str, Fraction]
"""The share that is left of each device."""


@dataclass(frozen=True, slots=True)
class DeviceClaim:
    """A wish for devices, or the right to use them. Nodes of different releases read each other's.

    Attributes:
        name: Unique on the machine.
        order: Higher than that of all claims that existed when it was made.
        owner: Equal for the claims of one function, or one actor, on one node.
        who: The owner's name for people.
        shares: Each device that would do, with the share of it that is needed.
        count: How many of those devices it needs.
        is_lasting: Whether it is an actor's, which makes way for nobody.
        devices: Those that it was granted; empty while it waits.
        priority: That of the work for which it waits.
    """

    name: str
    order: int
    owner: str
    who: str
    shares: tuple[tuple[str, Fraction], ...]
    count: int
    is_lasting: bool
    devices: tuple[str, ...] = ()
    priority: int = 0

    def encode(self) -> bytes:
        """Return the content of its file."""
        return json.dumps(asdict(self), default=str).encode()

    @staticmethod
    @lru_cache(1024)  # Each review reads all claims.
    def decode(content: bytes) -> DeviceClaim:
        """Undo `encode`, ignoring the fields of later releases. Raise `ValueError` if the content is damaged."""
        try:
            fields = json.loads(content)
            shares = tuple((device, Fraction(share)) for device, share in fields["shares"])
            head = fields["name"], fields["order"], fields["owner"], fields["who"]
            devices = tuple(fields["devices"])
            return DeviceClaim(*head, shares, fields["count"], fields["is_lasting"], devices, fields.get("priority", 0))
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"the claim of another process is damaged ({error!r}): stop that process") from None

    def fitting(self, room: Room) -> list[str]:
        """Return the devices on which its share is left; none if those are too few."""
        devices = [device for device, share in self.shares if room[device] >= share]
        return devices if len(devices) >= self.count else []

    def take_from(self, room: Room, devices: Iterable[str], times: int = 1) -> None:
        """Subtract its share of some devices from the room. With `times` -1, give that back."""
        shares = dict(self.shares)
        for device in devices:
            room[device] -= times * shares[device]


class DeviceLedger:
    """One node's copy of its machine's claims.

    Attributes:
        claims: By name.
    """

    def __init__(self, on_change: Callable[[DeviceLedger], None]) -> None:
        """Begin without claims. `on_change` is called after each change, so that a simulation can check it."""
        self.claims: dict[str, DeviceClaim] = {}
        self._free = _empty_devices()
        self._on_change = on_change

    # ---- changes ----

    def put(self, claim: DeviceClaim) -> None:
        """Add a claim, or replace the one of its name."""
        self.remove(claim.name)
        self.claims[claim.name] = claim
        claim.take_from(self._free, claim.devices)
        self._on_change(self)

    def remove(self, name: str) -> None:
        """End a claim, if it exists."""
        claim = self.claims.pop(name, None)
        if claim is not None:
            claim.take_from(self._free, claim.devices, -1)
            self._on_change(self)

    def follow(self, claims: Mapping[str, DeviceClaim]) -> None:
        """Take over the claims that the machine has now. Ended ones go first, because others may have their room."""
        for name in [name for name in self.claims if name not in claims]:
            self.remove(name)
        for claim in claims.values():
            if self.claims.get(claim.name) != claim:
                self.put(claim)

    # ---- questions ----

    @property
    def next_order(self) -> int:
        """The `DeviceClaim.order` for a new claim."""
        return max((claim.order for claim in self.claims.values()), default=0) + 1

    def free(self, device: str) -> Fraction:
        """Return the share of a device that nobody holds."""
        return self._free[device]

    def room_beside_actors(self) -> Room:
        """Return what would be free if all tasks and jobs had ended."""
        return _room_beside(claim for claim in self.claims.values() if claim.is_lasting)

    def has_device(self, owner: str) -> bool:
        """Return whether one of an owner's claims is granted."""
        return any(claim.owner == owner and claim.devices for claim in self.claims.values())

    def waiting(self) -> list[DeviceClaim]:
        """Return the claims that wait, in the order in which they are served."""
        holding = {claim.owner for claim in self.claims.values() if claim.devices}
        waiting = [claim for claim in self.claims.values() if not claim.devices]

        def place(claim: DeviceClaim) -> tuple[bool, float, bool, int]:
            return not claim.is_lasting, -claim.priority, claim.owner in holding, claim.order

        return sorted(waiting, key=place)

    def devices_to_gain(self, claim: DeviceClaim) -> list[str]:
        """Return the devices that a claim would fit on if the tasks and jobs of other owners made way."""
        staying = (other for other in self.claims.values() if other.is_lasting or other.owner == claim.owner)
        return claim.fitting(_room_beside(staying))

    def due_grants(self) -> list[DeviceClaim]:
        """Return the waiting claims that can be granted now, each with its devices. Their nodes `put` them."""
        free = self._free.copy()
        beside_actors = self.room_beside_actors()
        granted: list[DeviceClaim] = []
        waiting = self.waiting()
        for claim in waiting:
            chosen = _tightest(claim, free)
            if chosen:
                granted.append(replace(claim, devices=chosen))
            elif not self.has_device(claim.owner):
                chosen = _emptiest(claim.fitting(beside_actors), claim.count, free)
            elif claim.priority > waiting[-1].priority:
                chosen = _emptiest(self.devices_to_gain(claim), claim.count, free)
            claim.take_from(free, chosen)
            if claim.is_lasting:  # A later claim must not wait for room that this actor will keep.
                claim.take_from(beside_actors, chosen)
        return granted

    def rivals(self, holder: DeviceClaim) -> list[DeviceClaim]:
        """Return the claims of other owners that must wait, and could use one of a holder's devices."""
        others = [claim for claim in self.waiting() if claim.owner != holder.owner]
        if not others:
            return []
        beside_actors = self.room_beside_actors()
        near = [claim for claim in others if not set(holder.devices).isdisjoint(claim.fitting(beside_actors))]
        due = {claim.name for claim in self.due_grants()} if near else ()
        return [claim for claim in near if claim.name not in due]

    def imbalance(self) -> str | None:
        """Say how the invariant is broken, or return None if it holds."""
        left = _room_beside(self.claims.values())
        for device in sorted(left.keys() | self._free.keys()):
            if self._free[device] != left[device] or left[device] < 0:
                return f"of the device {device}, {self._free[device]} is free and {WHOLE - left[device]} is held"
        return None


def _empty_devices() -> Room:
    return defaultdict(lambda: WHOLE)


def _room_beside(claims: Iterable[DeviceClaim]) -> Room:
    room = _empty_devices()
    for claim in claims:
        claim.take_from(room, claim.devices)
    return room


def _emptiest(devices: list[str], count: int, free: Room) -> tuple[str, ...]:
    return tuple(sorted(devices, key=lambda device: -free[device])[:count])


def _tightest(claim: DeviceClaim, free: Room) -> tuple[str, ...]:
    """Choose the devices with the fewest free units that will do, so that large ones stay free for large needs."""
    shares = dict(claim.shares)
    # A claim lists its devices from the smallest, which decides among those that it would fill equally.
    return tuple(sorted(claim.fitting(free), key=lambda device: free[device] / shares[device])[: claim.count])

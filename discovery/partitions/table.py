"""The partition table of one actor class, shared by the membership thread and the actor event loop.

On each node, a partition is in one of four states:

* ``REMOTE``: another node owns it.
* ``OPENING``: this node owns it, but another node may still have activations in it. Messages wait.
* ``OPEN``: this node serves it while holding a lease.
* ``DRAINING``: it was reassigned. Existing activations may finish, and no new ones start.

The states are stored as three bitmasks, so a view updates all partitions at once. Only the membership thread
(`Handoff`) writes the states, and only the event loop writes the activation counts. There is no lock. The order of
steps prevents an activation from starting in a partition that is being handed off:

* The event loop increments the count, then reads the state, and undoes the increment if the partition is not open.
* The membership thread changes the state, then reads the count.

In any interleaving, at least one thread sees the other's write. No activation starts in a draining partition, so once
the membership thread has seen it empty, it stays empty until its state changes.
"""

import enum
from collections.abc import Iterator

PARTITIONS = 1024
"""Number of slices of the hash ring; a power of two."""


class Place(enum.IntEnum):
    """The state of a partition on one member."""

    REMOTE = 0
    OPENING = 1
    OPEN = 2
    DRAINING = 3


class Share:
    """The state and activation count of each partition of one class.

    Attributes:
        open: Bitmask of the OPEN partitions; bit p stands for partition p.
        opening: Bitmask of the OPENING partitions.
        draining: Bitmask of the DRAINING partitions.
        number: The number of the view that these states reflect. It is written after lost partitions close and before
            gained ones open. A partition seen open between two reads of the same number is open under that view.
        pinned: Bitmask of the partitions with an activation that is not counted, because its key is pinned; see `pins`.
        pins_known_in: The number of the last view whose members all know those pins. Under a later view the partitions
            count as held. The event loop sets a bit before it takes the activation off the count.
        handed_over_in: The number of the last view under which no other member was draining any partition, or -1.
    """

    __slots__ = ("draining", "handed_over_in", "number", "open", "opening", "pinned", "pins_known_in", "running")

    def __init__(self) -> None:
        """Start with all partitions REMOTE."""
        self.open = 0
        self.opening = 0
        self.draining = 0
        self.number = 0
        self.pinned = 0
        self.pins_known_in = 0
        self.handed_over_in = -1
        self.running = [0] * PARTITIONS

    # On the actor event loop

    def enter(self, partition: int) -> bool:
        """Count a new activation if the partition is open; return whether the activation may start."""
        self.running[partition] += 1
        if self.open >> partition & 1:
            return True
        self.running[partition] -= 1
        return False

    def leave(self, partition: int, count: int = 1) -> bool:
        """Count the end of `count` activations; return whether a draining partition is now empty."""
        self.running[partition] -= count
        return bool(self.draining >> partition & 1) and self.running[partition] == 0

    # On the membership thread

    @property
    def drained(self) -> int:
        """A bitmask of the draining partitions that have no activations left.

        Read this when a partition starts draining and whenever `leave` has returned True. The notification alone is not
        enough, because the state may have changed since it was sent.
        """
        if not self.draining or not any(self.running):
            return self.draining
        return sum(1 << partition for partition in bits_of(self.draining) if self.running[partition] == 0)

    # On either thread

    def place(self, partition: int) -> Place:
        """Return a partition's current state."""
        if self.open >> partition & 1:
            return Place.OPEN
        if self.draining >> partition & 1:
            return Place.DRAINING
        return Place.OPENING if self.opening >> partition & 1 else Place.REMOTE


def bits_of(bits: int) -> Iterator[int]:
    """Yield the indices of the set bits, lowest first."""
    while bits:
        lowest = bits & -bits
        yield lowest.bit_length() - 1
        bits ^= lowest

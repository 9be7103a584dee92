"""The simulated network: packet delay, loss, duplication and partitions.

Datagrams can be lost, duplicated, delayed and therefore reordered. TCP retransmits, so there loss becomes delay (see
`tcp`). A path can be cut in one or both directions, and then drops packets silently.

All randomness comes from the simulation's seed. Delays are in seconds, probabilities from 0 to 1.
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from .world import World

if TYPE_CHECKING:
    from .machine import Machine

RESEND = 0.2
"""Seconds until TCP retransmits an unacknowledged segment; doubles with each attempt."""

RESEND_MAX = 120.0

SYN_TIMEOUT = 1.0
"""Seconds until a SYN is retransmitted; doubles with each attempt."""

SYN_TRIES = 7


@dataclass(slots=True)
class Quality:
    """The delay and reliability of a path from one machine to another.

    Attributes:
        delay: The minimum delay of a packet, in seconds.
        jitter: The typical extra delay, in seconds; the distribution has a long tail.
        loss: The probability that a packet is lost.
        duplicates: The probability that a datagram arrives twice.
    """

    delay: float = 0.0001
    jitter: float = 0.0002
    loss: float = 0.0
    duplicates: float = 0.0


class Network:
    """The machines, by IP address, and the paths between them.

    Attributes:
        quality: The default quality of a path.
        datagrams: The number of datagrams sent.
        segments: The number of TCP segments sent.
        resends_until: The world time at which the last retransmitted segment arrives.
        asleep: The IP addresses of the machines that sleep, and so neither send nor receive.
    """

    def __init__(self, world: World) -> None:
        """Create a network without machines."""
        self.world = world
        self.machines: dict[str, Machine] = {}
        self.quality = Quality()
        self.datagrams = 0
        self.segments = 0
        self.resends_until = 0.0
        self.asleep: set[str] = set()
        self._paths: dict[tuple[str, str], Quality] = {}
        self._cut: set[tuple[str, str]] = set()
        self._blocked_dials: set[tuple[str, str]] = set()
        self._rng = world.random("network")
        self._draw = self._rng.random

    def join(self, machine: Machine) -> None:
        """Connect a machine."""
        self.machines[machine.ip] = machine

    # ---- faults ------------------------------------------------------------------------------------

    def cut(self, sources: Iterable[Machine], targets: Iterable[Machine]) -> None:
        """Drop all packets from `sources` to `targets`; the other direction is unaffected."""
        targets = list(targets)
        self._cut.update((one.ip, other.ip) for one in sources for other in targets if one is not other)

    def block_dials(self, source: Machine, target: Machine) -> None:
        """Drop new TCP connections from `source` to `target`. Existing connections are not affected."""
        self._blocked_dials.add((source.ip, target.ip))

    def heal(self) -> None:
        """Restore all cut paths and reset every path to `quality`."""
        self._cut.clear()
        self._blocked_dials.clear()
        self._paths.clear()

    def set_path(self, source: Machine, target: Machine, quality: Quality) -> None:
        """Override the quality of the path from `source` to `target` until `heal`."""
        self._paths[source.ip, target.ip] = quality

    # ---- packets -----------------------------------------------------------------------------------

    def is_open(self, source: str, target: str) -> bool:
        """Return whether the path between two IP addresses is not cut, both are awake, and the target is on."""
        if self._cut and (source, target) in self._cut:
            return False
        if self.asleep and (source in self.asleep or target in self.asleep):
            return False
        machine = self.machines.get(target)
        return machine is not None and machine.is_on

    def may_dial(self, source: str, target: str) -> bool:
        """Return whether no firewall drops new connections from one IP address to another."""
        return (source, target) not in self._blocked_dials

    def time_of(self, source: str, target: str, *, is_resent: bool) -> float | None:
        """Return a packet's random delay in seconds, or None if the packet is lost.

        Args:
            source: The sender's IP address.
            target: The receiver's IP address.
            is_resent: Whether a lost packet is retransmitted, which turns loss into delay.
        """
        quality = self._paths.get((source, target), self.quality) if self._paths else self.quality
        draw = self._draw
        seconds = quality.delay
        if quality.jitter:
            chance = draw()
            seconds += quality.jitter * (chance / (1.02 - chance))
        if quality.loss:
            wait = RESEND
            while draw() < quality.loss:
                if not is_resent:
                    return None
                seconds += wait
                wait = min(wait * 2, RESEND_MAX)
            if seconds > RESEND:
                self.resends_until = max(self.resends_until, self.world.now + seconds)
        return seconds

    def send_datagram(self, data: bytes, source: tuple[str, int], target: tuple[str, int], lead: float) -> None:
        """Send one datagram on its way, `lead` seconds from now."""
        self.datagrams += 1
        if self._cut and (source[0], target[0]) in self._cut:
            return
        quality = self._paths.get((source[0], target[0]), self.quality) if self._paths else self.quality
        copies = 1
        if quality.duplicates and self._draw() < quality.duplicates:
            copies = 2
        for _ in range(copies):
            seconds = self.time_of(source[0], target[0], is_resent=False)
            if seconds is not None:
                self.world.later(lead + seconds, partial(self.receive_datagram, data, source, target))

    def receive_datagram(self, data: bytes, source: tuple[str, int], target: tuple[str, int]) -> None:
        """Deliver a datagram if its path is still open."""
        if self.is_open(source[0], target[0]):
            self.world.trace.arrived(self.world.now, target[0], data)
            self.machines[target[0]].receive_datagram(data, source, target[1])

    def after_a_packet(self, source: str, target: str, action: Callable[[], object]) -> None:
        """Send one packet without retransmission, and call `action` if and when the packet arrives."""
        seconds = self.time_of(source, target, is_resent=False)
        if seconds is not None:
            self.world.later(seconds, lambda: action() if self.is_open(source, target) else None)

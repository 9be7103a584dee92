"""Simulated multicast discovery, the substitute for zeroconf.

A node's announcement reaches every reachable node that shares its tag. All announcements are repeated when the network
heals. A killed node does not withdraw its announcement.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ...discovery.sources.source import Announcement
from .loop import VirtualLoop
from .machine import Machine
from .network import Network


@dataclass(eq=False)
class _Listener:
    machine: Machine
    loop: VirtualLoop
    announcement: Announcement
    found: Callable[[str], None]
    gone: Callable[[str], None]


class MulticastGroup:
    """The multicast group that all simulated nodes share."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.listeners: dict[_Listener, None] = {}

    def announce_all(self) -> None:
        """Repeat every node's announcement."""
        for one in list(self.listeners):
            self.announce(one)

    def announce(self, sender: _Listener) -> None:
        """Send one node's announcement to all other nodes."""
        for other in list(self.listeners):
            if other is not sender:
                self._send(sender, other)

    def _send(self, sender: _Listener, receiver: _Listener) -> None:
        if sender.loop.is_dead or sender.announcement.tags[0] not in receiver.announcement.tags:
            return
        address = sender.announcement.address
        self.network.after_a_packet(
            sender.machine.ip,
            receiver.machine.ip,
            partial(receiver.loop.call_soon, receiver.found, address),
        )

    def add(self, listener: _Listener) -> None:
        """Add a node and exchange announcements with the other nodes."""
        self.listeners[listener] = None
        self.announce(listener)
        for other in list(self.listeners):
            if other is not listener:
                self._send(other, listener)

    def remove(self, listener: _Listener) -> None:
        """Remove a node and withdraw its announcement."""
        self.listeners.pop(listener, None)
        for other in list(self.listeners):
            self.network.after_a_packet(
                listener.machine.ip,
                other.machine.ip,
                partial(other.loop.call_soon, other.gone, listener.announcement.address),
            )


class MulticastSource:
    """The `Source` of one simulated node."""

    is_explicit = False

    def __init__(self, group: MulticastGroup) -> None:
        self._group = group
        self._listener: _Listener | None = None

    def __repr__(self) -> str:
        return "MulticastSource()"

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Announce this node and start reporting other nodes."""
        loop = self._group.network.world.current
        assert loop is not None, "sources run inside the simulation"
        self._listener = _Listener(loop.process.machine, loop, announcement, found, gone)
        self._group.add(self._listener)

    async def announce(self, announcement: Announcement) -> None:
        """Replace this node's announcement."""
        if self._listener is not None:
            self._listener.announcement = announcement
            self._group.announce(self._listener)

    async def stop(self) -> None:
        """Withdraw this node's announcement."""
        if self._listener is not None:
            listener = self._listener
            self._listener = None
            self._group.remove(listener)

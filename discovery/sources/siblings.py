"""Discovery among the workers of one machine or container, whatever the configured sources can show.

*Siblings* are nodes of one cluster that have the same `listen` and the same discovery, and each take another port. A
name in DNS or a list of seeds shows one port at most. Nodes with other settings may be kept apart on purpose.

Each node binds an abstract Unix socket whose name ends in its port, and then reads the kernel's list of such names. Of
any two, the later one so finds the other. The kernel removes a name with its process, and shows it only within one
network namespace. Any local user can bind such a name, but an address is only dialled, and TLS authenticates the peer.

Only Linux has these names. Elsewhere this source finds nobody.
"""

import hashlib
import os
import re
import socket
from collections.abc import Callable, Sequence

from ringcast.system.sockets import abstract_names, bind_abstract

from ..transport.address import ListenOn, is_loopback, join_address, split_address
from .multicast import Zeroconf
from .source import Announcement, Source

_NAME = re.compile(rb" @ringcast-([0-9a-f]{16})-[0-9a-f]{8}-([1-9][0-9]{0,4})$", re.MULTILINE)
_FOUND_MAX = 256


def with_siblings(sources: Sequence[Source], listen: str) -> Sequence[Source]:
    """Return the sources, and `Siblings` too if several workers can share these settings and may miss each other."""
    where = ListenOn.parse(listen)
    has_one_port = where.first_port == where.last_port != 0
    finds_them = is_loopback(where.host) and any(isinstance(source, Zeroconf) for source in sources)
    if not sources or has_one_port or finds_them:
        return sources
    # The default `repr` holds a memory address, which differs between workers.
    shown = [repr(type(one) if type(one).__repr__ is object.__repr__ else one) for one in sources]
    return [*sources, Siblings(repr((where, shown)))]


class Siblings:
    """Finds the nodes in this network namespace that were given the same `settings`."""

    is_explicit = False

    def __init__(self, settings: str) -> None:
        """Store the settings; nothing is bound yet."""
        self._settings = settings
        self._socket: socket.socket | None = None

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Bind this node's name, and report the siblings that have started before."""
        self._found = found
        await self.announce(announcement)

    async def announce(self, announcement: Announcement) -> None:
        """Replace this node's name, and report the siblings that have one of the tags."""
        await self.stop()
        host, port = split_address(announcement.address)
        keys = [
            hashlib.sha256(f"{tag} {host} {self._settings!a}".encode()).hexdigest()[:16] for tag in announcement.tags
        ]
        for other in self._meet(f"ringcast-{keys[0]}-{os.urandom(4).hex()}-{port}", keys)[:_FOUND_MAX]:
            self._found(join_address(host, other))

    def _meet(self, name: str, keys: Sequence[str]) -> list[int]:
        """Bind the name, and return the ports in the other names that have one of the keys."""
        try:
            self._socket = bind_abstract(name)
            others = _NAME.findall(abstract_names().replace(name.encode(), b""))
        except OSError, ValueError:  # this system has no abstract sockets, or does not list them
            return []
        return sorted({int(port) for key, port in others if key.decode() in keys and int(port) < 65536})

    async def stop(self) -> None:
        """Give up this node's name."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

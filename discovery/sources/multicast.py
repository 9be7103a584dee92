"""Discovery within one network segment, by multicast DNS service discovery.

Each node announces `_ringcast._tcp.local.` with its address, its port and the cluster's discovery tag. It browses for
that tag continuously, so nodes that start at different times still meet. The tag is derived from the secret and the
cluster name, and reveals neither. A node that listens on loopback announces and browses only on 127.0.0.1.

A browser asks only during its first seconds, and the network may come later. So one node of each cluster repeats its
announcement as a *beacon*, which the others hear and leave to it. Two parts that a network has kept apart each have a
beacon, and whoever hears one for the first time, or after a gap, reports its address anew.

A node that may be reached at any of its machine's addresses announces on each network the one that it has there, and
follows them as they come and go.

A node on a LAN that hears only other tags says so once, because a wrong secret would otherwise leave no trace.

Announcements are untrusted: any host on the segment can copy a tag or withdraw another node's announcement. An
announced address is only dialled, and TLS then authenticates the peer. The cost of a flood is bounded. At most
`_REPORTED_MAX` addresses are kept, and the oldest is evicted. After a burst of `_BURST` addresses, one is reported
every `_PAUSE` seconds. Only nodes that listen on loopback accept loopback addresses.

References:
    RFC 6762 (multicast DNS), RFC 6763 (service discovery).
"""

from __future__ import annotations  # noqa: TID251 - It keeps the public signatures readable.

import asyncio
import os
import random
import re
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, ip_address
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import ConfigError
from ringcast.logger import get_logger

from ..transport.address import join_address, split_address
from .source import Announcement

if TYPE_CHECKING:
    from zeroconf import RecordUpdate, RecordUpdateListener, ServiceInfo, ServiceStateChange
    from zeroconf import Zeroconf as Multicast
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf


SERVICE_TYPE = "_ringcast._tcp.local."
_ASK_LIMIT_MS = 3000

_REPORTED_MAX = 256
"""Maximum number of announced addresses kept for dialling. One address that answers is enough to join."""

_ASKING_MAX = 32
"""Maximum number of concurrent queries for announcements that arrived without an address."""

_PAUSE = 0.1
"""Seconds between reported addresses at the sustained rate. Each report causes repeated dials."""

_BURST = 32
"""Number of addresses that are reported without delay after a quiet period."""

_BEACON_EVERY = 6.0
"""Seconds between two beacons of a cluster."""

_BEACON_MISSED = 7.0
"""Seconds after which a beacon counts as missed. The other nodes then send one within `_BEACON_SPREAD` seconds."""
_BEACON_SPREAD = 2.0

_BEACON_TTL = 3600
"""The lifetime of a beacon's records in seconds, by which it is told from the answer to a question."""

_LOOK_EVERY = 2.0
"""Seconds between two looks at the machine's interfaces."""

_ALONE_FOR = 10.0
"""Seconds that a node waits for its own cluster after it has heard another, before it warns."""

_NETWORKS_MAX = 16
"""Maximum number of networks with an announcement of their own. Each takes two sockets."""

_NAME = re.compile(rf"[0-9a-f]{{16}}-([0-9a-f]{{2,32}})\.{re.escape(SERVICE_TYPE)}")


def tag_in(name: str) -> str | None:
    """Return the discovery tag in a service name, or None if the name does not have ringcast's format."""
    match = _NAME.fullmatch(name)
    return match[1] if match else None


def address_in(info: ServiceInfo) -> str | None:
    """Return the address that is announced, or None if there is none that can be dialled."""
    from zeroconf import IPVersion

    for host in info.ip_addresses_by_version(IPVersion.All)[:1]:
        if info.port and not (host.is_multicast or host.is_unspecified):
            return join_address(str(host), info.port)
    return None


@dataclass(frozen=True, slots=True)
class _Network:
    """Where one announcement is made.

    Attributes:
        interfaces: The addresses of the interfaces; empty for all.
        own: The address that is announced there; None for the advertised one.
    """

    interfaces: tuple[str, ...]
    own: IPv4Interface | None = None


@dataclass(slots=True, eq=False)
class _Responder:
    """The sockets, the announcement and the browser on one network."""

    network: _Network
    multicast: AsyncZeroconf
    own: AsyncServiceInfo | None = None
    browser: AsyncServiceBrowser | None = None
    beacon_at: float = 0.0


class Zeroconf:
    """Discovery by multicast, the default: `Zeroconf()`, or `Zeroconf(interfaces=["10.0.0.5"])`."""

    is_explicit = False

    def __init__(self, interfaces: Sequence[str] | None = None) -> None:
        """Select interfaces by their IP addresses. None selects the interfaces that the node listens on.

        Raises:
            ConfigError: If `interfaces` is not a list of IP addresses.
        """
        takes = "Zeroconf(interfaces=...) takes a list of this machine's IP addresses, such as ['10.0.0.5']"
        if isinstance(interfaces, str) or (interfaces is not None and not interfaces):
            raise ConfigError(f"{takes}, not {interfaces!r}")
        for interface in interfaces or ():
            try:
                ip_address(interface)
            except ValueError as error:
                raise ConfigError(f"{takes}: {error}") from error
        self._interfaces = interfaces
        self._announcement: Announcement | None = None
        self._responders: list[_Responder] = []
        self._machine: list[tuple[int, IPv4Interface]] = []
        """The machine's interfaces when the responders were opened."""
        self._beacons: dict[str, float] = {}
        """When each reported name's beacon was last heard."""
        self._tags: tuple[str, ...] = ()
        self._is_loopback = True
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._waiting: dict[str, str] = {}
        self._reported: dict[str, str] = {}
        self._has_waiting = asyncio.Event()
        self._has_heard_other = False
        """Whether the one chance to warn of a node with another tag has been taken."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._changing = asyncio.Lock()

    def __repr__(self) -> str:
        """Return the equivalent constructor call."""
        return f"Zeroconf(interfaces={self._interfaces!r})" if self._interfaces else "Zeroconf()"

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Start announcing and browsing. If multicast is unavailable, log the alternatives and return."""
        if self._announcement is not None:
            raise ConfigError("a Zeroconf() serves one node; give each node its own")
        self._announcement = announcement
        self._found = found
        self._gone = gone
        self._is_loopback = announcement.is_loopback
        self._start(self._report_addresses())
        if not announcement.is_loopback:
            self._machine = _interfaces()
            self._start(self._follow_network())
        self._open(announcement)
        await self.announce(announcement)

    def _open(self, announcement: Announcement) -> None:
        # Imported lazily, so that nodes without multicast discovery save the import time.
        from zeroconf import InterfaceChoice, IPVersion
        from zeroconf.asyncio import AsyncZeroconf

        trouble: OSError | None = None
        for network in self._networks(announcement):
            try:
                where = list(network.interfaces) or InterfaceChoice.All
                multicast = AsyncZeroconf(interfaces=where, ip_version=IPVersion.V4Only)
            except OSError as error:
                trouble = error
            else:
                multicast.zeroconf.async_add_listener(_listener(self._on_records), None)
                self._responders.append(_Responder(network, multicast))
        if not self._responders:
            get_logger("ringcast.discovery").warning(
                "no multicast here, so zeroconf finds nobody: "
                "name some nodes with discovery=[Seeds(['host:port'])], or use Dns",
                node=announcement.node_id,
                reason=str(trouble),
            )

    def _networks(self, announcement: Announcement) -> list[_Network]:
        """Return where to announce what. The network of the advertised address is first, and includes the loopback."""
        where = self._where(announcement)
        host = split_address(announcement.address)[0]
        owns: dict[int, IPv4Interface] = {}
        for index, own in sorted(self._machine, key=lambda found: str(found[1].ip) != host):
            if not (own.is_loopback or own.is_link_local) and (not where or str(own.ip) in where):
                owns.setdefault(index, own)
        if not announcement.is_detected or ":" in host or {str(own.ip) for own in owns.values()} <= {host}:
            return [_Network(tuple(where))]
        first, *others = list(owns.values())[:_NETWORKS_MAX]
        loopback = () if where else ("127.0.0.1",)
        return [_Network((str(first.ip), *loopback), first), *(_Network((str(own.ip),), own) for own in others)]

    def _where(self, announcement: Announcement) -> list[str]:
        """Return the addresses of the interfaces to use; empty for all."""
        if announcement.is_loopback:
            return ["127.0.0.1"]
        if self._interfaces is not None:
            return list(self._interfaces)
        host = announcement.listens_on
        return [host] if host is not None and ip_address(host).version == 4 else []

    async def announce(self, announcement: Announcement) -> None:
        """Replace the current announcement, and restart browsing with its tags."""
        if self._announcement is not None:
            async with self._changing:
                self._announcement = announcement
                self._tags = announcement.tags
                await asyncio.gather(*(self._announce(responder, announcement) for responder in self._responders))

    async def _announce(self, responder: _Responder, announcement: Announcement) -> None:
        from zeroconf import DNSQuestionType
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo

        multicast = responder.multicast
        there = responder.network.own
        if responder.browser is not None:
            await responder.browser.async_cancel()
        if responder.own is not None:
            withdraw = cast(
                "Callable[..., Awaitable[Awaitable[object]]]",
                multicast.async_unregister_service,  # pyright: ignore[reportUnknownMemberType]
            )
            await (await withdraw(responder.own))
        host, port = split_address(announcement.address)
        name = os.urandom(8).hex()  # random, so that observers cannot identify or track the node
        responder.own = AsyncServiceInfo(
            SERVICE_TYPE,
            f"{name}-{announcement.tags[0]}.{SERVICE_TYPE}",
            port=port,
            addresses=[(await _literal(host) if there is None else there.ip).packed],
            server=f"{name}.local.",
        )
        responder.beacon_at = asyncio.get_running_loop().time() + random.uniform(0.5, 1.0) * _BEACON_EVERY
        # A new browser also reports cached services, which may match now that the tags have changed.
        responder.browser = AsyncServiceBrowser(
            multicast.zeroconf, SERVICE_TYPE, handlers=[self._on_change], question_type=DNSQuestionType.QM
        )
        # Skip the probe for name conflicts: it takes half a second, and the name is random.
        register = cast(
            "Callable[..., Awaitable[Awaitable[object]]]",
            multicast.async_register_service,  # pyright: ignore[reportUnknownMemberType]
        )
        self._start(_finish(await register(responder.own, cooperating_responders=True)))

    async def stop(self) -> None:
        """Withdraw the announcement and stop browsing."""
        if self._announcement is None:
            return
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        async with self._changing:
            await self._close()
            self._announcement = None

    async def _close(self) -> None:
        async def close(responder: _Responder) -> None:
            if responder.browser is not None:
                await responder.browser.async_cancel()
            await responder.multicast.async_unregister_all_services()
            await responder.multicast.async_close()
            self._responders.remove(responder)

        await asyncio.gather(*map(close, list(self._responders)))

    async def _follow_network(self) -> None:
        """Send the beacons that are due, and begin anew when the machine's interfaces have changed."""
        loop = asyncio.get_running_loop()
        while self._announcement is not None:
            due = min((one.beacon_at for one in self._responders if one.own is not None), default=float("inf"))
            await asyncio.sleep(min(due - loop.time(), _LOOK_EVERY))
            if (machine := _interfaces()) and machine != self._machine:
                self._machine = machine
                await asyncio.wait([self._start(self._reopen())])
            for responder in self._responders:
                if responder.own is not None and loop.time() >= responder.beacon_at:
                    responder.beacon_at = loop.time() + _BEACON_EVERY
                    zeroconf = responder.multicast.zeroconf
                    zeroconf.async_send(zeroconf.generate_service_broadcast(responder.own, _BEACON_TTL))

    async def _reopen(self) -> None:
        async with self._changing:
            assert self._announcement is not None, "`stop` ends this task first"
            await self._close()
            for name in list(self._reported):  # the new browsers would never report their end
                self._withdraw(name)
            self._open(self._announcement)
        await self.announce(self._announcement)

    def _on_records(self, updates: list[RecordUpdate]) -> None:
        """Leave the next beacon to a node that has sent one, and report its address anew if it has been silent."""
        now = asyncio.get_running_loop().time()
        for update in updates:
            name: str = getattr(update.new, "alias", "")
            if update.new.ttl != _BEACON_TTL or (address := self._reported.get(name)) is None:
                continue
            for responder in self._responders:
                own = responder.network.own
                if own is None or ip_address(split_address(address)[0]) in own.network:
                    responder.beacon_at = now + _BEACON_MISSED + random.uniform(0.0, _BEACON_SPREAD)
            was_silent = now >= self._beacons.get(name, float("-inf")) + _BEACON_MISSED
            self._beacons[name] = now
            if was_silent:  # the membership may be dialling it only twice a minute by now
                self._gone(address)
                self._found(address)

    def _on_change(self, zeroconf: Multicast, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        from zeroconf import ServiceStateChange
        from zeroconf.asyncio import AsyncServiceInfo

        if any(responder.own is not None and responder.own.name == name for responder in self._responders):
            return
        if state_change is ServiceStateChange.Removed:
            self._withdraw(name)
        # Announcements of other clusters are not resolved.
        elif tag_in(name) in self._tags and name not in self._asking:
            info = AsyncServiceInfo(SERVICE_TYPE, name)
            if info.load_from_cache(zeroconf):
                self._enqueue(name, info)
                return
            if len(self._asking) >= _ASKING_MAX:
                # Cancel the oldest query: real nodes answer immediately.
                self._asking.pop(next(iter(self._asking))).cancel()
            self._asking[name] = self._start(self._ask(zeroconf, name, info))
        elif tag_in(name) not in (None, *self._tags):
            self._on_other_tag(zeroconf, name)

    def _on_other_tag(self, zeroconf: Multicast, name: str) -> None:
        """Prepare a warning, for the first node of another secret or cluster that a lone node hears on its LAN."""
        from zeroconf.asyncio import AsyncServiceInfo

        # On the loopback, unrelated programs and tests run side by side as a matter of course.
        if self._is_loopback or self._has_heard_other or self._reported:
            return
        info = AsyncServiceInfo(SERVICE_TYPE, name)
        address = address_in(info) if info.load_from_cache(zeroconf) else None
        if address is not None and not ip_address(split_address(address)[0]).is_loopback:
            self._has_heard_other = True
            self._start(self._warn_if_alone(address))

    async def _warn_if_alone(self, other_address: str) -> None:
        await asyncio.sleep(_ALONE_FOR)
        if self._announcement is not None and not self._reported:
            get_logger("ringcast.discovery").warning(
                "multicast finds no other node of this cluster, but one with another secret or cluster name: if they "
                "belong together, give both the same; `ringcast doctor` says more",
                node=self._announcement.node_id,
                other=other_address,
            )

    async def _ask(self, zeroconf: Multicast, name: str, info: AsyncServiceInfo) -> None:
        """Resolve an announced service name to its address."""
        from zeroconf import DNSQuestionType

        # Request a multicast reply: nodes on one machine share a port, so a unicast reply may reach the wrong node.
        try:
            if await info.async_request(zeroconf, _ASK_LIMIT_MS, question_type=DNSQuestionType.QM):
                self._enqueue(name, info)
        finally:
            if self._asking.get(name) is asyncio.current_task():
                del self._asking[name]

    def _enqueue(self, name: str, info: ServiceInfo) -> None:
        address = address_in(info)
        # A remote announcement must not make a node connect to services on its own loopback interface.
        if address is None or ip_address(split_address(address)[0]).is_loopback is not self._is_loopback:
            return
        if len(self._waiting) >= _REPORTED_MAX:
            del self._waiting[next(iter(self._waiting))]
        self._waiting[name] = address
        self._has_waiting.set()

    async def _report_addresses(self) -> None:
        loop = asyncio.get_running_loop()
        due = float("-inf")
        while True:
            while not self._waiting:
                self._has_waiting.clear()
                await self._has_waiting.wait()
            name = next(iter(self._waiting))
            address = self._waiting.pop(name)
            if self._reported.get(name) == address:
                continue
            self._withdraw(name)
            if len(self._reported) >= _REPORTED_MAX:
                self._withdraw(next(iter(self._reported)))
            self._reported[name] = address
            self._found(address)
            due = max(due, loop.time() - _BURST * _PAUSE) + _PAUSE
            await asyncio.sleep(max(0.0, due - loop.time()))

    def _withdraw(self, name: str) -> None:
        self._waiting.pop(name, None)
        self._beacons.pop(name, None)
        address = self._reported.pop(name, None)
        if address is not None and address not in self._reported.values():
            self._gone(address)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            # Only log: untrusted packets must not stop the node, whatever exception they cause in zeroconf.
            get_logger("ringcast.discovery").warning("an announcement failed", reason=repr(error))


def _interfaces() -> list[tuple[int, IPv4Interface]]:
    """Return the machine's IPv4 addresses, each with the number of its interface; none if they cannot be read."""
    import ifaddr  # a dependency of zeroconf

    try:
        adapters = ifaddr.get_adapters()
    except OSError:
        return []
    return [
        (adapter.index or number, IPv4Interface((found.ip, found.network_prefix)))
        for number, adapter in enumerate(adapters)
        for found in adapter.ips
        if found.is_IPv4
    ]


def _listener(on_records: Callable[[list[RecordUpdate]], None]) -> RecordUpdateListener:
    """Return a listener for all records that arrive. A browser does not report those that it knows."""
    from zeroconf import RecordUpdateListener

    class Listener(RecordUpdateListener):
        def async_update_records(self, zc: Multicast, now: float, records: list[RecordUpdate]) -> None:
            on_records(records)

    return Listener()


async def _finish(announced: Awaitable[object]) -> None:
    await announced


async def _literal(host: str) -> IPv4Address | IPv6Address:
    """Resolve a host to an IP address. Names are never announced, so that no node resolves an untrusted name."""
    try:
        return ip_address(host)
    except ValueError:
        pass
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, family=socket.AF_INET)
    except UnicodeError as error:
        raise OSError(
            f"this node cannot announce itself by multicast: {host!r} is not a valid host name; "
            "check advertise= and listen="
        ) from error
    return ip_address(found[0][4][0])

"""Discovery within one network segment, by multicast DNS service discovery.

Each node announces `_ringcast._tcp.local.` with its address, its port and the cluster's discovery tag. It browses for
that tag continuously, so nodes that start at different times still meet. The tag is derived from the secret and the
cluster name, and reveals neither. A node that listens on loopback announces and browses only on 127.0.0.1.

Announcements are untrusted: any host on the segment can copy a tag or withdraw another node's announcement. An
announced address is only dialled, and TLS then authenticates the peer. The cost of a flood is bounded. At most
`_REPORTED_MAX` addresses are kept, and the oldest is evicted. After a burst of `_BURST` addresses, one is reported
every `_PAUSE` seconds. Only nodes that listen on loopback accept loopback addresses.

References:
    RFC 6762 (multicast DNS), RFC 6763 (service discovery).
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import ConfigError
from ringcast.logger import get_logger

from ..address import join_address, split_address
from .source import Announcement

if TYPE_CHECKING:
    from zeroconf import ServiceInfo, ServiceStateChange
    from zeroconf import Zeroconf as Multicast
    from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

__all__ = ["SERVICE_TYPE", "Zeroconf", "address_in", "tag_in"]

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
        self._multicast: AsyncZeroconf | None = None
        self._browser: AsyncServiceBrowser | None = None
        self._own: AsyncServiceInfo | None = None
        self._tags: tuple[str, ...] = ()
        self._is_loopback = True
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._waiting: dict[str, str] = {}
        self._reported: dict[str, str] = {}
        self._has_waiting = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._changing = asyncio.Lock()

    def __repr__(self) -> str:
        """Return the equivalent constructor call."""
        return f"Zeroconf(interfaces={self._interfaces!r})" if self._interfaces else "Zeroconf()"

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Start announcing and browsing. If multicast is unavailable, log the alternatives and return."""
        # Imported lazily, so that nodes without multicast discovery save the import time.
        from zeroconf import InterfaceChoice, IPVersion
        from zeroconf.asyncio import AsyncZeroconf

        if self._multicast is not None:
            raise ConfigError("a Zeroconf() serves one node; give each node its own")
        try:
            self._multicast = AsyncZeroconf(
                interfaces=self._where(announcement) or InterfaceChoice.All,
                ip_version=IPVersion.V4Only,
            )
        except OSError as error:
            get_logger("ringcast.discovery").warning(
                "no multicast here, so zeroconf finds nobody: "
                "name some nodes with discovery=[Seeds(['host:port'])], or use Dns",
                node=announcement.node_id,
                reason=str(error),
            )
            return
        self._found, self._gone = found, gone
        self._is_loopback = announcement.is_loopback
        self._start(self._report_addresses())
        await self.announce(announcement)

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
        if self._multicast is None:
            return
        async with self._changing:
            await self._announce(self._multicast, announcement)

    async def _announce(self, multicast: AsyncZeroconf, announcement: Announcement) -> None:
        from zeroconf import DNSQuestionType
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo

        if self._browser is not None:
            await self._browser.async_cancel()
        if self._own is not None:
            withdraw = cast(
                "Callable[..., Awaitable[Awaitable[object]]]",
                multicast.async_unregister_service,  # pyright: ignore[reportUnknownMemberType]
            )
            await (await withdraw(self._own))
        self._tags = announcement.tags
        host, port = split_address(announcement.address)
        name = os.urandom(8).hex()  # random, so that observers cannot identify or track the node
        self._own = AsyncServiceInfo(
            SERVICE_TYPE,
            f"{name}-{self._tags[0]}.{SERVICE_TYPE}",
            port=port,
            addresses=[(await _literal(host)).packed],
            server=f"{name}.local.",
        )
        # A new browser also reports cached services, which may match now that the tags have changed.
        self._browser = AsyncServiceBrowser(
            multicast.zeroconf, SERVICE_TYPE, handlers=[self._on_change], question_type=DNSQuestionType.QM
        )
        # Skip the probe for name conflicts: it takes half a second, and the name is random.
        register = cast(
            "Callable[..., Awaitable[Awaitable[object]]]",
            multicast.async_register_service,  # pyright: ignore[reportUnknownMemberType]
        )
        self._start(_finish(await register(self._own, cooperating_responders=True)))

    async def stop(self) -> None:
        """Withdraw the announcement and stop browsing."""
        if self._multicast is None:
            return
        async with self._changing:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            if self._browser is not None:
                await self._browser.async_cancel()
            await self._multicast.async_unregister_all_services()
            await self._multicast.async_close()
            self._multicast = self._browser = self._own = None

    def _on_change(self, zeroconf: Multicast, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        from zeroconf import ServiceStateChange
        from zeroconf.asyncio import AsyncServiceInfo

        if self._own is None:
            return
        if state_change is ServiceStateChange.Removed:
            self._withdraw(name)
        # Announcements of other clusters are not resolved.
        elif tag_in(name) in self._tags and name != self._own.name and name not in self._asking:
            info = AsyncServiceInfo(SERVICE_TYPE, name)
            if info.load_from_cache(zeroconf):
                self._enqueue(name, info)
                return
            if len(self._asking) >= _ASKING_MAX:
                # Cancel the oldest query: real nodes answer immediately.
                self._asking.pop(next(iter(self._asking))).cancel()
            self._asking[name] = self._start(self._ask(zeroconf, name, info))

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
        loop, due = asyncio.get_running_loop(), float("-inf")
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
        raise OSError(f"{host!r} is not a valid host name") from error
    return ip_address(found[0][4][0])

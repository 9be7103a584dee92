"""Listens for the zeroconf announcements of nodes, without announcing this process.

A node's `Zeroconf` source also announces, but nodes must not try to connect to a client. Announcements are not
authenticated: a node proves its identity later, in the TLS handshake.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from zeroconf import DNSQuestionType, IPVersion, ServiceStateChange
from zeroconf import Zeroconf as Multicast
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from ringcast._timing.cancellation import shielded

from ...discovery.sources.multicast import SERVICE_TYPE, address_in, tag_in

SEARCH = 2.5
"""Seconds to look for a node."""
COLLECTION_WINDOW = 0.25
"""Seconds to look for more nodes after the first, because a partitioned cluster has several views."""
_ASK_LIMIT_MS = 1000
_RESOLVING_MAX = 64
"""Maximum number of announcements to resolve: any local process can publish an unlimited number."""


@dataclass(frozen=True, slots=True)
class Announced:
    """One announcement: the discovery tag in hex, and the node's address."""

    tag: str
    address: str


@asynccontextmanager
async def announcements(
    interfaces: Sequence[str], tags: Collection[str] | None = None
) -> AsyncIterator[asyncio.Queue[Announced]]:
    """Yield a queue that receives announcements until the context exits.

    Args:
        interfaces: The IPv4 addresses of the interfaces to listen on.
        tags: The discovery tags to look for; None for all.

    Raises:
        OSError: If the interfaces do not support multicast.
    """
    found: asyncio.Queue[Announced] = asyncio.Queue()
    resolving: set[asyncio.Task[None]] = set()

    async def resolve(zeroconf: Multicast, name: str, tag: str) -> None:
        info = AsyncServiceInfo(SERVICE_TYPE, name)
        # Request a multicast reply: local nodes share port 5353, so a unicast reply may reach the wrong socket.
        if await info.async_request(zeroconf, _ASK_LIMIT_MS, question_type=DNSQuestionType.QM):
            address = address_in(info)
            if address is not None:
                found.put_nowait(Announced(tag, address))

    def on_change(zeroconf: Multicast, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        tag = tag_in(name)
        is_new = state_change is ServiceStateChange.Added and tag is not None and (tags is None or tag in tags)
        if tag is not None and is_new and len(resolving) < _RESOLVING_MAX:
            resolving.add(asyncio.create_task(resolve(zeroconf, name, tag)))

    multicast = AsyncZeroconf(interfaces=list(interfaces), ip_version=IPVersion.V4Only)
    browser = AsyncServiceBrowser(
        multicast.zeroconf, SERVICE_TYPE, handlers=[on_change], question_type=DNSQuestionType.QM
    )

    async def close() -> None:
        for task in resolving:
            task.cancel()
        await asyncio.gather(*resolving, return_exceptions=True)
        await browser.async_cancel()
        await multicast.async_close()

    try:
        yield found
    finally:
        closing = asyncio.create_task(close())
        try:
            await shielded(closing)
        finally:
            await closing  # a caller's timeout that falls into the closing must not leave the sockets open


async def discover_local(tags: Collection[str]) -> list[str]:
    """Return the addresses of nodes that announce themselves on this machine with one of the tags.

    Raises:
        OSError: If this machine has no multicast on its loopback.
    """
    addresses: list[str] = []
    async with announcements(["127.0.0.1"], tags) as found:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SEARCH):
                addresses.append((await found.get()).address)
            async with asyncio.timeout(COLLECTION_WINDOW):
                while True:
                    addresses.append((await found.get()).address)
    return addresses

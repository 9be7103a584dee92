"""Discovery through a DNS name that resolves to all nodes, such as a headless Kubernetes Service.

Such a Service lists only ready pods, unless it has ``publishNotReadyAddresses: true``. Without that setting, nodes that
wait for each other before they become ready never find each other.
"""

import asyncio
from collections.abc import Callable

from ringcast.errors import ConfigError
from ringcast.logger import get_logger
from ringcast.system import host_names

from ..transport.address import join_address
from .source import Announcement

_INTERVAL = 5.0
"""Seconds between lookups. A lower value finds new nodes sooner and puts more load on the DNS server."""


class Dns:
    """Discovery by resolving a name periodically: `Dns("shop.default.svc.cluster.local", 7400)`."""

    is_explicit = False

    def __init__(self, name: str, port: int) -> None:
        """Set the name that resolves to the nodes, and the port that they listen on.

        Raises:
            ConfigError: If the name or the port is invalid.
        """
        if not isinstance(name, str) or not name or ":" in name:
            raise ConfigError(f"Dns takes a name and a port, such as Dns('shop.svc', 7400), not {name!r}")
        if not isinstance(port, int) or not 0 < port < 65536:
            raise ConfigError(f"Dns takes a port from 1 to 65535, not {port!r}")
        self._name = name
        self._port = port
        self._task: asyncio.Task[None] | None = None

    def __repr__(self) -> str:
        """Return the equivalent constructor call."""
        return f"Dns({self._name!r}, {self._port})"

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Start the periodic lookup. Addresses that disappear from the answer are withdrawn."""
        if self._task is not None:
            raise ConfigError("a Dns(...) serves one node; give each node its own")
        self._task = asyncio.create_task(self._look_up(found, gone), name=f"ringcast look up {self._name}")

    async def announce(self, announcement: Announcement) -> None:
        """Do nothing: DNS discovery announces nothing."""

    async def stop(self) -> None:
        """Stop the periodic lookup."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    async def _look_up(self, found: Callable[[str], None], gone: Callable[[str], None]) -> None:
        shown: set[str] = set()
        is_warned = False
        while True:
            try:
                answers = await host_names.resolve(self._name, self._port)
                addresses = {join_address(str(answer[4][0]), self._port) for answer in answers}
            except (OSError, UnicodeError) as error:
                if not is_warned:
                    is_warned = True
                    what = (
                        "the name does not resolve, so no nodes are found; the lookup will be retried. A Kubernetes "
                        "Service lists nodes that are not ready yet only with publishNotReadyAddresses: true"
                    )
                    get_logger("ringcast.discovery").warning(what, name=self._name, reason=str(error))
            else:
                is_warned = False
                for address in sorted(addresses - shown):
                    found(address)
                for address in sorted(shown - addresses):
                    gone(address)
                shown = addresses
            await asyncio.sleep(_INTERVAL)

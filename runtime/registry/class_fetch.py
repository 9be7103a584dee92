"""Fetches actor classes that are sent by value, for the nodes that replicate or start their rows."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ringcast.errors import RingcastError

from ..transport import rpc
from .rows import RegistryRow

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..routing.node_calls import NodeCalls


class ClassFetcher:
    """Requests missing by-value classes from other members, and serves this node's classes to them."""

    def __init__(self, host: HostServices, node_calls: NodeCalls) -> None:
        self._host = host
        self._node_calls = node_calls
        self._fetching: set[str] = set()
        node_calls.serve(rpc.BLOB, self._on_blob)

    async def ensure(self, name: str, node: str) -> None:
        """Fetch a class from `node` if it is missing here. A failure is only logged."""
        if self._is_missing(name):
            await self._fetch(name, node)

    def _is_missing(self, name: str) -> bool:
        return "@" in name and not self._host.classes.named(name).is_here

    def prefetch(self, rows: Iterable[RegistryRow], sender: str) -> None:
        """Fetch the missing classes of these rows in the background, so the classes outlive their spawners."""
        for row in rows:
            name, _ = row.id
            if self._is_missing(name) and name not in self._fetching:
                self._fetching.add(name)
                self._host.background(self._fetch(name, sender))

    async def _fetch(self, name: str, node: str) -> None:
        try:
            self._host.classes.learn(name, await self._node_calls.call(node, rpc.BLOB(name)))
        except RingcastError as error:
            self._host.log.debug("could not fetch an actor class", name=name, peer=node, error=str(error))
        finally:
            self._fetching.discard(name)

    async def _on_blob(self, name: str) -> bytes | None:
        return self._host.classes.blob(name)

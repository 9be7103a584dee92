"""Forwards a story's `find`, `count` and `read` to the process of a node or client."""

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

from .story_refs import ForwardedStream, ForwardingCaller

if TYPE_CHECKING:
    from ..clients.client import Client
    from ..node.node import Node


class StoryFinder:
    """Stands in for the `Finder` of a node or client."""

    def __init__(self, forwarder: ForwardingCaller, party: Node | Client) -> None:
        """Forward to `party`."""
        self._forwarder = forwarder
        self._party = party

    def find(self, *args: Any) -> AsyncIterator[Any]:
        return ForwardedStream(self._forwarder, lambda: self._party._open("finder").find(*args))

    async def count(self, *args: Any) -> Any:
        return await self._forwarder.do(lambda: self._party._open("finder").count(*args))

    async def read(self, ref: Any) -> Any:
        return await self._forwarder.do(lambda: self._party.read(ref))

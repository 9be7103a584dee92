"""Queues as a client uses them: it puts through *endpoints*, built-in actors on a node that exposes the queue."""

import asyncio
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.errors import NOT_SENT, CallError, NodeStopped, NotAllowed, Unreachable

from ...actors.queues import QueueWriter
from ...actors.topics import TOPIC_ENDPOINT, classes_of

if TYPE_CHECKING:
    from ...actors.keys import ActorKey
    from ..routing.router import Router


ENDPOINTS = 32
"""The most endpoints of one client for one queue. Each runs one put at a time, and concurrent puts share a write."""


class ClientQueue[T](QueueWriter[T]):
    """The result of `Client.queue`."""

    def __init__(self, router: Router, name: str, of: Any) -> None:
        """Describe the queue; this sends nothing."""
        self.name = name
        self._router = router
        self._classes = classes_of(of)
        self._node: str | None = None
        self._finding = asyncio.Lock()
        self._loads = [0] * ENDPOINTS
        """The puts under way at each endpoint."""

    async def put(self, item: T, *, delay: float = 0.0, id: ActorKey | None = None) -> None:
        """Have a node put the item."""
        if not isinstance(item, self._classes):
            wanted = " or ".join(cls.__qualname__ for cls in self._classes)
            raise TypeError(f"queue {self.name!r} holds {wanted}, not {type(item).__qualname__}: {item!r:.100}")
        slot = self._loads.index(min(self._loads))
        self._loads[slot] += 1
        try:
            for is_last in (False, True):
                endpoint = await self._endpoint(slot)
                try:
                    await endpoint.put(item, delay, id)
                    return
                except CallError as error:
                    self._node = None  # it may be gone
                    if is_last or not isinstance(error, Unreachable | NodeStopped) or error.certainty is not NOT_SENT:
                        raise
        finally:
            self._loads[slot] -= 1

    async def _endpoint(self, slot: int) -> Any:
        router = self._router
        ref = router.host.classes.ref_by_name
        async with self._finding:
            if self._node is None:
                finder: Any = ref(TOPIC_ENDPOINT, (self.name, ""), None)
                self._node = await finder.find_put()
        if self._node is None:
            raise queue_not_exposed(self.name)
        return ref(TOPIC_ENDPOINT, (self.name, f"{router.node_id} put {slot}"), self._node)

    def __reduce__(self) -> NoReturn:
        """Raise `TypeError`: a queue is bound to its client."""
        raise TypeError(f"queue {self.name!r} cannot be sent; send its name, and open it there")

    def __repr__(self) -> str:
        """Show the name."""
        return f"<queue {self.name!r}>"


def queue_not_exposed(name: str) -> NotAllowed:
    """Return the error for a queue that is closed to clients."""
    return NotAllowed(f"queue {name!r:.220} is not exposed to clients: `node.queue(…, expose=True)` opens it")

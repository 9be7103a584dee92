"""Sends one node's messages of a topic to each node that subscribes.

Each such node has an `Outlet` with one batch under way. A batch is repeated until it is answered, and its position lets
the receiver discard duplicates and count gaps. Messages for a node that does not answer are kept up to a bound.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable

from ringcast._timing.clock import monotonic
from ringcast.errors import CodecError, RingcastError

from ...activation.host import Host
from ...flow.wakeup import Signal, WaitingLine
from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc
from ..owner import RETRY

OVERHEAD_BYTES = 48
"""The memory that a waiting message takes beyond its length. The sizes below include it."""

BATCH_BYTES = 60_000

CROWDED_BYTES = 4 << 20
"""The backlog for one node above which publishers wait, as long as that node has answered within `SILENT` seconds."""

SILENT = 1.0

BACKLOG_BYTES = 64 << 20
"""The backlog for one node above which its oldest messages are dropped."""


class Outlet:
    """The messages on their way to one node."""

    def __init__(self, publisher: Publisher, node: str) -> None:
        """Start with an empty batch, which tells a returning node what it has missed."""
        self._publisher = publisher
        self._node = node
        self.window = 0
        self.backlog: deque[bytes] = deque()
        self.bytes = 0
        self.acknowledged = publisher.position
        self.has_room = True
        self.task: asyncio.Task[None] | None = None
        self.start()

    def start(self) -> None:
        """Begin to send the backlog."""
        self.heard_at = monotonic()
        self.task = self._publisher.host.background(self._send())

    def trim(self) -> None:
        """Drop the oldest messages beyond the bound."""
        while self.bytes > BACKLOG_BYTES and len(self.backlog) > 1 and not self.window:
            self.bytes -= len(self.backlog.popleft()) + OVERHEAD_BYTES

    async def _send(self) -> None:
        publisher = self._publisher
        backlog = self.backlog
        while self.task is not None:
            first = publisher.position - len(backlog)
            size = 0
            batch: list[bytes] = []
            while backlog and (not batch or size + len(backlog[0]) < BATCH_BYTES):
                batch.append(message := backlog.popleft())
                size += len(message) + OVERHEAD_BYTES
            self.bytes -= size
            self.has_room = await self._deliver(first, batch)
            self.acknowledged = first + len(batch)
            self.heard_at = monotonic()
            if self.has_room and not backlog:
                self.task = None
            publisher.changed()

    async def _deliver(self, first: int, batch: list[bytes]) -> bool:
        publisher = self._publisher

        async def attempt() -> bool | TryAgain:
            nonlocal first, batch
            place = publisher.name, publisher.stream, publisher.rejoined_at, first
            request = rpc.DELIVER_BATCH(*place, list(map(len, batch)), b"".join(batch))
            try:
                return await publisher.deliver(self._node, request)
            except CodecError as error:
                if batch:  # too large for that node, which counts it as missed
                    what = "messages of a topic could not be sent"
                    publisher.host.log.warning(what, topic=publisher.name, peer=self._node, error=str(error))
                    first = first + len(batch)
                    batch = []
                return TryAgain()

        return await publisher.node_calls.repeat(attempt, RETRY, despite=RingcastError, wait=asyncio.sleep)


class Publisher:
    """One node's stream of messages to a topic."""

    def __init__(
        self,
        host: Host,
        node_calls: NodeCalls,
        name: str,
        stream: str,
        deliver: Callable[[str, rpc.RpcRequest[bool]], Awaitable[bool]],
    ) -> None:
        """Start without a copy of the subscribers. `deliver` runs `Topics.deliver` on a node."""
        self.host = host
        self.name = name
        self.stream = stream
        self.deliver = deliver
        self.node_calls = node_calls
        self.position = 0
        self.rejoined_at = 0
        """The position when this node was last declared lost. Nodes that subscribed meanwhile count from here."""
        self.outlets: dict[str, Outlet] = {}
        self.has_copy = False
        self.may_wait = True
        """Whether `blocked_until` has to be consulted before each message."""
        self.burst_bytes = 0
        """Bytes published since a publishing task last yielded to the event loop."""
        self.error: BaseException | None = None
        """Why no copy of the subscribers will come."""
        self.changed = Signal()
        self.line = WaitingLine()
        """The tasks that wait to publish."""
        self.blocked_at = 0
        """The position at which a task last had to wait."""

    def set_subscribers(self, windows: dict[str, int]) -> None:
        """Open and close outlets. Subscribers on this node are served without one."""
        for node in [node for node in self.outlets if node not in windows]:
            if (task := self.outlets.pop(node).task) is not None:
                task.cancel()
        for node, window in windows.items():
            if node != self.host.node_id:
                if node not in self.outlets:
                    self.outlets[node] = Outlet(self, node)
                self.outlets[node].window = window
        self.changed()
        if not self.has_copy:
            self.line.wake(None)
        self.has_copy = True
        self.error = None
        self.may_wait = any(windows.values())

    def send(self, packed: bytes) -> None:
        """Queue a message for every subscribing node."""
        size = len(packed) + OVERHEAD_BYTES
        self.position += 1
        self.burst_bytes += size
        for outlet in self.outlets.values():
            outlet.backlog.append(packed)
            outlet.bytes += size
            if outlet.task is None:
                outlet.start()
            elif outlet.bytes > BACKLOG_BYTES:
                outlet.trim()

    def blocked_until(self) -> float:
        """Return the monotonic time until which to wait before the next message, unless `changed` fires."""
        until = -math.inf if self.has_copy else math.inf
        for outlet in self.outlets.values():
            is_crowded = outlet.bytes > CROWDED_BYTES
            under_way = self.position - outlet.acknowledged
            if outlet.window and (is_crowded or not outlet.has_room or under_way >= outlet.window):
                return math.inf
            if is_crowded:
                until = max(until, outlet.heard_at + SILENT)
        return until

    @property
    def is_flushed(self) -> bool:
        """Whether every subscribing node has acknowledged everything."""
        return all(outlet.acknowledged == self.position for outlet in self.outlets.values())

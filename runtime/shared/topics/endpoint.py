"""`TopicEndpoint`: the actor through which clients use exposed topics, and put into exposed queues.

Every node has its own endpoints, keyed by the topic's name and a token of the client. Clients call them like any
exposed actor, so all limits for clients apply. `AuthorizationGuard` checks each message as ``<topic>.publish``,
``<topic>.subscribe`` or ``<queue>.put``, by the last word of the handler's name.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Sequence
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, CodecError, NotAllowed

from ....actors.actor import Actor
from ....actors.messages import handler
from ....actors.topics import TOPIC_ENDPOINT, Inbox, Topic
from ...activation.context.activation_context import cell_of
from ...clients.queues import queue_not_exposed
from ...clients.topics import not_exposed
from ...flow.wakeup import Signal
from ...transport import rpc
from ..shared import shared_of
from .publisher import BATCH_BYTES, OVERHEAD_BYTES
from .topics import LiveInbox, LiveTopic, Topics

HEARTBEAT = 1.0
"""Seconds after which an idle subscription gets an empty batch."""

FRAMING_BYTES = 1024
"""An allowance for what a batch adds to a single message."""

BUFFER_MIN, BUFFER_MAX = 1000, 10_000
"""Bounds of the messages that a node holds for one subscription of a client."""


class EndpointInbox(LiveInbox[Any]):
    """An inbox that is also bounded in bytes, because a client decides how fast it is read."""

    def __init__(self, topic: LiveTopic[Any], buffer: int, bytes_max: int) -> None:
        super().__init__(topic, buffer, "drop", needs_streams=True)
        self._room_bytes = bytes_max

    def put(self, messages: Sequence[bytes]) -> None:
        """Add messages, and drop the oldest beyond either bound."""
        self.packed.extend(messages)
        self._room_bytes -= sum(map(len, messages))
        while len(self.packed) > self.buffer or self._room_bytes < 0:
            self.take()
            self.missed += 1
        self.arrived()

    def take(self) -> bytes:
        """Remove and return the oldest message."""
        self._room_bytes += len(self.packed[0])
        return self.packed.popleft()


class TopicEndpoint(Actor, name=TOPIC_ENDPOINT, expose=True, idle_after=2.0):
    """Publishes and subscribes for a client."""

    def __init__(self) -> None:
        self._shared = shared_of(self)
        self._cell = cell_of(self)
        self._name: str = self.context.key[0]
        self._seal = self._shared.router.routes.incoming.seals.seal
        self._config = self._shared.node_calls.peers.config
        self._confirmed = 0
        self._changed = Signal()

    @property
    def _topic(self) -> Topic[Any]:
        if self._name not in self._shared.exposed:
            raise not_exposed(self._name)
        topic: Topic[Any] = self._shared.exposed[self._name]
        return topic

    async def find_publish(self) -> str | None:
        """Return the id of a node that exposes the topic, preferably this one, or None."""
        return await self._find(rpc.EXPOSES(self._name))

    async def find_put(self) -> str | None:
        """Return the id of a node that exposes the queue, preferably this one, or None."""
        return await self._find(rpc.TAKES(self._name))

    async def _find(self, question: rpc.RpcRequest[bool]) -> str | None:
        shared = self._shared
        me = shared.require_member("a topic")
        unanswered: CallError | None = None
        for member in sorted(shared.members, key=lambda member: member is not me):
            try:
                if await shared.call(member.id, Topics, question):
                    return member.id
            except NotAllowed:
                continue
            except CallError as error:
                unanswered = error
                error.certainty = NOT_SENT
        if unanswered is not None:
            raise unanswered
        return None

    async def find_subscribe(self) -> str | None:
        """Do the same as `find_publish`, under the right to subscribe."""
        return await self.find_publish()

    async def publish(self, message: Any, key: Any) -> None:
        """Publish a client's message."""
        await self._topic.publish(message, key=key)

    @handler(cancellable=True)
    async def put(self, item: Any, delay: float, id: Any) -> None:
        """Put a client's item."""
        if (queue := self._shared.exposed_queues.get(self._name)) is None:
            raise queue_not_exposed(self._name)
        await queue.put(item, delay=delay, id=id)

    async def confirm_subscribe(self, number: int) -> None:
        """Note that the client has handled the message `number` of a kept topic."""
        self._confirmed = max(self._confirmed, number)
        self._changed()

    @handler(read_only=True)
    async def subscribe(self, buffer: int, cursor: str | None) -> AsyncGenerator[list[Any]]:
        """Yield the publishers' positions and streams, and then batches until this node leaves.

        A batch has the packed messages, the number newly missed, the changed positions (None if they are further than
        the batch), and the number to confirm (0 if the topic is not kept).
        """
        topic = self._topic
        buffer = min(max(int(buffer), BUFFER_MIN), BUFFER_MAX)
        if isinstance(topic, LiveTopic) and cursor is None:
            batches = self._live(EndpointInbox(topic, buffer, self._config.client_unsent_bytes))
        else:
            batches = self._kept(topic.subscribe(cursor=cursor))
        async with contextlib.aclosing(batches):
            async for batch in batches:
                yield batch
                if self._cell.life.is_ending:
                    return

    async def _live(self, inbox: EndpointInbox) -> AsyncGenerator[list[Any]]:
        async with inbox:
            told = dict(inbox.hub.positions)
            missed = 0
            yield [told, inbox.hub.publishing]
            while inbox.is_open:
                if not inbox.packed:
                    inbox.is_slow = False
                    await inbox.arrived.wait(monotonic() + HEARTBEAT)
                messages = self._resealed(inbox)
                changed = None
                if not inbox.packed:
                    changed = {stream: at for stream, at in inbox.hub.positions.items() if told.get(stream) != at}
                    told = dict(inbox.hub.positions)
                newly_missed = inbox.missed - missed
                missed = inbox.missed
                yield [messages, newly_missed, changed, 0]

    def _resealed(self, inbox: EndpointInbox) -> list[bytes]:
        """Take a batch and pack it anew, because members' messages may hold pickles and tracebacks."""
        messages: list[bytes] = []
        size = 0
        while inbox.packed and (not size or size + len(inbox.packed[0]) < BATCH_BYTES):
            packed = inbox.take()
            size += len(packed) + OVERHEAD_BYTES
            try:
                if len(packed) + FRAMING_BYTES > self._config.client_max_message_bytes:
                    raise CodecError(
                        f"a topic's message has {len(packed)} bytes, too many for a client: "
                        "publish smaller messages, or raise NodeConfig(client_max_message_bytes=…)"
                    )
                message = self._cell.host.codec.unpack(packed)
                if not isinstance(message, inbox.topic._classes):
                    raise inbox.topic._wrong_type(message)
                messages.append(self._seal(message))
            except (CodecError, TypeError) as error:
                inbox.skip(error)
        return messages

    async def _kept(self, inbox: Inbox[Any]) -> AsyncGenerator[list[Any]]:
        async def following(number: int) -> Any:
            while self._confirmed < number:
                await self._changed.wait()
            return await anext(inbox)

        async with inbox:
            yield [{}, []]
            number = missed = 0
            while True:
                reading = self._cell.host.background(following(number))
                try:
                    while not (await asyncio.wait([reading], timeout=HEARTBEAT))[0]:
                        yield [[], 0, None, 0]
                finally:
                    reading.cancel()
                if isinstance(reading.exception(), StopAsyncIteration):
                    return
                number = number + 1
                newly_missed = inbox.missed - missed
                missed = inbox.missed
                yield [[self._seal(reading.result())], newly_missed, {}, number]

"""Topics as a client uses them: through the *endpoint*, a built-in actor on a node that exposes the topic.

A subscription is a stream of batches. Each batch says how far every publisher has come, so after a lost connection the
client can count what it has missed, whichever node serves it next.
"""

import asyncio
import contextlib
import secrets
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, NodeStopped, NotAllowed, Unreachable

from ...actors.messages import HandlerOptions, Message
from ...actors.topics import TOPIC_ENDPOINT, Inbox, Topic, WhenFull
from ...actors.verbs import using
from ..flow.inbox import BufferedInbox, let_readers_run, room_in

if TYPE_CHECKING:
    from ..routing.router import Router


RETRY = 0.2
"""Seconds between attempts to subscribe again."""

SILENCE = 5.0
"""The least seconds without a batch after which a subscription counts as lost. An endpoint sends one every second."""

_SUBSCRIBE = Message(TOPIC_ENDPOINT, "subscribe", None, True, HandlerOptions(read_only=True))


class ClientTopic[T](Topic[T]):
    """The result of `Client.topic`. The node that exposes the topic decides whether it is kept."""

    def __init__(
        self, router: Router, gateway: Callable[[], str | None], name: str, of: Any, keep: float | None, expose: bool
    ) -> None:
        """Describe the topic. `gateway` returns the id of the node to which the client is connected."""
        super().__init__(name, of, keep)
        self.router = router
        self.gateway = gateway
        self._endpoint: Any = None
        self._finding = asyncio.Lock()

    async def find_endpoint(self, purpose: str, key: str) -> Any:
        """Return the ref of an endpoint for ``publish`` or ``subscribe``, or None if no node exposes the topic."""
        ref = self.router.host.classes.ref_by_name
        node = await getattr(ref(TOPIC_ENDPOINT, (self.name, ""), None), f"find_{purpose}")()
        return None if node is None else ref(TOPIC_ENDPOINT, (self.name, key), node)

    async def publish(self, message: T, *, key: Any = None) -> None:
        """Have a node publish the message."""
        if not isinstance(message, self._classes):
            raise self._wrong_type(message)
        for is_last in (False, True):
            async with self._finding:
                if self._endpoint is None:
                    self._endpoint = await self.find_endpoint("publish", self.router.node_id)
            if self._endpoint is None:
                raise not_exposed(self.name)
            try:
                await self._endpoint.publish(message, key)
                return
            except CallError as error:
                self._endpoint = None  # its node may be gone
                if is_last or not isinstance(error, (Unreachable, NodeStopped)) or error.certainty is not NOT_SENT:
                    raise

    def _subscribe(self, buffer: int, when_full: WhenFull, cursor: str | None) -> Inbox[T]:
        if when_full == "wait":
            raise ValueError('when_full="wait": a client may not slow down publishers; use a kept topic instead')
        return ClientInbox(self, buffer, when_full, cursor)


def not_exposed(name: str) -> NotAllowed:
    """Return the error for a topic that is closed to clients."""
    return NotAllowed(f"topic {name!r:.220} is not exposed to clients: `node.topic(…, expose=True)` opens it")


class ClientInbox[T](BufferedInbox[T]):
    """A client's subscription, which continues on another node when its own is lost."""

    def __init__(self, topic: ClientTopic[T], buffer: int, when_full: WhenFull, cursor: str | None) -> None:
        super().__init__(topic, buffer, when_full)
        self._topic = topic
        self._cursor = cursor
        self._unpack = topic.router.host.codec.unpack
        self._task: asyncio.Task[None] | None = None
        self._is_subscribed = False
        self._heard_at = 0.0
        self._positions: dict[str, int] = {}
        self._ahead = 0
        """Messages received or missed that `_positions` does not include yet."""
        self._unconfirmed: Any = None
        """The endpoint that awaits confirmation that the latest message of a kept topic is done."""

    async def _attach(self) -> None:
        router = self._topic.router
        if router.stopped is not None:
            raise NodeStopped(router.stopped, certainty=NOT_SENT)
        self._task = router.host.background(self._follow())
        self._task.add_done_callback(lambda task: self.end(None if task.cancelled() else task.exception()))
        while self.is_open and not self._is_subscribed:
            await self.arrived.wait()
        if not self._is_subscribed:
            raise self._error or NodeStopped(str(router.stopped), certainty=NOT_SENT)

    def _detach(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def __anext__(self) -> T:
        """Mark the previous message of a kept topic as done, and wait for the next."""
        if self._unconfirmed is not None and not self.packed and self.is_open:
            await self._confirm()
        return await super().__anext__()

    def skip(self, error: Exception) -> None:
        """Count an unreadable message. On a kept topic, raise instead, because it must not be lost."""
        if self._unconfirmed is not None:
            self.end(error)
        else:
            super().skip(error)

    async def _confirm(self) -> None:
        endpoint, number = unconfirmed = self._unconfirmed
        try:
            await endpoint.confirm_subscribe(number)
        except CallError:
            self._topic.router.host.background(self._confirm_again(unconfirmed))

    async def _confirm_again(self, unconfirmed: object) -> None:
        await asyncio.sleep(RETRY)
        if self._unconfirmed is unconfirmed and self.is_open:
            with contextlib.suppress(NotAllowed):  # the stream reports it
                await self._confirm()

    async def _follow(self) -> None:
        router = self._topic.router
        while router.stopped is None:
            try:
                endpoint = await self._topic.find_endpoint("subscribe", secrets.token_hex(8))
                if endpoint is not None:
                    await self._read(endpoint)
                    continue
                # The node that exposed the topic may be restarting.
                if not self._is_subscribed or monotonic() > self._heard_at + router.ask_timeout:
                    raise not_exposed(self.topic.name)
            except CallError:
                if not self._is_subscribed:
                    raise
                self._heard_at = monotonic()
            await asyncio.sleep(RETRY)

    async def _read(self, endpoint: Any) -> None:
        router = self._topic.router
        gateway = self._topic.gateway()
        long_lived = using(endpoint, timeout=max(router.ask_timeout, SILENCE))
        self._unconfirmed = None
        async with contextlib.aclosing(
            router.stream(long_lived, _SUBSCRIBE, (self.buffer, self._cursor), {})
        ) as batches:
            self._resume(*await anext(batches))
            async for messages, missed, positions, number in batches:
                self._heard_at = monotonic()
                self._ahead += len(messages) + missed
                if positions is not None:
                    self._positions |= positions
                    self._ahead = 0
                self.miss(missed)
                if number:
                    self._unconfirmed = endpoint, number
                while messages:
                    while (room := room_in([self])) <= 0:
                        await let_readers_run([self])
                    self.put(messages[:room])
                    messages = messages[room:]
                if self._topic.gateway() != gateway:
                    return  # the former gateway is leaving, and waits for this stream to end

    def _resume(self, positions: dict[str, int], publishing: list[str]) -> None:
        """Count what was published while this client had no stream."""
        if self._is_subscribed:
            before = dict.fromkeys(publishing, 0) | self._positions
            published = sum(max(positions.get(stream, 0) - position, 0) for stream, position in before.items())
            self.miss(max(published - self._ahead, 0))
        self._positions = positions
        self._ahead = 0
        self._is_subscribed = True
        self._heard_at = monotonic()
        self.arrived()

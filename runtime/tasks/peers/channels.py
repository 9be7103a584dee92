"""`Channels`: ordered, exactly-once messages between the task engines of members.

Each direction is a byte stream. Pieces of it are sent as node calls, and sent again until they are acknowledged, so a
broken connection loses nothing. A channel belongs to one incarnation of each of its two nodes, and ends only when a
view no longer has that pair. The engines therefore deal with a single failure: the loss of a peer.
"""

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.delays import delays
from ringcast.errors import CallError, NotAllowed

from ...routing.node_calls import NodeCalls, TryAgain
from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...codec.codec import Codec

PIECE_BYTES = 1 << 20
"""Files and sources are sent in pieces of this size."""

FIRST_PIECE_BYTES = 512
"""A size that fits every ``max_message_bytes``. A channel uses it until the peer's limit is known."""

RETRY_SECONDS = 0.01
RETRY_SECONDS_MAX = 1.0
_LENGTH_BYTES = 8


class Channel:
    """Both directions between this node and one peer. `sent` and `received` are offsets in the streams."""

    def __init__(self, session: str) -> None:
        self.session = session
        self.outbox = bytearray()
        self.inbox = bytearray()
        self.sent = 0
        self.received = 0
        self.piece_bytes = FIRST_PIECE_BYTES
        self.sender: asyncio.Task[None] | None = None
        self.advanced = asyncio.Event()


class Channels:
    """The channels of one node. Messages to the node itself are queued without being serialized."""

    def __init__(self, host: Host, calls: NodeCalls, codec: Codec, on_refused: Callable[[str], None]) -> None:
        """Use a `codec` without pickle. `on_refused` is called with each peer that takes no part in tasks."""
        self.handlers: dict[str, Callable[..., None]] = {}
        """By kind of message; each is called with the sender's id and the message's fields."""
        self.open: dict[str, Channel] = {}
        self._host = host
        self._calls = calls
        self._codec = codec
        self._on_refused = on_refused
        self._own_messages: deque[tuple[str, tuple[Any, ...]]] = deque()
        self._is_delivery_scheduled = False
        self._context = contextvars.Context()
        """An empty context, so that handlers do not inherit the context variables of whoever sends a message."""

    def send(self, node: str, kind: str, *fields: Any) -> None:
        """Queue a message. It is dropped if the node is gone."""
        if node == self._host.node_id:
            self._own_messages.append((kind, fields))
            if not self._is_delivery_scheduled:
                self._is_delivery_scheduled = True
                self._host.loop.call_soon(self.deliver_own, context=self._context)
        elif (channel := self.open.get(node)) is not None:
            packed = self._codec.pack([kind, *fields])
            channel.outbox += len(packed).to_bytes(_LENGTH_BYTES)
            channel.outbox += packed
            if channel.sender is None:
                channel.sender = self._host.background(self._send_all(node, channel))

    def deliver_own(self) -> None:
        """Handle the messages that this node has sent to itself, and those that they cause."""
        self._is_delivery_scheduled = True
        while self._own_messages:
            self._handle(self._host.node_id, *self._own_messages.popleft())
        self._is_delivery_scheduled = False

    async def flushed(self, node: str) -> bool:
        """Wait until the node has the messages queued so far. Return False if it is gone."""
        channel = self.open.get(node)
        if channel is None:
            return False
        end = channel.sent + len(channel.outbox)
        while channel.sent < end and self.open.get(node) is channel:
            channel.advanced.clear()
            await channel.advanced.wait()
        return self.open.get(node) is channel

    def close(self, node: str) -> None:
        """End a channel, and drop its unsent messages."""
        channel = self.open.pop(node)
        channel.advanced.set()
        if channel.sender is not None:
            channel.sender.cancel()

    def receive(self, node: str, session: str, offset: int, piece: bytes) -> bool:
        """Take a piece of a peer's stream. Return False if the two nodes' views do not agree on the channel."""
        channel = self.open.get(node)
        if channel is None or channel.session != session or offset > channel.received:
            return False
        # A piece comes again if its acknowledgement was lost, so skip what has been received already.
        new = memoryview(piece)[channel.received - offset :]
        channel.inbox += new
        channel.received += len(new)
        self._handle_complete_messages(node, channel.inbox)
        return True

    def _handle_complete_messages(self, node: str, inbox: bytearray) -> None:
        while True:
            end = _LENGTH_BYTES + int.from_bytes(inbox[:_LENGTH_BYTES])
            if len(inbox) < end:
                return
            packed = bytes(memoryview(inbox)[_LENGTH_BYTES:end])
            del inbox[:end]
            kind, *fields = self._codec.unpack(packed)
            self._handle(node, kind, fields)

    def _handle(self, node: str, kind: str, fields: Any) -> None:
        try:
            handler = self.handlers.get(kind)
            if handler is not None:  # a later release may send kinds that this one does not know
                handler(node, *fields)
        except Exception as error:  # the messages behind it must still be handled
            self._host.log.error("a message about tasks could not be handled", peer=node, kind=kind, exc_info=error)

    async def _send_all(self, node: str, channel: Channel) -> None:
        send_piece = partial(self._send_piece, node, channel)
        while channel.outbox:
            pauses = delays(RETRY_SECONDS, RETRY_SECONDS_MAX)
            was_accepted = await self._calls.repeat(send_piece, pauses, wait=asyncio.sleep)
            if not was_accepted:
                channel.outbox.clear()
                self._on_refused(node)
                break
        channel.sender = None

    async def _send_piece(self, node: str, channel: Channel) -> bool | TryAgain:
        """Try once to send the front of the outbox. Return False if the peer takes no part in tasks."""
        piece = bytes(memoryview(channel.outbox)[: channel.piece_bytes])
        request = rpc.DELIVER_PIECE(self._host.node_id, channel.session, channel.sent, piece)
        try:
            answer = await self._calls.call(node, request)
        except Exception as error:
            is_refused = type(error) in (CallError, NotAllowed)  # one of the two is a limited node
            return False if is_refused and not channel.sent else TryAgain()
        if answer is not True:  # the two views do not agree yet
            return TryAgain()

        del channel.outbox[: len(piece)]
        channel.sent += len(piece)
        channel.advanced.set()
        return True

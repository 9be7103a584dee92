"""`LinkWriter`: the sending half of a `PeerLink`, from the packed frame to the socket write.

Frames are batched in `_out` until the current read has been processed, or until the end of the event loop tick. The
first message sent after a read is written at once. The effects of turns (their replies, asks and tells) are written
only while the node holds its lease. An `LinkWriter` is also the `Sink` for the peer's calls.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, Any, cast

import msgpack

from ringcast.clock import boot_time
from ringcast.errors import NOT_SENT, CallError, CodecError

from ...actors.messages import Message
from ...actors.ref import unknown_messages
from ...actors.turn import ChainEntry
from ..codec.buffers import OUT_OF_BAND
from ..codec.codec import Codec
from ..codec.columns import CompactFrame
from ..codec.exceptions import error_to_wire
from ..flow.in_flight import Account
from ..transport import frames as wire
from ..transport.frames import REPLY, REQUEST  # a module global is faster to look up, and each call needs them
from ..transport.turn_effects import Answer, Effect, Request, Told, effect_in, outline
from .calls import (
    PLAIN,
    BacklogMessage,
    OutboundMessage,
    is_application_class,
    size_of,
    unencodable_arguments,
    unencodable_reply,
)
from .receipts import TellReceipts, may_be_tell

if TYPE_CHECKING:
    from ..transport.connection import Connection
    from .interfaces import Incoming, Router
    from .link import PeerLink
    from .route import Route

FLUSH_AT = 128
"""Batch size, in frames, that triggers an early write, so the peer can start while more frames are produced."""

UNSENT_REPLY_TIMEOUT = 30.0
"""Seconds a reply waits for a connection to the caller's node, which takes several dials if either node is busy."""

HANDOVER_DELAY_MAX = 1.0
"""Seconds for which such a reply delays handovers. Later it counts as written, like one that the network delays."""

NO, READ, TICK = range(3)
"""Batching modes: off, until the current read has been processed, or until the end of the tick."""


class LinkWriter:
    """Batches and writes the frames that this node sends to one peer."""

    account: Account
    """Counts the bytes of the peer's messages that are queued on this node."""

    # Slots keep a link's dict below 30 attributes, above which CPython looks up methods slowly.
    __slots__ = (
        "_behind",
        "_blob",
        "_controls",
        "_defined",
        "_gathers",
        "_holds_handovers",
        "_is_granted",
        "_kept",
        "_kept_timer",
        "_out",
        "_waited",
        "_writes_at_once",
        "account",
        "codec",
        "connection",
        "gate",
        "incarnation",
        "incoming",
        "is_up",
        "lease_watch",
        "loop",
        "max_message",
        "node_id",
        "pack",
        "pack_lists",
        "pack_parts",
        "peer",
        "reads_columns",
        "receipts",
        "router",
        "small_bytes",
    )

    def __init__(
        self,
        peer: str,
        node_id: str,
        router: Router,
        incoming: Incoming | None,
        codec: Codec,
        blob: Callable[[str], bytes | None],
    ) -> None:
        """Create a sender that is not connected yet. `incoming` is None on a client, which answers no calls."""
        self.peer = peer
        self.node_id = node_id
        self.router = router
        if incoming is not None:
            self.incoming = incoming
        self.loop = router.loop
        self.gate = router.gate
        self.lease_watch = router.lease_watch
        self.max_message = 0
        """The largest message, in bytes, that both nodes accept. Valid while the link is up."""
        self.small_bytes = wire.PIECE_BYTES
        """A frame below this size needs no further look: it travels in one piece, and is within `max_message`."""
        self.is_up = False
        self.connection: Connection | None = None
        self.incarnation = 0
        """The incarnation in the peer's hello, or 0 if the peer was not a member yet."""
        self._blob = blob
        self._out: list[bytes] = []
        self._behind: dict[int, deque[tuple[bytes, list[memoryview], bool]]] = {}
        """By call number: stream frames that are queued behind a large item of the same stream."""
        self._kept: list[tuple[int, int, bytes, list[memoryview]]] = []
        """Replies that wait for a connection: (caller's incarnation, call number, frame, buffers)."""
        self._kept_timer: asyncio.TimerHandle | None = None
        self._holds_handovers = False
        self._controls = 0
        self._gathers = NO
        self._writes_at_once = False
        """Whether data was received since the last write. If so, the next message is written at once."""
        self._is_granted = False
        """Whether the current read granted credit. That indicates sustained traffic, which gains from batching."""
        self._waited = 0
        """The value of `account.waiting` at the start of the current read."""
        self._defined: dict[int, Message] = {}
        self.reads_columns = False
        self.receipts: TellReceipts | None = None
        """None without a connection, and for a peer of an earlier release."""
        self.use(codec)

    def use(self, codec: Codec) -> None:
        """Switch to the codec negotiated with the peer."""
        self.codec = codec
        self.pack = codec.pack
        self.pack_lists = codec.pack_lists if self.reads_columns else codec.pack
        self.pack_parts = codec.pack_compact if self.reads_columns else codec.pack_parts

    def readable(self, frame: bytes) -> bytes:
        """Return a frame that was packed for another connection in a form that this peer can decode."""
        return frame.expanded() if type(frame) is CompactFrame and not self.reads_columns else frame

    def connect_soon(self) -> None:
        """Start connecting in the background. Implemented by `PeerLink`."""
        raise AssertionError("implemented by PeerLink")

    # ---- sending -------------------------------------------------------------------------------

    def pack_call(
        self,
        route: Route,
        message: Message,
        number: int,
        limit: float | None,
        args: Sequence[Any],
        kwargs: dict[str, Any] | None,
        chain: tuple[ChainEntry, ...],
        trace: str | None,
        once: str | None,
    ) -> tuple[bytes, list[memoryview] | None]:
        """Return the frame of an ask, or of a tell if `number` is 0, and its large buffers.

        Raises:
            CodecError: If an argument cannot be encoded. The error names it.
        """
        ttl, view = None if limit is None else int(limit * 1000.0) or 1, self.router.routes.view_number
        if not number:
            head = [wire.TELL_X, message.number, route.key, view, [[*args], kwargs or {}, ttl, trace, 0]]
        elif kwargs or trace is not None or once is not None or message.streams:
            rest = [[*args], kwargs or {}, [*map(list, chain)] if chain else [], trace, None, 0, once]
            head = [wire.REQUEST_X, number, message.number, route.key, ttl, view, rest]
        else:
            head = [REQUEST, number, message.number, route.key, ttl, view, *args]
        values = (*args, *kwargs.values()) if kwargs else args
        try:
            pack = self.pack
            for value in values:
                if type(value) not in PLAIN:
                    if type(value) is not list or head[0] != REQUEST:
                        return self.pack_parts(head, values)
                    pack = self.pack_lists
            return pack(head), None
        except CodecError:
            raise unencodable_arguments(self.router.host.codec, route, message, args, kwargs or {}) from None

    def send(self, message: Message, frame: bytes) -> None:
        """Send a packed frame, preceded by the definition of `message` on first use."""
        if message.number not in self._defined:
            self._define(message)
        out = self._out
        out.append(frame)
        if not self._gathers:
            self._begin_to_gather()
        elif len(out) >= FLUSH_AT:
            self.flush()

    def _begin_to_gather(self) -> None:
        """Write the first frame after a read at once, and batch later frames until the end of the tick.

        Otherwise a sequential caller would lose one loop iteration and one poll per call. Concurrent callers pay one
        extra small batch per tick.
        """
        if self._writes_at_once:
            self.flush()
        else:
            self._gather_for_a_tick()

    def _gather_for_a_tick(self) -> None:
        self._gathers = TICK
        self.loop.call_soon(self._tick_over)

    def _tick_over(self) -> None:
        self._gathers = NO
        self.flush()

    def begin_read(self) -> None:
        """Start a read: batch replies until `end_read` is called."""
        if not self._gathers:
            self._gathers = READ
            self._waited = self.account.waiting

    def end_read(self) -> None:
        """Finish a read: write the replies, unless newly queued messages may add theirs within this tick."""
        self._writes_at_once = not self._is_granted
        self._is_granted = False
        if self._gathers == READ:
            if self.account.waiting > self._waited:
                self._gather_for_a_tick()
            else:
                self._gathers = NO
                if self._out:
                    self.flush()

    def send_frame(self, frame: list[Any]) -> None:
        """Pack and send a frame that needs no message definition."""
        if self.connection is not None:
            self._out.append(self.pack(frame))
            if not self._gathers:
                self._begin_to_gather()

    def send_control(self, frame: list[Any]) -> None:
        """Send a control frame of a large transfer. It does not count as traffic that competes with the transfer."""
        self._controls += 1
        self.send_frame(frame)

    def flush(self) -> None:
        """Write the batched frames in one write.

        The lease is checked here, because the loop may have been blocked since the turn that produced the frames.
        """
        if self._out:
            if boot_time() >= self.gate.until and self.connection is not None:
                if self.lease_watch.hold(self):
                    self._write_until_effect(self.connection)
                    return  # `resume` or `give_up` follows
                self._drop_effects()
            self._writes_at_once = False
            out, self._out = self._out, []
            controls, self._controls = self._controls, 0
            connection = self.connection
            if out and connection is not None:
                if self.receipts is not None:
                    self.receipts.written(out)
                connection.write(out, len(out) > controls)

    # ---- without a lease -------------------------------------------------------------------------

    def _write_until_effect(self, connection: Connection) -> None:
        """Write the frames ahead of the first effect of a turn, so that callers learn what becomes of their calls."""
        if self.lease_watch.waits_out_gaps() and (
            out := list(takewhile(lambda one: effect_in(one) is None, self._out))
        ):
            del self._out[: len(out)]
            self._controls = 0
            if self.receipts is not None:
                self.receipts.written(out)
            connection.write(out)

    def may_write(self) -> bool:
        """Return whether large messages may be written now. If not, `Connection.send_pieces` is called later."""
        if boot_time() < self.gate.until:
            return True
        if self.lease_watch.hold(self):
            return False
        if self.connection is not None:
            self.connection.drop_effects()
        return True

    def resume(self) -> None:
        """Write the frames that were waiting for the lease."""
        self.flush()
        if self.connection is not None:
            self.connection.send_pieces()

    def give_up(self) -> None:
        """Handle a lost lease: drop the effects of turns, fail their callers, and write the remaining frames."""
        self._drop_kept()
        connection = self.connection
        if connection is None:
            return
        self._drop_effects()
        out, self._out = self._out, []
        self._controls = 0
        if out:
            if self.receipts is not None:
                self.receipts.written(out)
            connection.write(out)
        connection.drop_effects()
        connection.send_pieces()

    def _drop_effects(self) -> None:
        """Remove the effects of turns from the batch, and report an error for each."""
        out, self._out = self._out, []
        told: set[int] = set()
        effects = [effect_in(frame) for frame in out]
        if any(isinstance(effect, Request | Told) for effect in effects):
            self.loop.call_soon(self.router.routes.renew_credit, cast("PeerLink", self))
        for frame, effect in zip(out, effects, strict=True):
            match effect:
                case Answer(number):
                    if number not in told:
                        told.add(number)
                        self._out.append(self._suppressed_reply(number))
                case Request(number):
                    call = self.router.calls.pop(number, None)
                    error = self.lease_watch.suppressed(NOT_SENT)
                    if call is not None:
                        call.fail(call.blamed(error))
                case Told():
                    self._record_lost(frame, self._defined, self.lease_watch.suppressed(NOT_SENT))
                case None:
                    self._out.append(frame)

    def _record_lost(self, frame: bytes, defined: dict[int, Message], why: str | CallError) -> None:
        """Record a packed frame as a dead letter, if it is a tell or its LOST. `defined` are its link's messages."""
        match outline(frame):
            case [wire.TELL | wire.TELL_X, number, key, *_]:
                message = defined[number]
            case [wire.CALL, 0, class_name, method, key, *_]:
                message = unknown_messages(class_name, method)
            case [wire.LOST, number, key, reason]:
                message, why = defined[number], f"{reason} (node {self.peer}, which sent it, may not know)"
            case _:
                return
        with contextlib.suppress(CodecError):  # a tuple or UUID is still packed
            key = self.codec.unpack(cast("Any", msgpack).packb(key))
        self.router.host.dead.record(message, key, why)

    def _suppressed_reply(self, number: int) -> bytes:
        """Return the error frame that replaces a suppressed reply, and stop the call's stream, if any."""
        error = self._packed_error(self.lease_watch.suppressed())
        self.incoming.host.stop_stream(self, number)
        return self.pack([wire.ERROR, number, error])

    def _packed_error(self, error: CallError) -> list[Any]:
        return error_to_wire(error, self.node_id, self.codec)

    def _define(self, message: Message) -> None:
        self._defined[message.number] = message
        frame = [
            wire.DEFINE,
            message.number,
            message.class_name,
            message.name,
            message.streams,
            self._blob(message.class_name),
        ]
        self.send_frame(frame)

    def too_large(self, size: int) -> CodecError | None:
        """Return an error if `size` exceeds the negotiated maximum, otherwise None."""
        if size <= self.max_message:
            return None
        return CodecError(
            f"a message of {size} bytes is larger than nodes {self.node_id} and {self.peer} both take "
            f"({self.max_message} bytes): send less at once, or raise NodeConfig(max_message_bytes=…) on both"
        )

    def refusal(self, outbound: OutboundMessage, class_name: str) -> CodecError | None:
        """Return an error if a message to an actor of this class is too large for the connection."""
        return self.too_large(outbound.size) if outbound.is_large or is_application_class(class_name) else None

    def send_bulk(
        self,
        outbound: OutboundMessage,
        route: Route | None,
        *,
        may_be_held: bool = False,
        then: Callable[[], None] | None = None,
    ) -> None:
        """Send a large message in pieces, and `then` call back. If it `may_be_held`, backpressure delays its start."""
        if outbound.message.number not in self._defined:
            self._define(outbound.message)
        effect: Effect | None = None
        if outbound.is_nested:
            effect = Request(outbound.number) if outbound.number else Told(outbound.frame)
        tell = outbound if isinstance(outbound, BacklogMessage) and outbound.is_relayed_tell else None
        self._send_parts(outbound.frame, outbound.buffers or [], route, then, may_be_held, effect=effect, relayed=tell)

    def _send_parts(
        self,
        frame: bytes,
        buffers: list[memoryview],
        route: Route | None,
        then: Callable[[], None] | None = None,
        may_be_held: bool = False,
        effect: Effect | None = None,
        relayed: BacklogMessage | None = None,
    ) -> None:
        connection = self.connection
        if connection is None:
            return
        parts = [memoryview(frame), *buffers]
        number = connection.next_bulk()
        self.flush()  # earlier frames, such as the message's definition, must arrive first

        receipts = self.receipts if relayed or may_be_tell(frame) else None
        if receipts is not None:
            receipts.sending[number] = relayed or frame

        def sent() -> None:
            if receipts is not None:
                receipts.add(receipts.sending.pop(number))
            if route is not None:
                self.loop.call_soon(self.router.routes.bulk_sent, route, cast("PeerLink", self))
            if then is not None:
                self.loop.call_soon(then)

        announce = self.pack([wire.BULK, number, [len(part) for part in parts]])
        connection.send_parts(
            number,
            announce,
            parts,
            sent,
            is_answer=route is None,
            may_be_held=may_be_held,
            effect=effect,
        )

    def dropped(self, effect: Effect) -> None:
        """Report that a turn's large message was dropped before its transfer started."""
        if not isinstance(effect, Answer):
            self.loop.call_soon(self.router.routes.renew_credit, cast("PeerLink", self))
        match effect:
            case Answer(number):
                self._behind.pop(number, None)
                self._out.append(self._suppressed_reply(number))
                if not self._gathers:
                    self._gather_for_a_tick()
            case Request(number):
                call = self.router.calls.pop(number, None)
                if call is not None:
                    call.fail(call.blamed(self.lease_watch.suppressed(NOT_SENT)))
            case Told(frame):
                self._record_lost(frame, self._defined, self.lease_watch.suppressed(NOT_SENT))

    def send_cancel(self, message: Message, number: int, key: Any, expired: bool) -> None:
        """Cancel a call at the peer. If `expired`, the peer reports where the call was."""
        self.send(message, self.pack([wire.CANCEL, number, message.number, key, expired]))

    def report_dropped(self, message: Message, key: Any, error: Exception) -> None:
        """Have the peer record one of its tells as a dead letter. Without a connection, this node does."""
        if self.connection is None:
            self.router.host.dead.record(message, key, error)
        else:
            self.send(message, self.pack([wire.LOST, message.number, key, str(error)]))

    def grant(self, message: Message, key: Any, count: int) -> None:
        """Return credit for `count` messages to an actor to the peer."""
        if self.connection is not None:
            self.send(message, self.pack([wire.GRANT, message.number, key, count]))

    # ---- answering the peer's calls (Sink) -----------------------------------------------------------

    def reply(self, number: int, value: Any) -> None:
        """Send the reply to a peer's ask."""
        try:
            if type(value) in PLAIN or (type(value) is bytes and len(value) < OUT_OF_BAND):
                pack = self.pack  # an instance attribute is faster to call through a local
                frame = pack([REPLY, number, value])
                if len(frame) < wire.PIECE_BYTES and self.is_up:
                    self._out.append(frame)
                    if not self._gathers:
                        self._gather_for_a_tick()
                    return
                buffers: list[memoryview] = []
            elif type(value) is list:
                frame, buffers = self.pack_lists([REPLY, number, value]), []  # pyright: ignore[reportUnknownArgumentType]
            else:
                frame, buffers = self.pack_parts([wire.REPLY, number, value])
            self._send_answer(number, frame, buffers)
        except CodecError as error:
            self.fail(number, unencodable_reply(None, None, self.node_id, self._explain(value, error)))

    def _explain(self, value: Any, error: CodecError) -> CodecError:
        """Return an encoding error whose path is relative to `value` instead of the enclosing frame."""
        return error if error.path is None else self.codec.explain(value, "value")

    def _send_answer(self, number: int, frame: bytes, buffers: list[memoryview]) -> None:
        if self.connection is None:
            self._keep_answer(number, frame, buffers)
        elif buffers or len(frame) >= wire.PIECE_BYTES:
            size = size_of(frame, buffers)
            if (error := self.too_large(size)) is not None:
                raise error
            self._send_parts(frame, buffers, None, effect=Answer(number))
        else:
            self._out.append(frame)
            if not self._gathers:
                self._gather_for_a_tick()

    def _keep_answer(self, number: int, frame: bytes, buffers: list[memoryview]) -> None:
        """Hold the reply to a forwarded call for up to `UNSENT_REPLY_TIMEOUT` seconds while connecting to the caller."""
        member = self.incoming.host.kinds.members.get(self.peer)
        if member is None:
            self.incoming.host.break_stream(self, number)
            return
        if not self._kept:
            self._kept_timer = self.loop.call_later(HANDOVER_DELAY_MAX, self._keep_longer)
            self._hold_handovers(True)
            self.connect_soon()
        self._kept.append((member.incarnation, number, frame, buffers))

    def _keep_longer(self) -> None:
        self._hold_handovers(False)
        self._kept_timer = self.loop.call_later(UNSENT_REPLY_TIMEOUT - HANDOVER_DELAY_MAX, self._drop_kept)

    def _hold_handovers(self, holds: bool) -> None:
        self.incoming.host.ownership.links_with_unsent_replies += holds - self._holds_handovers
        self._holds_handovers = holds

    def _take_kept(self) -> list[tuple[int, int, bytes, list[memoryview]]]:
        kept, self._kept = self._kept, []
        if self._kept_timer is not None:
            self._kept_timer.cancel()
            self._kept_timer = None
            self._hold_handovers(False)
        return kept

    def _drop_kept(self) -> None:
        for _, number, _, _ in self._take_kept():
            self.incoming.host.break_stream(self, number)

    def _send_kept(self) -> None:
        for incarnation, number, packed, buffers in self._take_kept():
            if self.incarnation not in (0, incarnation):  # a later incarnation may reuse call numbers
                continue
            frame = self.readable(packed)
            size = size_of(frame, buffers)
            if size >= wire.PIECE_BYTES and (error := self.too_large(size)) is not None:
                self.incoming.host.break_stream(self, number)
                self.fail(number, unencodable_reply(None, None, self.node_id, error))
            else:
                self._send_next(number, frame, buffers)

    def fail(self, number: int, error: BaseException) -> None:
        """Send an error reply to a peer's call."""
        self.refuse(number, error_to_wire(error, self.node_id, self.codec))

    def refuse(self, number: int, error: list[Any]) -> None:
        """Send an error reply that is already in wire format."""
        frame = self.pack([wire.ERROR, number, error])
        if len(frame) >= wire.PIECE_BYTES and self.is_up and (refused := self.too_large(len(frame))) is not None:
            short = CallError(f"the handler's error cannot travel: {refused}")
            frame = self.pack([wire.ERROR, number, self._packed_error(short)])
        self._send_next(number, frame, [], is_effect=False)

    def item(self, number: int, value: Any) -> None:
        """Send an item of a stream."""
        try:
            frame, buffers = self.pack_parts([wire.ITEM, number, value])
        except CodecError as refused:
            raise self._explain(value, refused) from None
        size = size_of(frame, buffers)
        if size >= wire.PIECE_BYTES and self.is_up and (error := self.too_large(size)) is not None:
            raise error  # the peer would close the connection, failing all its pending calls
        self._send_next(number, frame, buffers)

    def end(self, number: int) -> None:
        """End a stream."""
        self._send_next(number, self.pack([wire.END, number]), [])

    def _send_next(self, number: int, frame: bytes, buffers: list[memoryview], is_effect: bool = True) -> None:
        """Send a stream item, end or error, in order behind any large item of the same call."""
        behind = self._behind.get(number)
        if behind is not None:
            behind.append((frame, buffers, is_effect))
        elif self.connection is None or (not buffers and len(frame) < wire.PIECE_BYTES):
            self._send_answer(number, frame, buffers)
        else:
            self._behind[number] = deque()
            effect = Answer(number) if is_effect else None
            self._send_parts(frame, buffers, None, lambda: self._answer_sent(number), effect=effect)

    def _answer_sent(self, number: int) -> None:
        behind = self._behind.pop(number, None)
        while behind:
            self._send_next(number, *behind.popleft())
            if number in self._behind:
                self._behind[number] = behind
                return

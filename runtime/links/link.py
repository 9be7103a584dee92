"""`PeerLink`: this node's end of all traffic with one peer.

A link outlives its connections; while it has none, messages are queued in their routes. This module dispatches received
frames: replies to pending calls, requests to cells, and the uncommon cases to `IncomingMessages`. The base class
`LinkWriter` does the sending.

An ask that was written to a machine which has vanished has an unknown outcome, while one that still waits in its route
goes to the next owner. So messages can wait for the answer to a *ping*, which is a request for a receipt: asks while
the peer has been quiet (`RouteTable.ping_after`), and all messages once it is suspected (`doubt`).
"""

from __future__ import annotations

import itertools
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError, CodecError
from ringcast.logger import get_logger

from ...actors.messages import Message
from ...actors.naming import NAME_MAX
from ...actors.ref import is_spawned, unknown_messages
from ...actors.topics import TOPIC_ENDPOINT
from ...discovery.msgpack_check import SHORT, SMALL, check_msgpack
from ...security.identity import NODE, Identity
from ..activation.cell import NOT_NOW, SUSPENDED, Cell
from ..activation.messages.envelope import Envelope
from ..activation.tasks.runner import SLICE
from ..codec.codec import Codec
from ..flow.in_flight import SMALL_BATCH, Account, Weight
from ..flow.refusals import not_held_back
from ..flow.slices import TASK, Job
from ..flow.trickle import Trickle
from ..transport import frames as wire
from ..transport.frames import REPLY, REQUEST, TELL  # names of the module itself: looked up for each frame
from .calls import BacklogMessage, OutstandingCall, is_application_class, unencodable_reply
from .outbound import NO, READ, LinkWriter
from .receipts import TellReceipts, may_be_tell
from .route import Route
from .sealed_calls import packed_caller

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from ..transport.connection import Connection
    from .authorization import FrameFilter
    from .interfaces import Incoming, Router

EARLY_CANCEL_TIMEOUT = 10.0
"""Seconds to remember a cancel that arrived before its call."""

CANCELLED_MAX = 65_536
"""Maximum number of early cancels remembered per peer. The oldest is evicted."""


class PeerLink(LinkWriter):
    """This node's side of the traffic with one peer."""

    def __init__(
        self,
        peer: str,
        node_id: str,
        router: Router,
        incoming: Incoming | None,
        codec: Codec,
        connect: Callable[[PeerLink], None],
        learn: Callable[[str, bytes | None], HostedClass],
        blob: Callable[[str], bytes | None],
    ) -> None:
        """Create a link that is not connected yet."""
        super().__init__(peer, node_id, router, incoming, codec, blob)
        self.down_reason = "the node has not been dialled yet"
        self.has_sent_bye = False
        """Whether the peer has sent BYE on this connection."""
        self.identity: Identity | None = None
        """The peer's verified identity on the latest connection, or None without TLS."""
        self.packed_peer: bytes | None = None
        """The peer's identity in the form in which it travels with a tell that is forwarded."""
        self.reads_tellers = False
        """Whether the peer accepts that. Release 0.3.0 and earlier do not."""
        self.frame_filter: FrameFilter | None = None
        """Authorizes the peer's frames, or None if all are allowed. See `Guard`."""
        self.routes: dict[Route, None] = {}
        self.open_routes: dict[Route, None] = {}
        """The routes that may have credit on the fast path, which backpressure must take away."""
        self.backlog: list[BacklogMessage] = []
        """The forwarded messages that wait for a connection, or for a silent peer."""
        self._forwarding: dict[tuple[HostedClass, Any], deque[BacklogMessage]] = {}
        """By actor: the forwarded messages that wait behind a large one, which they would overtake."""
        self.messages: dict[int, tuple[HostedClass, Message]] = {}
        self.cancelled: OrderedDict[int, float] = OrderedDict()
        self.received = 0
        self.account = Account(router.in_flight, router.link_in_flight_bytes, self._ask_to_hold)
        """Counts the bytes of the peer's messages that are queued on this node."""
        self.is_held = False
        """Whether backpressure keeps new messages to the peer in their routes."""
        self.is_silent = False
        """Whether the peer is suspected and has not answered since, so that new messages stay in their routes."""
        self._received_before: int | None = None
        """The value of `received` when a doubted connection was attached; None for any other."""
        self.is_pinged = False
        """Whether messages wait for the answer to a ping."""
        self.is_answering = False
        """Whether that answer is being handled, so that the messages which have waited need no other ping."""
        self.read_at = 0.0
        """The monotonic time at which the peer was last heard: when its latest batch or its hello was received."""
        self.trickle = Trickle()
        """Limits the few messages that are still sent under backpressure."""
        self._holders: set[str] = set()
        self._size = 0
        """Bytes of the frame being received, or 0 for a small frame."""
        self.stale_dials = 0
        """The peer's dials up to this number predate the current connection, and are refused if they arrive late."""
        self.log = get_logger("ringcast").bind(node=node_id, peer=peer)
        self._connect = connect
        self._learn = learn

    # ---- the connection --------------------------------------------------------------------------

    def up(
        self,
        connection: Connection,
        codec: Codec,
        max_message: int,
        *,
        has_receipts: bool = False,
        is_doubted: bool = False,
    ) -> None:
        """Attach a connection that has completed its handshake, closing any previous one. See also `doubt`."""
        if self.connection is not None:
            self.drop(self.connection, "the connection was replaced by a newer one")
        self.use(codec)
        self.max_message, self.small_bytes = max_message, min(max_message + 1, wire.PIECE_BYTES)
        self.connection = connection
        self.receipts = (
            TellReceipts(self.loop, partial(self.send_control, [wire.RECEIPT, True])) if has_receipts else None
        )
        self.set_identity(connection.identity)
        connection.link = self
        connection.unpacker = codec.unpacker(wire.MAX_BATCH * 2)
        connection.small_unpacker = codec.unpacker(SMALL * 2, SMALL)
        if max_message >= SMALL_BATCH:  # or else the frames of such batches must be `_measured` too
            connection.short_unpacker = lambda: codec.unpacker(SMALL_BATCH * 2, SHORT)
        self._defined.clear()
        self.messages.clear()
        self._out.clear()
        self._size = 0
        self._holders.clear()
        self.trickle.clear()
        self.is_held = self.has_sent_bye = self._writes_at_once = False
        self.account.reset()
        self.is_up = True
        self.down_reason = ""
        self.read_at = monotonic()
        if is_doubted and has_receipts:
            self._received_before = self.received
            self.doubt()
            self.router.routes.release(self)  # calls between nodes do not wait
        else:
            self._answered()
        self._send_kept()

    def set_identity(self, identity: Identity | None) -> None:
        """Record the peer's verified identity, and filter its frames accordingly."""
        self.identity = identity
        self.packed_peer = packed_caller(identity or Identity(NODE, "", self.peer, b""))
        self.frame_filter = self._make_frame_filter()

    def _make_frame_filter(self) -> FrameFilter | None:
        return self.incoming.guard.frame_filter(self, self.incoming.seals)

    def down(self, connection: Connection, why: str) -> None:
        """Detach and close `connection`, if it is the current one."""
        if connection is not self.connection:
            return
        self.connection = None
        self.is_up = False
        self._holders.clear()
        self.trickle.clear()
        self.is_held = False
        self.account.reset()
        self.down_reason = why
        self._report_unconfirmed(why)
        self._out.clear()
        self._behind.clear()
        self.backlog = self.take_backlog()
        if self.backlog:
            self.connect_soon()
        if self._gathers == READ:  # closed in the middle of a read, so `end_read` may never be called
            self._gathers = NO
        connection.close()
        self._end_peers_calls()
        self.router.routes.link_down(self, why)
        self.is_silent = self.is_pinged = False
        self._received_before = None

    @property
    def is_unheard(self) -> bool:
        """Whether nothing has come over an accepted connection, which its dialler may have given up before."""
        return self._received_before == self.received

    def drop(self, connection: Connection, why: str) -> None:
        """Like `down`, but discard what is not written yet. A peer that closes its end too would never read it."""
        self.down(connection, why)
        if connection.transport is not None and connection.transport.get_write_buffer_size():
            connection.abort(why)

    def _end_peers_calls(self) -> None:
        self.cancelled.clear()
        self.incoming.host.close_streams(self)

    def _report_unconfirmed(self, why: str) -> None:
        """Record the tells that a closed connection may have lost as dead letters.

        When either node leaves, the peer reads on, so only tells that were not written in full are lost.
        """
        receipts, self.receipts = self.receipts, None
        is_read = self.has_sent_bye or self.router.host.ended is not None
        frames = [*(receipts.close(is_read=is_read) if receipts else ()), *filter(may_be_tell, self._out)]
        if not frames:
            return
        reason = f"it may have been lost: the connection to node {self.peer} ended before it was confirmed ({why})"
        defined = dict(self._defined)

        def report() -> Job:
            for frame in frames:
                if isinstance(frame, BacklogMessage):
                    self.incoming.undeliverable(frame, reason, MAYBE_EXECUTED)
                else:
                    self._record_lost(frame, defined, reason)
                yield TASK

        self.router.host.run_in_slices(report())

    def receipt(self, is_request: object) -> None:
        """Answer the peer's request for a receipt, or take its answer."""
        if is_request is True:
            self.send_control([wire.RECEIPT, False])
        elif self.receipts is not None:
            self.receipts.confirmed()
            if self.is_pinged:
                self._answered()

    def ping(self) -> bool:
        """Ask the peer for a sign of life, unless that is done. Return False if it cannot be asked."""
        if self.receipts is None:
            return False
        if not self.is_pinged:
            self.is_pinged = True
            self.receipts.request(is_ping=True)
        return True

    def doubt(self) -> None:
        """Hold back all new messages to a peer that may be gone, until it answers."""
        if self.ping():
            self.is_silent = True
            self.router.routes.hold(self)

    def _answered(self) -> None:
        """Send what has waited for the peer."""
        self.is_silent = self.is_pinged = False
        self.is_answering = True
        try:
            backlog, self.backlog = self.backlog, []
            for outbound in backlog:
                self.forward(outbound)
            self.router.routes.release(self)
        finally:
            self.is_answering = False

    def forward(self, outbound: BacklogMessage) -> None:
        """Pass a message on to the peer, after the earlier ones for the same actor."""
        actor = outbound.kind, outbound.key
        if not self.is_up or self.is_silent:
            self.backlog.append(outbound)
            self.connect_soon()
        elif actor in self._forwarding:
            self._forwarding[actor].append(outbound)
        else:
            waiting = self._forwarding[actor] = deque([outbound])
            self._send_forwarded(actor, waiting)

    def _send_forwarded(self, actor: tuple[HostedClass, Any], waiting: deque[BacklogMessage]) -> None:
        while waiting and self._forwarding.get(actor) is waiting:  # false once the connection has ended
            outbound = waiting.popleft()
            if outbound.is_large:
                self.send_bulk(outbound, None, then=partial(self._send_forwarded, actor, waiting))
                return
            self.send(outbound.message, outbound.frame)
            if outbound.is_relayed_tell and self.receipts is not None:
                self.receipts.add(outbound)
        if self._forwarding.get(actor) is waiting:
            del self._forwarding[actor]

    def is_forwarding(self, kind: HostedClass, key: Any) -> bool:
        """Return whether a message that is passed on to an actor may have yet to be sent in full.

        The backlog is not searched: it is sent all at once, and many actors may ask while it waits.
        """
        return bool(self.backlog) or (kind, key) in self._forwarding

    def take_backlog(self) -> list[BacklogMessage]:
        """Remove and return the forwarded messages of which nothing has been sent."""
        unsent = [*itertools.chain.from_iterable(self._forwarding.values()), *self.backlog]
        self.backlog, self._forwarding = [], {}
        return unsent

    def connect_soon(self) -> None:
        """Start connecting in the background, if necessary."""
        self._connect(self)

    @property
    def has_unsent_data(self) -> bool:
        """Whether any data is still waiting to be sent."""
        return bool(self.backlog or self._forwarding or self._out or self._kept) or (
            self.connection is not None and self.connection.is_sending
        )

    @property
    def is_full(self) -> bool:
        """Whether the transport has paused writing."""
        return self.connection is not None and self.connection.is_paused

    @property
    def is_congested(self) -> bool:
        """Whether messages are held back for another reason than the peer's full mailboxes."""
        return self.is_held and self._holders != {"peer"}

    async def drained(self) -> None:
        """Wait until the transport resumes writing."""
        if self.connection is not None:
            await self.connection.drained()

    @property
    def stall_seconds(self) -> float:
        """Seconds the peer may pause in the middle of a frame. Applies if longer than its configured limit."""
        return self.router.host.timeout_for_peer(self.peer)

    @property
    def busy_seconds(self) -> float:
        """Seconds the peer may go without reading."""
        return self.router.host.busy_seconds

    def hold_back(self, holder: str, held: bool) -> None:
        """Apply or release backpressure on new messages to the peer.

        Sending resumes when no holder is left. While the peer is the only holder, a trickle of messages is still sent.

        Args:
            holder: The source: the peer (full mailboxes) or the connection (full send buffer).
            held: True to apply backpressure, False to release it.
        """
        if held == (holder in self._holders):
            return
        (self._holders.add if held else self._holders.discard)(holder)
        self.is_held = bool(self._holders)
        self.trickle.open(self._reserve() if self._holders == {"peer"} else 0)
        if held:
            self.router.routes.hold(self)
        elif self.is_held:
            self.router.routes.release(self)
        else:
            self.trickle.clear()
            self.router.routes.release(self)
            if self.connection is not None:
                self.connection.send_pieces()

    def _reserve(self) -> int:
        """Return how many bytes of new messages the peer accepts while it applies backpressure."""
        return 0 if self.connection is None else self.connection.room // 4

    def _ask_to_hold(self, held: bool) -> None:
        if self.connection is not None:
            self.send_frame([wire.HOLD, held])

    # ---- receiving -----------------------------------------------------------------------------

    def receive(self, frames: Iterable[list[Any]]) -> None:
        """Dispatch a batch of received frames. Messages for running actors are handled here, the rest in `IncomingMessages`."""
        calls, codec, account = self.router.calls, self.codec, self.account
        if self.connection is not None and (
            (size := self.connection.batch_bytes) > SMALL_BATCH or size > self.max_message
        ):
            frames = self._measured(frames)
        if account.is_held:
            frames = self._lent(frames)
        elif self.frame_filter is not None:
            frames = self.frame_filter(frames)
        now = self.read_at = monotonic()
        if self.cancelled:
            self.incoming.forget_old_cancels(self, now)
        for frame in frames:
            self.received += 1
            code = frame[0]
            if codec.failure is not None:
                self._undecodable(frame)
            elif code == REPLY:
                call = calls.pop(frame[1], None)
                if call is not None and not call.done():
                    call.set_result(frame[2])
            elif code == REQUEST:
                number, deadline = frame[1], now + frame[4] * 0.001
                if type(number) is not int or type(deadline) is not float:
                    raise CodecError("a request with an invalid number or timeout")
                kind, message = self.messages[frame[2]]
                cell = kind.cells.get(frame[3])
                if cell is None or message.function is None or number in self.cancelled:
                    self.incoming.message(self, kind, message, frame)
                else:
                    kind.remote_messages += 1
                    weight = self.weigh() if self._size else account.light
                    self.deliver(cell, Envelope(message, frame[6:], None, self, number, deadline, (), None, weight))
            elif code == TELL:
                kind, message = self.messages[frame[1]]
                cell = kind.cells.get(frame[2])
                if cell is None or message.function is None:
                    self.incoming.message(self, kind, message, frame)
                else:
                    kind.remote_messages += 1
                    weight = self.weigh() if self._size else account.light
                    envelope = Envelope(message, frame[4:], None, None, 0, _FOREVER, (), None, weight)
                    envelope.teller = self.packed_peer
                    cell.host.admit(cell, envelope, None, self)
            elif code == wire.REQUEST_X or code == wire.TELL_X:
                kind, message = self.messages[frame[2] if code == wire.REQUEST_X else frame[1]]
                self.incoming.message(self, kind, message, frame)
            else:
                self._receive_other(code, frame)

    def deliver(self, cell: Cell, envelope: Envelope) -> None:
        """Start an ask of this read inline if the actor is idle and the time slice is not used up, or else queue it."""
        message, now = envelope.message, self.read_at
        if cell.task is None and message.may_begin and monotonic() < now + SLICE:
            value = cell.run_now(envelope, now)
            if value is not NOT_NOW:
                cell.return_credit(self, message)
                if value is not SUSPENDED:
                    self.reply(envelope.number, value)
                return
        cell.host.admit(cell, envelope, None, self)

    def lend(self, envelope: Envelope, key: Any) -> None:
        """Keep the credit of a message until it leaves its mailbox, because the peer is being held back."""
        assert envelope.weight is not None, "a peer's message is weighed when it arrives"
        envelope.weight = Weight(
            self.account, envelope.weight.bytes, False, partial(self.grant, envelope.message, key, 1)
        )

    def _measured(self, frames: Iterable[list[Any]]) -> Iterator[list[Any]]:
        """Yield the frames of a large batch or message, setting `_size` for each."""
        assert self.connection is not None
        unpacker = self.connection.unpacker
        try:
            if unpacker is None or frames is not unpacker:
                self._size = self.connection.batch_bytes
                yield from frames
                return
            before = unpacker.tell()
            for frame in frames:
                now = unpacker.tell()
                self._size = now - before if now - before > SMALL_BATCH else 0
                if now - before > self.max_message:
                    self._refuse_answer(frame, now - before)
                before = now
                yield frame
        finally:
            self._size = 0

    def _refuse_answer(self, frame: list[Any], size: int) -> None:
        """Treat a reply or item above the size limit as undecodable. Its sender checks only what travels in pieces."""
        call = self.router.calls.get(frame[1]) if frame[0] in (REPLY, wire.ITEM) else None
        if call is not None and is_application_class(call.route.kind.name):
            self.codec.failure = self.too_large(size)

    def weigh(self) -> Weight:
        """Return the weight of the message being received."""
        return self.account.weigh(self._size) if self._size else self.account.light

    def _lent(self, frames: Iterable[list[Any]]) -> Iterator[list[Any]]:
        """Deliver messages singly while the peer is held back (see `lend`). Yield other frames."""
        if self.account.is_refusing:
            frames = self._refusing(frames)
        if self.frame_filter is not None:
            frames = self.frame_filter(frames)
        for frame in frames:
            code = frame[0]
            if self.codec.failure is None and code in (REQUEST, TELL):
                self.received += 1
                kind, message = self.messages[frame[2] if code == REQUEST else frame[1]]
                self.incoming.message(self, kind, message, frame)
            else:
                yield frame

    def _refusing(self, frames: Iterable[list[Any]]) -> Iterator[list[Any]]:
        """Refuse the messages of a peer that ignores backpressure. Yield other frames."""
        for frame in frames:
            code = frame[0]
            if self.codec.failure is not None or code not in _MESSAGES:
                yield frame
            elif code in (wire.TELL, wire.TELL_X):
                self._lose(frame[1], frame[2], not_held_back(self.node_id, self.peer))
            else:
                self.fail(frame[1], not_held_back(self.node_id, self.peer))
                if code == wire.FOR_CLIENT:
                    self.grant(unknown_messages(frame[2], "?"), frame[4], 1)
                else:
                    self._grant_one(frame[2], frame[3])

    def receive_bulk(self, head: bytes, buffers: list[bytes]) -> None:
        """Dispatch a large message whose pieces have all arrived."""
        try:
            frame = self.codec.unpack_parts(head, buffers)
        except CodecError as error:
            check_msgpack(head)
            frame = self.codec.unpacker(len(head) + 1)
            frame.feed(head)
            frame = frame.unpack()
            self.codec.failure = error
            self._undecodable(frame)
            return
        self.receive((frame,))

    def _receive_other(self, code: int, frame: list[Any]) -> None:
        calls = self.router.calls
        match code:
            case wire.GRANT:
                self._is_granted = True
                kind, _ = self.messages[frame[1]]
                node = self.peer if is_spawned(frame[2]) or kind.name == TOPIC_ENDPOINT else None
                self.router.routes.granted(kind.name, frame[2], node, self, frame[3])
            case wire.ACK:
                if self.connection is not None:
                    self.connection.acknowledged(frame[1])
            case wire.BULK:
                assert self.connection is not None
                self.connection.expect(frame[1], frame[2])
            case wire.ERROR:
                call = calls.pop(frame[1], None)
                if call is not None:
                    call.refuse(frame[2], self)
            case wire.ITEM:
                call = calls.get(frame[1])
                if call is not None and (stream := call.reader()) is not None:
                    call.source = self
                    stream.feed(frame[2])
                elif call is not None and type(call) is OutstandingCall:
                    self._streamed(call)
            case wire.END:
                call = calls.pop(frame[1], None)
                if call is not None and (stream := call.reader()) is not None:
                    stream.end()
                elif call is not None and type(call) is OutstandingCall:
                    self._streamed(call)
            case wire.PULL:
                self.incoming.host.pull(self, frame[1], frame[2])
            case wire.CANCEL:
                kind, message = self.messages[frame[2]]
                self.incoming.cancel(self, kind, message, frame[1], frame[3], frame[4])
            case wire.DEFINE:
                self._learn_message(*frame[1:6])
            case wire.MOVED:
                self.router.routes.moved(frame[1], frame[2], frame[3])
            case wire.LOST:
                self.router.host.dead.record(self.messages[frame[1]][1], frame[2], frame[3])
            case wire.SYSTEM:
                if type(frame[1]) is not int or type(frame[2]) is not str:
                    raise CodecError("a node call with an invalid number or verb")
                self.incoming.system(self, frame[1], frame[2], frame[3:])
            case wire.FOR_CLIENT:
                self.incoming.for_client(self, frame)
            case wire.HOLD:
                self.hold_back("peer", frame[1] is True)
            case wire.RECEIPT:
                self.receipt(frame[1])
            case wire.BYE:
                self.down_reason = "the node has left the cluster"
                self.has_sent_bye = True
            case _:
                raise CodecError(f"a frame of unknown kind {code!r}")

    def _streamed(self, call: OutstandingCall) -> None:
        """Fail an ask that was answered with a stream. This happens if the actor's class is not imported here."""
        self.router.calls.pop(call.number, None)
        call.fail(
            TypeError(
                f"{call.route.name}.{call.message.name} streams its reply, and its class is not imported on node "
                f"{self.node_id}: import it there, and iterate"
            )
        )
        self.send_cancel(call.message, call.number, call.route.key, False)

    def _learn_message(self, number: int, class_name: str, name: str, streams: bool, blob: bytes | None) -> None:
        if len(self.messages) >= wire.DEFINITIONS:
            raise CodecError(f"the peer has defined {len(self.messages)} messages, as many as one connection may")
        if not (isinstance(class_name, str) and isinstance(name, str)) or max(len(class_name), len(name)) > NAME_MAX:
            raise CodecError(
                f"the peer has defined a message whose name is not a string, or longer than {NAME_MAX} characters"
            )
        try:
            kind = self._learn(class_name, blob)
        except CodecError as error:
            self.log.warning("a class that came by value could not be loaded", name=class_name, error=str(error))
            kind = self._learn(class_name, None)
        self.messages[number] = (kind, kind.message(name) or unknown_messages(class_name, name))

    def _undecodable(self, frame: list[Any]) -> None:
        """Fail the call or tell whose frame contains an undecodable value. The connection stays open."""
        error = self.codec.take_failure()
        assert error is not None
        code = frame[0]
        if code in (wire.REPLY, wire.ITEM):
            call = self.router.calls.pop(frame[1], None)
            if call is not None:
                if code == wire.ITEM:
                    call.fail(error)
                    self.send_cancel(call.message, call.number, call.route.key, False)
                else:
                    call.fail(unencodable_reply(call.route.name, call.message.name, self.peer, error))
        elif code in (wire.REQUEST, wire.REQUEST_X):
            what = f"the arguments could not be decoded on node {self.node_id}: {error}"
            self.incoming.asker(self, frame).fail(frame[1], CodecError(what))
            self._grant_one(frame[2], frame[3])
        elif code in (wire.TELL, wire.TELL_X):
            self._lose(frame[1], frame[2], error)
        elif code == wire.SYSTEM:
            self.fail(frame[1], CallError(f"node {self.node_id}: {error}", certainty=NOT_SENT))
        else:
            raise error

    def _lose(self, message_number: int, key: Any, error: Exception) -> None:
        """Notify the peer that one of its tells was dropped."""
        self._grant_one(message_number, key)
        self.report_dropped(self.messages[message_number][1], key, error)

    def _grant_one(self, message_number: int, key: Any) -> None:
        _, message = self.messages[message_number]
        self.grant(message, key, 1)


_FOREVER = float("inf")
_MESSAGES = frozenset({wire.REQUEST, wire.REQUEST_X, wire.TELL, wire.TELL_X, wire.FOR_CLIENT})

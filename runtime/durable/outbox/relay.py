"""Carries the messages of `Context.send` between nodes, and runs them on the target's node; see `outbox`.

A batch travels as the node call ``deliver``. The target's node runs its messages one after the other, each as an
ordinary turn, and stops at the first that does not take effect. Those that share a commit are queued together. It
never forwards one: the sender repeats it at the new owner. A node of an earlier release refuses the call, so the
messages wait.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from contextvars import Context
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypeVar

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, MailboxFull, NotAllowed, RingcastError, StoreError

from ....actors.ref import ActorRef, display, is_spawned
from ...activation.messages.delivery import DeliveryAttempt, DeliveryFailure
from ...activation.messages.envelope import Envelope
from ...stores import enqueued_items
from ...stores.interfaces import RECEIPT
from ...transport import rpc
from ..rows.class_names import by_value_class, stored_name
from ..rows.row_items import OUTBOX, decode
from ..rows.row_names import row_id
from ..turn.participant import DurableFeature
from ..turn.write_carrier import is_interruption
from .batches import FROM_SQL, RECENT, Origin, Outcome, Report, Try
from .from_sql import JsonReader, RejectedError, checked_call, takes_sql
from .intake import Intake
from .outbox import Outbox, Sent

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ...stores import Claimed
    from ..access.node_store import NodeStore
    from ..turn.cell import TransactionalCell
    from .receipts import Senders

P = ParamSpec("P")
R = TypeVar("R")

LOOK = 0.1
"""Seconds between two looks for batches that must be answered although a message still runs."""

ANSWER = 5.0
"""Seconds within which a batch is answered, so that its sender learns which message still runs."""

AHEAD = 64
"""The waiting messages whose receipts and senders a target reads at once."""


class Mail(DeliveryAttempt):
    """The delivery of a message from an outbox.

    Attributes:
        origin: Where the message is stored; None if its sender's node is of an earlier release.
        is_rejected: Whether it comes from SQL and does not fit its target, so that it gets no further try.
    """

    __slots__ = ("is_rejected", "origin")

    def __init__(self, origin: Origin | None, *parts: Any) -> None:
        """See `DeliveryAttempt` for the other arguments."""
        super().__init__(*parts)
        self.origin = origin
        self.is_rejected = False
        if origin is not None and origin[0] == enqueued_items.ROW:  # `send` has given this id to the application
            self.run_id = self.message_id


class NodeCalls(Protocol):
    """The calls between nodes, which lie on a higher floor."""

    timeout: float

    def serve(self, method: rpc.RpcMethod[P, R], handler: Callable[P, Awaitable[R]]) -> None:
        """Answer an RPC method."""
        ...

    async def call(self, node: str, request: rpc.Request[R]) -> R:
        """Run an RPC method on a node."""
        ...


class Locate(Protocol):
    """Finds the node of an actor."""

    async def __call__(self, ref: ActorRef, *, afresh: bool = False) -> str:
        """Return the node's id. `afresh` bypasses a cache."""
        ...


class Relay(DurableFeature):
    """The sent messages of one node.

    Attributes:
        outboxes: The outboxes of active senders that hold a message. Every such sender is active somewhere.
        senders: Reads the outboxes in the store, if receipts are ever removed from it.
        delivered: The number of messages that this node's senders have delivered.
        survived: The lost tries of messages and runs, by id, whose actors have ended here while the process lived on.
        read_json: Validates the arguments of a message from SQL; set by the node.
    """

    read_json: JsonReader

    def __init__(self, host: Host, store: NodeStore) -> None:
        """Start without messages. `connect` must be called before use."""
        self.outboxes: dict[Outbox, None] = {}
        self.senders: Senders | None = None
        self.delivered = 0
        self.survived: OrderedDict[str, int] = OrderedDict()
        self._host, self._store = host, store
        self._running: dict[str, DeliveryAttempt] = {}
        self._intake = Intake()
        self._recent: OrderedDict[str, None] = OrderedDict()
        self._waiting: dict[asyncio.Future[None], float] = {}
        """The waits for running messages, with the monotonic time at which each ends."""
        self._timer: asyncio.TimerHandle | None = None
        self._wire_names: dict[str, str] = {}
        """The wire names of target classes that are sent by value, by their stored names."""
        self._missing: set[str] = set()
        """The stored names that were searched for in vain since `_searched_at`. A search looks at every class."""
        self._searched_at = 0.0

    def connect(self, system: NodeCalls, locate: Locate, *, is_limited: bool) -> None:
        """Use the node's calls, and answer those of others."""
        self._system, self._locate, self.is_limited = system, locate, is_limited
        system.serve(rpc.DELIVER, self._answer)
        system.serve(rpc.DELIVER_TRACED, self._answer)
        system.serve(rpc.DELIVER_FROM, self._answer)

    async def load(self, cell: TransactionalCell, claimed: Claimed) -> Claimed:
        """Read a row's unsent messages."""
        if cell.items is not None and OUTBOX in cell.items.committed:
            await self.open(cell).load()
        return claimed

    def open(self, cell: TransactionalCell) -> Outbox:
        """Return a cell's outbox, or raise `ConfigError` if the store keeps no items."""
        return cell.participant(Outbox) or cell.join(Outbox(cell, cell.open_items(), self))

    def require_sender(self, cell: Cell) -> None:
        """Raise `NotAllowed` on a limited node, whose word on who sent what other nodes do not take."""
        if self.is_limited:
            raise NotAllowed(
                f"{cell.name} cannot use context.send, because node {self._host.node_id} has a limited credential: "
                f"host its class on a node that has the cluster's secret"
            )

    def stored_name(self, ref: ActorRef) -> str:
        """Return the name of a target's class that a later process understands too."""
        if (actor := ref._actor_type) is None or not actor.by_value:
            return ref._type_name
        self._wire_names[name := stored_name(actor)] = actor.name
        return name

    def is_hosted(self, stored: str) -> bool:
        """Return whether a class with this stored name can run in the cluster. An unknown name is not recorded."""
        kinds = self._host.kinds
        if any(stored in member.hosts for member in kinds.members.values()):
            return True
        if stored in self._wire_names or kinds.built_in_class(stored) is not None:
            return True
        known = kinds.by_name.get(stored)
        if known is not None and known.is_here:
            return known.actor.by_value
        if monotonic() > self._searched_at + LOOK:
            self._searched_at = monotonic()
            self._missing.clear()
        if stored not in self._missing and by_value_class(stored) is None:
            self._missing.add(stored)
        return stored not in self._missing

    def _wire_name(self, stored: str) -> str:
        kinds = self._host.kinds
        if stored not in self._wire_names and not kinds.is_known(stored) and (actor := by_value_class(stored)):
            self._wire_names[stored] = kinds.of(actor).name
        return self._wire_names.get(stored, stored)

    # ---- on the sender's node ----------------------------------------------------------------------

    async def send(self, origin: Origin, sender: str, batch: list[Sent], how: Try, *, is_again: bool) -> Report:
        """Have the node of their one target run messages."""
        kinds, (name, key, home), node = self._host.kinds, batch[0].target, None
        messages = [[sent.number, sent.id, sent.method, sent.packed] for sent in batch]
        traces = {sent.id: sent.trace for sent in batch if sent.trace is not None}
        try:
            name = self._wire_name(name)
            node = await self._locate(kinds.ref_by_name(name, key, home), afresh=is_again)
            blob = None if node == self._host.node_id else kinds.blob(name)
            args = name, key, blob, sender, messages, how.value
            is_traced = traces and rpc.DELIVER_TRACED.is_offered_by(kinds.members.get(node))
            if rpc.DELIVER_FROM.is_offered_by(kinds.members.get(node)):
                request = rpc.DELIVER_FROM(*args, traces if is_traced else {}, origin)
            elif await self._holds(origin, sender, batch[0].number):  # that node would trust a missing receipt
                request = rpc.DELIVER_TRACED(*args, traces) if is_traced else rpc.DELIVER(*args)
            else:
                return Report(1)
            done, outcome, why = await self._system.call(node, request)
        except Exception as error:  # one that escaped would stop the sender's line without a word
            may_have_begun = isinstance(error, CallError) and error.certainty is not NOT_SENT
            return Report(0, Outcome.WAITS, _text(error), node if may_have_begun else None)
        return Report(done, Outcome(outcome), why)

    async def _holds(self, origin: Origin | None, sender: str, number: int) -> bool:
        with self._store.failures:
            return self.senders is None or await self.senders.holds(origin, sender, number)

    # ---- on the target's node ----------------------------------------------------------------------

    async def is_waiting(self, delivery: DeliveryAttempt) -> bool:
        """Return whether a message is still in its sender's row. Call it only after missing its receipt."""
        assert isinstance(delivery, Mail)
        return await self._holds(delivery.origin, delivery.sender, delivery.number)

    def note_origin(self, delivery: DeliveryAttempt) -> None:
        """Remember where a message is stored whose receipt was saved."""
        if self.senders is not None and isinstance(delivery, Mail) and delivery.origin is not None:
            self.senders.note_origin(delivery.sender, delivery.origin[0], delivery.number)

    async def look_ahead(
        self, cell: TransactionalCell, sinks: Iterable[object], lacks_receipt: Callable[[str], bool]
    ) -> None:
        """In a turn of their target, do the reads of `is_waiting` for several messages side by side."""

        async def look(mail: Mail) -> None:
            with contextlib.suppress(StoreError):  # its own turn reads again
                if await self.is_waiting(mail):
                    items.note_waiting(mail.sender, mail.number)

        items, firsts = cell.open_items(), dict[str, Mail]()
        for sink in sinks:
            if isinstance(sink, Mail) and lacks_receipt(sink.sender) and not items.is_known_to_wait(sink.sender):
                firsts.setdefault(sink.sender, sink)
        if len(firsts) > 1:  # the tasks must not belong to the running turn
            await Context().run(asyncio.gather, *map(look, firsts.values()))

    async def prepare(self, cell: TransactionalCell, delivery: DeliveryAttempt) -> None:
        """In the turn of a message from a new sender, read at once what it and those behind it need."""
        if behind := self._intake.waiting_for(cell, AHEAD):
            items, mails = cell.open_items(), [delivery, *behind]
            with contextlib.suppress(StoreError):
                await items.load_receipts([mail.sender for mail in mails])
                await self.look_ahead(cell, mails, items.lacks_receipt)

    async def _answer(
        self,
        name: str,
        key: Any,
        blob: bytes | None,
        sender: str,
        messages: list[list[Any]],
        how: int,
        traces: dict[str, str] | None = None,
        origin: Origin | None = None,
    ) -> list[Any]:
        kind = self._host.kinds.learn(name, blob)
        end = monotonic() + min(self._system.timeout / 2, ANSWER)  # the sender's next call finds what still runs
        begun: dict[str, DeliveryAttempt] = {}
        for done, (number, id, method, packed) in enumerate(messages):
            if id in self._recent:
                continue
            if id not in begun and not how and len(messages) > done + 1:
                begun = self._begin_shared(kind, key, origin, sender, islice(messages, done, None), traces or {})
            delivery = begun.get(id) or self._running.get(id)
            outcome: Outcome | None
            if delivery is None and how == Try.NO_MORE and not done and kind.is_here:
                outcome, why = Outcome.FAILED, ""
            else:
                delivery = delivery or self._begin(
                    kind, key, origin, id, sender, number, method, packed, (traces or {}).get(id)
                )
                outcome, why = await self._outcome(delivery, end)
                if isinstance(delivery, Mail) and delivery.is_rejected:
                    if done:  # only the first message of a batch can be given up
                        return [done, Outcome.GOES_ON.value, ""]
                    outcome = await self._reject(kind, key, delivery, end)
            if outcome is Outcome.FAILED and how and not done:
                outcome = await self._give_up(kind, key, origin, id, sender, number, end)
            if outcome is not None:
                return [done, outcome.value, why]
        return [len(messages), Outcome.GOES_ON.value, ""]

    def _begin_shared(
        self,
        kind: HostedClass,
        key: Any,
        origin: Origin | None,
        sender: str,
        messages: Iterable[list[Any]],
        traces: dict[str, str],
    ) -> dict[str, DeliveryAttempt]:
        """Start the first messages of a batch together, as far as they can share a commit."""
        begun: dict[str, DeliveryAttempt] = {}
        before = None
        for number, id, method, packed in messages:
            if (
                (message := kind.message(method.removeprefix(FROM_SQL))) is None
                or not message.is_shared
                or id in self._recent
            ):
                break
            if (delivery := self._running.get(id)) is None:
                delivery = self._begin(kind, key, origin, id, sender, number, method, packed, traces.get(id))
                delivery.follows = before
            before = begun[id] = delivery
        return begun

    async def _outcome(self, delivery: DeliveryAttempt, end: float) -> tuple[Outcome | None, str]:
        """Wait for a delivery until the monotonic time `end`. The outcome is None if it has taken effect."""
        if not delivery.is_over:
            waiter = delivery.ended()
            self._waiting[waiter] = end
            self._timer = self._timer or self._host.loop.call_later(LOOK, self._wake_overdue, context=Context())
            try:
                await waiter
            finally:
                del self._waiting[waiter]
        if not delivery.is_over:
            return Outcome.GOES_ON, ""
        if (failure := delivery.failure) is not None:
            return Outcome.FAILED if failure[1] else Outcome.WAITS, failure[0]
        return Outcome.GIVEN_UP if delivery.is_giving_up else None, ""

    def _wake_overdue(self) -> None:
        """End the waits whose time is over. A timer for each would cost a tenth of a message."""
        now = monotonic()
        for waiter, end in self._waiting.items():
            if end <= now and not waiter.done():
                waiter.set_result(None)
        self._timer = self._host.loop.call_later(LOOK, self._wake_overdue) if self._waiting else None

    def _begin(
        self,
        kind: HostedClass,
        key: Any,
        origin: Origin | None,
        id: str,
        sender: str,
        number: int,
        method: str,
        packed: bytes,
        trace: str | None,
    ) -> DeliveryAttempt:
        """Start a message on its way into its target's mailbox, or fail it at once."""
        host, message, cell = self._host, kind.message(method), None
        failures = self._store.failures.count

        def judge(error: BaseException) -> DeliveryFailure:
            is_ending = cell is not None and (cell.actor is None or cell.life.is_ending)
            is_outage = isinstance(error, StoreError) and self._store.failures.count != failures
            is_outage |= isinstance(error, CallError | StoreError) and kind.traits.fails_by_outage
            is_outage |= is_interruption(error)
            is_blameless = is_outage or (is_ending and isinstance(error, CallError | StoreError))
            return _text(error), not (is_blameless or isinstance(error, MailboxFull))

        delivery = Mail(origin, host.node_id, id, sender, number, judge, self._ended)
        self._running[id] = delivery
        try:
            if method.startswith(FROM_SQL) and kind.is_here and host.kinds.owner(kind, key, None) == host.node_id:
                message, (args, kwargs) = checked_call(kind, method.removeprefix(FROM_SQL), packed, self.read_json)
                as_written = key
            elif message is None or message.streams:
                why = f"has no message {method!r} there; is its code older?" if kind.is_here else kind.why_not_here
                raise CallError(f"{display(kind.name, key)}: node {host.node_id} {why}")
            else:
                codec = self._store.codec
                args, kwargs, as_written = codec.unpack_stored(packed, spare=lambda parts: parts)
                # A class may have been renamed. So may a field, whose value would be lost with the delivered message.
                args, kwargs = codec.decoded_for(message.function, (args, kwargs), is_strict=True)
            cell = self.cell_of(kind, as_written if as_written == key else key)  # an enum member, or a named tuple
        except RejectedError as error:
            delivery.is_rejected = True
            delivery.end_with((_text(error).removeprefix(f"{RejectedError.__name__}: "), True))
            return delivery
        except Exception as error:
            delivery.end_with((_text(error), not isinstance(error, CallError)))
            return delivery
        self._intake.add(cell, delivery, Envelope(message, tuple(args), kwargs or None, delivery, trace=trace))
        return delivery

    def _ended(self, delivery: DeliveryAttempt) -> None:
        del self._running[delivery.message_id]
        self._intake.ended(delivery)
        if delivery.failure is None and not delivery.has_receipt:
            self._recent[delivery.message_id] = None
            if len(self._recent) > RECENT:
                self._recent.popitem(last=False)

    async def _reject(self, kind: HostedClass, key: Any, mail: Mail, end: float) -> Outcome | None:
        """Give up a message from SQL that does not fit, unless it took effect under code that it did fit."""
        if takes_sql(kind) or not kind.is_durable:
            return await self._give_up(kind, key, mail.origin, mail.message_id, mail.sender, mail.number, end)
        # SQL must not even activate an actor of this class, so its receipt is only read.
        item = RECEIPT + mail.sender
        try:
            await self._store.opened()
            found = await self._store.find_items(row_id(stored_name(kind.actor), key), [item])
        except StoreError:
            return Outcome.WAITS
        number, was_given_up = decode(found[item]) if found else (0, False)
        return None if (number, was_given_up) == (mail.number, False) or number > mail.number else Outcome.GIVEN_UP

    async def _give_up(
        self, kind: HostedClass, key: Any, origin: Origin | None, id: str, sender: str, number: int, end: float
    ) -> Outcome | None:
        """Have a durable target record that a message will not take effect, unless another attempt has succeeded."""
        if not kind.is_durable:
            return Outcome.GIVEN_UP
        host = self._host

        def judge(error: BaseException) -> DeliveryFailure:
            return "", False

        delivery = Mail(origin, host.node_id, id, sender, number, judge)
        delivery.is_giving_up = True
        message = replace(kind.hooks["on_start"], name="ringcast:give up")
        try:
            host.admit(self.cell_of(kind, key), Envelope(message, sink=delivery))
        except CallError:
            return Outcome.WAITS
        return (await self._outcome(delivery, end))[0]

    def cell_of(self, kind: HostedClass, key: Any) -> Cell:
        """Return the cell of a target, or raise `CallError` if this node is not the one to run it."""
        host, cell = self._host, kind.cells.get(key)
        if cell is None and not (host.is_leaving or host.router.stopped or is_spawned(key)):
            cell = host.activate(kind, key) if host.kinds.owner(kind, key, None) == host.node_id else None
        if cell is None or cell.life.is_ending:
            raise CallError(f"{display(kind.name, key)} is moving, or does not run on node {host.node_id}")
        return cell


def _text(error: BaseException) -> str:
    what = error.args[0] if isinstance(error, RingcastError) and error.args else error
    return f"{type(error).__name__}: {what}"[:500].encode(errors="replace").decode()

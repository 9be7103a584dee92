"""An actor's bounded message queue.

A message enters in one of two ways: `Host.admit` takes those that are routed here, and `post` the runtime's own.

When the mailbox is full, local senders are parked in FIFO order. Remote senders spend credit, which is returned at once
while there is room and otherwise as the mailbox drains (see `flow.in_flight`). The effective bound is therefore the
class's ``mailbox`` option plus one credit window per peer.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from ringcast.errors import NOT_SENT, CallError, Certainty, RingcastError

from ....actors.messages import Message
from ....actors.ref import display
from ...flow.in_flight import GRANT_EVERY
from .envelope import Envelope, Sink, key_of
from .keyed_queue import KeyedQueue, Queue

if TYPE_CHECKING:
    from ..host import Host
    from ..placement.hosted_classes import HostedClass

E = TypeVar("E", bound=CallError)

SCANNED = 32
"""The messages at the head of a queue that a search compares one by one. Calls mostly expire in order."""

Parked = tuple[Envelope, asyncio.Future[None] | None]
"""A message, and for a tell that waits for room, the future that its sender awaits."""


class CreditGranter(Protocol):
    """The link through which credit is returned to a remote sender."""

    def grant(self, message: Message, key: Any, count: int) -> None:
        """Give back credit for `count` messages to an actor."""
        ...


class Mailbox:
    """The waiting messages of one activation. The queue is created lazily."""

    __slots__ = ("host", "key", "kind", "parked", "queue", "task", "unsent_credit", "withheld_credit")

    def __init__(self, host: Host, kind: HostedClass, key: Any) -> None:
        """Start empty."""
        self.host = host
        self.kind = kind
        self.key = key
        self.queue: Queue | None = None
        self.task: asyncio.Task[None] | None = None
        """The task that is draining the mailbox, if any. An `InlineSave` may stand in for it, and has only `cancel`."""
        self.parked: OrderedDict[object, Parked] | None = None
        """The local messages that wait for room, by `key_of`."""
        self.withheld_credit: deque[CreditGranter] | None = None
        self.unsent_credit: dict[CreditGranter, int] | None = None

    @property
    def name(self) -> str:
        """The actor's display name."""
        return display(self.kind.actor.name, self.key)

    def error(
        self, kind: type[E], message: Message, what: str, certainty: Certainty = NOT_SENT, place: str | None = None
    ) -> E:
        """Return an error about a message to this actor."""
        return kind(
            what, certainty=certainty, actor=self.name, method=message.name, node=self.host.node_id, place=place
        )

    def start(self) -> None:
        """Start draining the mailbox. `Cell` implements this."""
        raise AssertionError("a mailbox is drained by its cell")

    def post(
        self, message: Message, args: tuple[Any, ...] = (), *, sink: Sink | None = None, cause: object = None
    ) -> Envelope:
        """Queue a message of the runtime itself, such as a tick or a hook, regardless of the bound."""
        self.put(envelope := Envelope(message, args, sink=sink, cause=cause))
        return envelope

    def put_back(self, envelope: Envelope) -> None:
        """Queue a message again that an ending activation has taken, for the next one."""
        if self.queue is None:
            self.queue = deque()
        envelope.weight = None
        self.queue.append(envelope)

    # ---- for `post` and `Host.admit` only ----------------------------------------------------------

    def put(self, envelope: Envelope, granter: CreditGranter | None = None) -> None:
        """Queue a message and start draining. A peer's `granter` gets its credit back, now or when there is room."""
        weight = envelope.weight
        if weight is not None:
            weight.account.add(weight.bytes)
        queue = self.queue
        if queue is None:
            queue = self.queue = deque()
        queue.append(envelope)
        if self.task is None:
            self.start()
        if granter is None or (weight is not None and weight.repay is not None):
            return
        debts = self.unsent_credit
        if len(queue) > self.kind.bound:
            if self.withheld_credit is None:
                self.withheld_credit = deque()
            self.withheld_credit.append(granter)
        elif debts is None or (count := debts.get(granter, 0) + 1) == GRANT_EVERY:
            self.return_credit(granter, envelope.message)
        else:
            debts[granter] = count  # the usual case of `owe`

    def park(self, envelope: Envelope, accepted: asyncio.Future[None] | None) -> asyncio.Future[None] | None:
        """Keep a message until there is room. Return the future that resolves then; a tell always gets one."""
        if self.parked is None:
            self.parked = OrderedDict()
        if accepted is None and envelope.sink is None:
            accepted = self.host.loop.create_future()
        self.parked[key_of(envelope)] = envelope, accepted
        return accepted

    # ---- credit and room ---------------------------------------------------------------------------

    def return_credit(self, granter: CreditGranter, message: Message) -> None:
        """Record one message's credit as owed. Credit is granted in batches of `GRANT_EVERY`."""
        debts = self.unsent_credit
        if debts is None:
            debts = self.unsent_credit = {}
        count = debts.get(granter, 0) + 1
        if count == GRANT_EVERY:
            granter.grant(message, self.key, count)
            count = 0
        debts[granter] = count

    def use_freed_room(self) -> None:
        """Return one deferred credit and admit parked senders, after a message has left the mailbox."""
        if self.withheld_credit:
            self.return_credit(self.withheld_credit.popleft(), self.kind.any_message)
        parked = self.parked
        while parked and self.queue is not None and len(self.queue) < self.kind.bound:
            envelope, accepted = parked.popitem(last=False)[1]
            if accepted is not None:
                if accepted.done():
                    continue
                accepted.set_result(None)
            charge(envelope)
            self.queue.append(envelope)

    def flush_credit(self) -> None:
        """Grant all owed credit before the cell is removed."""
        for granter in self.withheld_credit or ():
            self.return_credit(granter, self.kind.any_message)
        for granter, count in (self.unsent_credit or {}).items():
            if count:
                granter.grant(self.kind.any_message, self.key, count)
        self.withheld_credit = self.unsent_credit = None

    @property
    def waiting(self) -> int:
        """The number of messages that are queued or wait for room."""
        return len(self.queue or ()) + len(self.parked or ())

    def is_queued(self, key: object) -> bool:
        """Return whether the message with this `key_of` is queued."""
        queue = self._searchable(key)
        return queue.has(key) if isinstance(queue, KeyedQueue) else key in map(key_of, queue or ())

    def withdraw(self, key: object) -> Envelope | None:
        """Remove and return the message with this `key_of`, if it is queued."""
        queue = self._searchable(key)
        if not isinstance(queue, deque):
            return None if queue is None else queue.take(key)
        for position, envelope in enumerate(queue):
            if key_of(envelope) == key:
                del queue[position]
                return envelope
        return None

    def find(self, key: object) -> Envelope | None:
        """Return the message with this `key_of`, if it is queued."""
        queue = self._searchable(key)
        if not isinstance(queue, deque):
            return None if queue is None else queue.get(key)
        return next((envelope for envelope in queue if key_of(envelope) == key), None)

    def _searchable(self, key: object) -> Queue | None:
        """Return the queue. If a search would go beyond its head, it becomes a `KeyedQueue` until it is empty."""
        queue = self.queue
        if isinstance(queue, deque) and len(queue) > SCANNED and key not in map(key_of, islice(queue, SCANNED)):
            self.queue = KeyedQueue(queue)
            queue.clear()  # a running drain finds its deque empty, and starts again
        return self.queue

    def promote(self, method: str) -> bool:
        """Move the calls of one method to the head of the queue, in order; return whether there are any."""
        queue = self.queue
        if not queue or all(envelope.message.name != method for envelope in queue):
            return False
        ordered = sorted(queue, key=lambda envelope: envelope.message.name != method)
        queue.clear()
        queue.extend(ordered)
        return True

    def refuse_waiting(self, make: Callable[[Envelope], RingcastError], limit: int | None = None) -> None:
        """Fail the waiting messages, or the first `limit`, with `make`'s error. Queued tells become dead letters."""
        for envelope, accepted in self._take(limit):
            if accepted is not None:
                accepted.set_exception(make(envelope))
            elif (sink := envelope.sink) is not None:
                sink.fail(envelope.number, make(envelope))
            else:
                self.host.dead_letter(self, envelope, str(make(envelope)))

    def take_waiting(self) -> list[Envelope]:
        """Remove and return the waiting messages for redelivery, and release parked senders."""
        taken = self._take(None)
        for _, accepted in taken:
            if accepted is not None:
                accepted.set_result(None)
        return [envelope for envelope, _ in taken]

    def _take(self, limit: int | None) -> list[Parked]:
        """Remove waiting messages in order, and return their credit. Tells whose sender has given up are dropped."""
        queue, parked, taken = self.queue, self.parked, list[Parked]()
        for _ in range(self.waiting if limit is None else limit):
            if queue:
                taken.append((envelope := queue.popleft(), None))
                uncharge(envelope)
                if self.withheld_credit:
                    self.return_credit(self.withheld_credit.popleft(), self.kind.any_message)
            elif parked:
                envelope, accepted = parked.popitem(last=False)[1]
                if accepted is None or not accepted.done():
                    taken.append((envelope, accepted))
        if not (queue or parked):
            self.queue = self.parked = None
        return taken


def charge(envelope: Envelope) -> None:
    """Charge a queued message to its peer's in-flight account."""
    if (weight := envelope.weight) is not None:
        weight.account.add(weight.bytes)


def uncharge(envelope: Envelope) -> None:
    """Take a message that has left the queue off its peer's in-flight account."""
    if (weight := envelope.weight) is not None:
        weight.account.remove(weight.bytes)
        weight.leave()

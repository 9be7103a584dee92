"""Topics whose messages are not stored: the handle, its inboxes, and the node's service that connects them."""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, cast

from ringcast._timing.clock import boot_time, monotonic
from ringcast.errors import NOT_SENT, CallTimeout, CodecError, ConfigError, MailboxFull, RingcastError

from ....actors.actor import Actor
from ....actors.topics import Inbox, Topic, WhenFull
from ....actors.turn import running_turn
from ...activation.context.activation_context import open_transaction
from ...activation.placement.ownership import check_not_fenced
from ...codec.codec import Codec
from ...flow.inbox import BufferedInbox, let_readers_run, room_in
from ...flow.wakeup import Signal
from ...transport import rpc
from ..owner import OwnedService, Owner, shard_of
from ..shared import Shared, shared_of
from .kept_names import TIMEOUT, KeptNames, KeptPublication, last_kept
from .publisher import BATCH_BYTES, Publisher
from .rules import TopicRules, TopicState

IDLE = 60.0
"""Seconds without a message after which a node stops following the subscribers of a topic."""

WAKE_MAX = 128
"""The most waiting publishers that one successful publisher wakes in addition to the next."""

FLUSH = 5.0
"""Seconds for which a leaving node waits for a subscribing node to acknowledge its messages."""

LIST_TOPICS = "ringcast:list/"
"""The prefix of the topics that carry the announcements of followed lists. Reports leave them out."""


STREAMS_MAX = 1024
"""The streams whose positions are remembered. The one that has been silent longest is forgotten first."""

ROOM_POLL = 1.0
"""Seconds for which a waiting publisher's empty batch is held before it is answered with "still full"."""


class TopicOwner(Owner[TopicRules], name="ringcast:Topics"):
    """The owner of one shard of topics."""

    def __init__(self) -> None:
        """Start the roll call."""
        super().__init__(Topics, TopicRules)


class TopicRelay(Actor, name="ringcast:Relay"):
    """Publishes what durable actors have sent to a topic that is not kept. Its key is the topic's name."""

    async def publish(self, packed: bytes) -> None:
        """Publish an encoded message."""
        topics = shared_of(self).service(Topics)
        await topics.refuse_if_only_kept(self.context.key)
        await topics.publish(self.context.key, packed)


class Topics(OwnedService[TopicState]):
    """The topics to which one node publishes or subscribes."""

    name = "topics"
    owner_class = "ringcast:Topics"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared, TopicState)
        self.publishers: dict[str, Publisher] = {}
        self.hubs: dict[str, Hub] = {}
        self._streams = 0
        self.kept = shared.service(KeptNames)
        self.serve(rpc.DELIVER_BATCH, self.deliver)
        self.serve(rpc.EXPOSES, self._exposes)
        self.serve(rpc.TAKES, self._takes)

    async def _exposes(self, name: str) -> bool:
        return name in self.shared.exposed and not self.host.is_leaving

    async def _takes(self, name: str) -> bool:
        return name in self.shared.exposed_queues and not self.host.is_leaving

    # ---- publishing ------------------------------------------------------------------------------

    def try_publish(self, name: str, packed: bytes) -> bool:
        """Send a message if there is certainly no reason to wait."""
        publisher = self.publishers.get(name)
        hub = self.hubs.get(name)
        if (
            publisher is None
            or publisher.may_wait
            or publisher.burst_bytes + len(packed) > BATCH_BYTES
            or boot_time() >= self.host.gate.until
            or (hub is not None and room_in(hub.inboxes) <= 0)
            or self._may_be_only_kept(name)
        ):
            return False
        publisher.send(packed)
        if hub is not None:
            hub.put(publisher.stream, publisher.position, (packed,))
        return True

    async def publish(self, name: str, packed: bytes, deadline: float = math.inf) -> None:
        """Send a message, after waiting for the subscribers, the lease and room until the monotonic `deadline`."""
        publisher, hub = await self._wait_for_room(name, min(deadline, monotonic() + self.shared.router.ask_timeout))
        publisher.send(packed)
        if hub is not None:
            hub.put(publisher.stream, publisher.position, (packed,))
        if publisher.burst_bytes > BATCH_BYTES:
            publisher.burst_bytes = 0
            await asyncio.sleep(0)

    async def pass_on(self, name: str, pack: Callable[[], bytes]) -> bool:
        """Send a kept topic's message to the subscribers without ``keep=``. Return False if that has failed.

        The message is stored, so this raises nothing.
        """
        publisher = self.publishers.get(name)
        has_subscribers = name in self.hubs or (publisher is not None and bool(publisher.outlets))
        if publisher is not None and publisher.has_copy and not has_subscribers:
            return True
        try:
            packed = pack()
            if not self.try_publish(name, packed):
                # Most kept topics have no such subscriber, and must not wait long to learn that.
                await self.publish(name, packed, math.inf if has_subscribers else monotonic() + TIMEOUT)
        except RingcastError:
            return False
        return True

    async def refuse_if_only_kept(self, name: str, deadline: float = math.inf) -> None:
        """Raise `ConfigError` if a name is in use as a kept topic, and nobody subscribes to it without ``keep=``."""
        if self._may_be_only_kept(name):
            await self.kept.ask_members()
        if self._may_be_only_kept(name):
            # This also waits for the list of the subscribers.
            await self._wait_for_room(name, min(deadline, monotonic() + self.shared.router.ask_timeout))
        if name in self.kept.known and self._may_be_only_kept(name):
            raise ConfigError(
                f"topic {name!r} is used with keep= on node {next(iter(self.kept.known[name]))}, and has no subscriber "
                f"without it, so this message would reach nobody. Open it with topic({name!r}, …, keep=seconds) here "
                "too, or give the two topics different names. To publish a message to both, begin with the kept one"
            )

    def _may_be_only_kept(self, name: str) -> bool:
        if name in self.hubs or (self.kept.has_asked and name not in self.kept.known):
            return False
        publisher = self.publishers.get(name)
        return publisher is None or not publisher.outlets

    async def _wait_for_room(self, name: str, end: float) -> tuple[Publisher, Hub | None]:
        """Wait until a message may be sent. Tasks wait in line, or room for one message would wake them all."""
        me = Signal()
        line = None
        followers = 1
        try:
            while True:
                await self.host.lease_watch.permit()
                self.shared.require_member(f"topic {name!r}")
                publisher = self.publishers.get(name) or self._begin_stream(name)
                hub = self.hubs.get(name)
                now = monotonic()
                until = publisher.blocked_until()
                changed = publisher.changed
                if hub is not None and not hub.has_room:
                    until = math.inf
                    changed = hub.changed
                if publisher.error is not None:
                    raise publisher.error.with_traceback(None)
                if until == math.inf and end <= now:
                    raise self._full(name) if publisher.has_copy else self._unanswered(name)
                inboxes = () if hub is None else hub.inboxes
                is_blocked = min(until, end) > now
                if not is_blocked and room_in(inboxes) > 0:
                    followers += min(publisher.position - publisher.blocked_at, WAKE_MAX)  # doubles while there is room
                    return publisher, hub
                line = line or publisher.line
                publisher.blocked_at = publisher.position
                if not line.join(me) and end > now:
                    await me.wait(end)
                elif is_blocked:
                    await changed.wait(min(until, end))
                else:
                    await let_readers_run(inboxes)
        finally:
            if line is not None:
                line.leave(me, followers)

    def _full(self, name: str) -> MailboxFull:
        what = f'a subscriber of topic {name!r} with when_full="wait" had no room in time: publish again later'
        return MailboxFull(what, certainty=NOT_SENT, node=self.host.node_id)

    def _unanswered(self, name: str) -> CallTimeout:
        what = f"topic {name!r}: its owner, or a member that the owner waits for, has not answered in time; try again"
        return CallTimeout(what, certainty=NOT_SENT, node=self.link(shard_of(name)).owner)

    def _begin_stream(self, name: str) -> Publisher:
        self._streams += 1
        stream = f"{self.host.node_id}/{self.peers.incarnation:x}/{self._streams}"
        publisher = self.publishers[name] = Publisher(self.host, self.shared.node_calls, name, stream, self._send_batch)
        link = self.link(shard_of(name))
        link.state.publish(name, publisher)
        link.flush()
        self.host.background(self._retire_when_idle(publisher))
        return publisher

    async def _send_batch(self, node: str, batch: rpc.RpcRequest[bool]) -> bool:
        return await self.shared.call(node, Topics, batch)

    async def _retire_when_idle(self, publisher: Publisher) -> None:
        position = -1
        while position != publisher.position or not publisher.is_flushed or publisher.blocked_until() == math.inf:
            position = publisher.position
            await asyncio.sleep(IDLE)
        del self.publishers[publisher.name]
        publisher.set_subscribers({})
        link = self.link(shard_of(publisher.name))
        link.state.retire(publisher.name)
        link.flush()

    # ---- subscribing -----------------------------------------------------------------------------

    async def deliver(self, name: str, stream: str, origin: int, first: int, lengths: list[int], data: bytes) -> bool:
        """Take a batch from a publishing node; see `Hub.receive`."""
        if (hub := self.hubs.get(name)) is None:
            return True
        messages = [data[start:end] for start, end in pairwise(accumulate(lengths, initial=0))]
        return await hub.receive(stream, origin, first, messages)

    async def attach(self, inbox: BufferedInbox[Any], *, needs_streams: bool) -> Hub:
        """Add an inbox once all publishers know this node. `needs_streams` also refreshes `Hub.publishing`."""
        name = inbox.topic.name
        hub = self.hubs.setdefault(name, Hub())
        hub.entered += 1
        if inbox.when_full == "wait":
            hub.add_blocking(inbox)
        self._announce(name, hub, is_forced=needs_streams or not hub.requested)
        number = hub.requested
        end = monotonic() + self.shared.router.ask_timeout
        while hub.confirmed < number or self.host.ended:
            if hub.error is not None or monotonic() >= end:
                raise hub.error or self._unanswered(name)
            await hub.changed.wait(end)
        hub.inboxes[inbox] = None
        return hub

    def detach(self, inbox: BufferedInbox[Any]) -> None:
        """Undo `attach`, whether or not it has succeeded."""
        name = inbox.topic.name
        hub = self.hubs[name]
        hub.entered -= 1
        hub.inboxes.pop(inbox, None)
        hub.remove_blocking(inbox)
        hub.changed()
        self._announce(name, hub, is_forced=False)

    def _announce(self, name: str, hub: Hub, *, is_forced: bool) -> None:
        link = self.link(shard_of(name))
        window = min(min(hub.buffers, default=0), 1 << 32)
        if not hub.entered:
            del self.hubs[name]
            link.state.unsubscribe(name)
        elif is_forced or window != hub.window:
            hub.window = window
            link.state.subscribe(name, hub)
        link.flush()

    # ---- the node --------------------------------------------------------------------------------

    def fenced(self) -> None:
        """Make publishers wait for a new copy of the subscribers, which may have changed without this node."""
        super().fenced()
        for publisher in self.publishers.values():
            publisher.rejoined_at = publisher.position
            publisher.has_copy = False
            publisher.may_wait = True

    async def leave(self) -> None:
        """Send what has been published."""
        end = monotonic() + FLUSH
        for publisher in list(self.publishers.values()):
            while not publisher.is_flushed and monotonic() < end:
                await publisher.changed.wait(end)

    def stop(self, why: str) -> None:
        """End all subscriptions."""
        super().stop(why)
        self.publishers.clear()
        for hub in list(self.hubs.values()):
            for inbox in list(hub.inboxes):
                inbox.end()

    def fail(self, state: TopicState, error: BaseException) -> None:
        """Fail the publishers that have no copy of the subscribers, and the unconfirmed subscriptions."""
        for publisher in (self.publishers[name] for name in state.publishing if name in self.publishers):
            if not publisher.has_copy:
                publisher.error = error
            publisher.changed()
        for hub in (self.hubs[name] for name in state.subscribing):
            hub.error = error
            hub.changed()

    def snapshot(self) -> list[dict[str, Any]]:
        """Return this node's counts for each topic that it uses."""
        rows: list[dict[str, Any]] = []
        for name in {**self.publishers, **self.hubs}:
            if name.startswith(LIST_TOPICS):
                continue
            publisher = self.publishers.get(name)
            hub = self.hubs.get(name) or Hub()
            rows.append(
                {
                    "name": name,
                    "published": publisher.position if publisher else 0,
                    "received": hub.received,
                    "subscribers": len(hub.inboxes),
                    "buffered": sum(len(inbox.packed) for inbox in hub.inboxes),
                    "missed": sum(inbox.missed for inbox in hub.inboxes),
                }
            )
        return rows


class LiveInbox[T](BufferedInbox[T]):
    """An inbox on a node."""

    def __init__(self, topic: LiveTopic[T], buffer: int, when_full: WhenFull, *, needs_streams: bool = False) -> None:
        super().__init__(topic, buffer, when_full)
        self._connect = topic.connect
        self._needs_streams = needs_streams
        self._topics: Topics | None = None

    async def _attach(self) -> None:
        self._topics = self._connect()
        self._unpack = self._topics.host.codec.unpack
        self.hub = await self._topics.attach(self, needs_streams=self._needs_streams)

    def _detach(self) -> None:
        if self._topics is not None:
            self._topics.detach(self)


class LiveTopic[T](Topic[T]):
    """A topic that delivers to its current subscribers only."""

    def __init__(self, shared: Shared, name: str, of: Any) -> None:
        """Describe the topic; this sends nothing."""
        super().__init__(name, of, None)
        self._shared = shared
        self._topics: Topics | None = None

    def connect(self) -> Topics:
        """Return the service of the node's current instance."""
        self._shared.require_member(f"topic {self.name!r}")
        self._topics = self._shared.service(Topics)
        return self._topics

    async def publish(self, message: T, *, key: Any = None) -> None:
        """Send a message. In a turn of a durable actor, it is sent when the turn has been saved."""
        packed = self._pack(self._shared.host.codec, message)
        if last_kept.get() and self._take_last_kept(message):
            return
        turn = running_turn()
        topics = self._topics
        if turn is None and topics is not None and topics.try_publish(self.name, packed):
            return
        topics = self.connect()
        if len(packed) > (most := topics.peers.config.max_message_bytes):
            raise CodecError(
                f"topic {self.name!r}: {len(packed)} bytes exceed NodeConfig(max_message_bytes={most}); "
                "publish smaller messages, or raise that limit"
            )
        deadline = math.inf
        if turn is not None:
            check_not_fenced(turn.cell)
            if turn.cell.holds(turn.envelope):  # a task that has outlived its turn has no deadline
                deadline = turn.envelope.deadline
        await topics.refuse_if_only_kept(self.name, deadline)  # while a durable turn can still fail
        if turn is not None and (transaction := open_transaction()) is not None:
            transaction.note_passed_on(message)
            transaction.defer(partial(topics.publish, self.name, packed))
            return
        if not topics.try_publish(self.name, packed):
            await topics.publish(self.name, packed, deadline)

    def _take_last_kept(self, message: T) -> KeptPublication | None:
        """Return the record of this message, if the task has just published it with ``keep=``."""
        kept = last_kept.get()
        if kept is None or kept.message is not message or kept.topic != self.name:
            return None
        last_kept.set(None)
        return kept

    def _as_message(self, method: str, /, *args: Any, **kwargs: Any) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        """Return the relay's message and its arguments that do what `publish` does; for `Context.send`."""
        if method != "publish":
            raise TypeError(f"send takes the method publish of topic {self.name!r}, not {method}")
        self.connect()
        return self._message_for(*args, **kwargs)

    def _message_for(self, message: T, *, key: Any = None) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        packed = self._pack(self._shared.store.codec, message)
        if (kept := self._take_last_kept(message)) is not None:
            return kept.idle_message()
        return self._shared.ref(TopicRelay, self.name).publish, (packed,)

    def _pack(self, codec: Codec, message: T) -> bytes:
        if not isinstance(message, self._classes):
            raise self._wrong_type(message)
        try:
            return codec.pack(message)
        except CodecError:
            raise codec.explain(message, "message") from None

    def _subscribe(self, buffer: int, when_full: WhenFull, cursor: str | None) -> Inbox[T]:
        if cursor is not None:
            raise ValueError(f"cursor={cursor!r} needs a kept topic: use topic({self.name!r}, …, keep=seconds)")
        return LiveInbox(self, buffer, when_full)


def open_topic(shared: Shared, name: str, of: Any, keep: float | None, expose: bool, **schema: Any) -> Topic[Any]:
    """Create the result of `Node.topic`."""
    topic = LiveTopic[Any](shared, name, of) if keep is None else shared.open("kept_topic", name, of, keep, **schema)
    if expose:
        shared.exposed[name] = topic
    return cast("Topic[Any]", topic)


class Hub:
    """Hands the messages of a topic that reach a node to all of the node's inboxes."""

    def __init__(self) -> None:
        self.inboxes: dict[BufferedInbox[Any], None] = {}
        """The inboxes whose subscription is confirmed."""
        self.entered = 0
        """The number of inboxes, confirmed or not."""
        self.blocking: dict[BufferedInbox[Any], None] = {}
        """The inboxes that make publishers wait, confirmed or not."""
        self.buffers: Counter[int] = Counter()
        """The number of blocking inboxes of each size."""
        self.window = self.requested = self.confirmed = 0
        self.positions: dict[str, int] = {}
        """The number of the next message of each stream."""
        self.publishing: list[str] = []
        """The streams that existed at the latest confirmation."""
        self.received = 0
        self.error: BaseException | None = None
        """Why no confirmation will come."""
        self.changed = Signal()
        """Fires with a confirmation, and when a blocking inbox gets room."""

    def add_blocking(self, inbox: BufferedInbox[Any]) -> None:
        """Make publishers wait for an inbox."""
        self.blocking[inbox] = None
        self.buffers[inbox.buffer] += 1
        inbox.on_room = self.changed

    def remove_blocking(self, inbox: BufferedInbox[Any]) -> None:
        """Stop making publishers wait for an inbox, if they did."""
        if inbox in self.blocking:
            del self.blocking[inbox]
            self.buffers -= Counter([inbox.buffer])

    def confirm(self, number: int, positions: dict[str, int]) -> None:
        """Note a confirmation. The first one sets the positions from which missed messages are counted."""
        if not self.confirmed:
            for stream, position in positions.items():
                self.positions[stream] = max(position, self.positions.get(stream, 0))
        self.confirmed = number
        self.publishing = list(positions)
        self.error = None
        self.changed()

    @property
    def has_room(self) -> bool:
        """Whether publishers may continue."""
        return all(len(inbox.packed) < inbox.buffer for inbox in self.blocking)

    def put(self, stream: str, end: int, messages: Sequence[bytes]) -> None:
        """Give every inbox the messages of a stream that come before position `end`."""
        if self.positions.pop(stream, None) is None and len(self.positions) >= STREAMS_MAX:
            del self.positions[next(iter(self.positions))]
        self.positions[stream] = end
        self.received += len(messages)
        for inbox in list(self.inboxes):
            inbox.put(messages)

    async def receive(self, stream: str, origin: int, first: int, messages: list[bytes]) -> bool:
        """Take a batch that starts at position `first`, and return `has_room`. An unknown stream began at `origin`."""
        gap = first - self.positions.get(stream, origin)
        if gap > 0 or stream not in self.positions:
            self.put(stream, first, ())
            for inbox in list(self.inboxes):
                inbox.miss(max(gap, 0))
        while (taken := self.positions.get(stream, first) - first) < len(messages):
            room = room_in(self.inboxes)
            if room > 0:
                part = messages[taken : taken + room]
                self.put(stream, first + taken + len(part), part)
            else:
                await let_readers_run(self.inboxes)
        end = monotonic() + ROOM_POLL
        while not messages and not self.has_room and monotonic() < end:
            await self.changed.wait(end)
        return self.has_room

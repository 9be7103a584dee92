"""Hands the messages of a topic that reach a node to all of the node's inboxes."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from ringcast._timing.clock import monotonic

from ...flow.inbox import BufferedInbox, let_readers_run, room_in
from ...flow.wakeup import Signal

STREAMS_MAX = 1024
"""The streams whose positions are remembered. The one that has been silent longest is forgotten first."""

ROOM_POLL = 1.0
"""Seconds for which a waiting publisher's empty batch is held before it is answered with "still full"."""


class Hub:
    """One node's subscribers to a topic."""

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

"""The state machines that track a topic's publishing and subscribing nodes. They do no I/O and carry no messages.

The owner gives each publishing node a numbered copy of the subscribing nodes. It confirms a subscription when all
publishers have a copy that includes it. A new owner sends copies only after its roll call, so publishers continue with
their old copy until the new one is whole.

A publishing node numbers its messages within a *stream*. A confirmation carries the position of each stream, from which
the subscriber counts what it misses.
"""

from typing import Any, Protocol

from ..roll_call import Entry, MemberState, Rules


class Listing:
    """The owner's record of one topic. All tables are keyed by node id."""

    def __init__(self) -> None:
        self.version = 0
        self.subscribers: dict[str, int] = {}
        """The `Subscribing.window` of each."""
        self.publishers: dict[str, tuple[str, int, int]] = {}
        """The stream, the version of the copy that it has, and its position when it got that copy."""
        self.unconfirmed: dict[str, list[tuple[int, int]]] = {}
        """The number of each subscription request, and the first version that includes it."""


class TopicRules(Rules):
    """The owner's state machine, which sends the list of subscribing nodes to the publishers."""

    def __init__(self, epoch: int) -> None:
        super().__init__(epoch)
        self.topics: dict[str, Listing] = {}

    def _join(self, node: str, report: Any, now: float) -> None:
        for request in report:
            self._apply(node, request, now)

    def _open(self, now: float) -> None:
        for name, listing in list(self.topics.items()):
            self._send_copies(name, list(listing.publishers))

    def _apply(self, node: str, request: Entry, now: float) -> None:
        word, name, *values = request
        listing = self.topics.setdefault(name, Listing())
        outdated: list[str] = []
        if word == "publish":
            listing.publishers[node] = values[0], -1, 0
            outdated = [node]
        elif word == "have_copy":
            listing.publishers[node] = values[0], values[1], values[2]
        elif word == "retire":
            del listing.publishers[node]
        else:
            listing.version += 1
            outdated = list(listing.publishers)
            if word == "subscribe":
                number, listing.subscribers[node] = values
                listing.unconfirmed.setdefault(node, []).append((number, listing.version))
            else:
                del listing.subscribers[node]
                listing.unconfirmed.pop(node, None)
        self._send_copies(name, outdated)

    def _drop(self, nodes: list[str], now: float) -> None:
        for name, listing in list(self.topics.items()):
            has_changed = any(node in listing.subscribers for node in nodes)
            for node in nodes:
                for table in (listing.subscribers, listing.publishers, listing.unconfirmed):
                    table.pop(node, None)
            self._send_copies(name, list(listing.publishers) if has_changed else [])

    def _send_copies(self, name: str, outdated: list[str]) -> None:
        """Update these publishers, and confirm the subscriptions that all publishers know."""
        if not self.is_open:
            return
        listing = self.topics[name]
        for node in outdated:
            self._notify(node, ["copy", name, listing.publishers[node][0], listing.version, dict(listing.subscribers)])
        known = min((version for _, version, _ in listing.publishers.values()), default=listing.version)
        for node, requests in listing.unconfirmed.items():
            if done := [number for number, version in requests if version <= known]:
                del requests[: len(done)]
                positions = {stream: position for stream, _, position in listing.publishers.values()}
                self._notify(node, ["subscribed", name, done[-1], positions])
        if not listing.subscribers and not listing.publishers:
            del self.topics[name]


class Publishing(Protocol):
    """A node's publishing side of one topic."""

    stream: str
    position: int

    def set_subscribers(self, windows: dict[str, int]) -> None:
        """Send all further messages to these nodes."""


class Subscribing(Protocol):
    """A node's subscribing side of one topic."""

    window: int
    """The messages that a publisher may have under way before it waits, or 0 if it never has to wait."""
    requested: int
    """The number of the latest request. `TopicState` sets it."""

    def confirm(self, number: int, positions: dict[str, int]) -> None:
        """Note that all publishers know the request `number`."""


class TopicState(MemberState):
    """A member's state machine, which registers the member as a publisher or subscriber."""

    def __init__(self) -> None:
        super().__init__()
        self.publishing: dict[str, Publishing] = {}
        self.subscribing: dict[str, Subscribing] = {}
        self._first_requests: dict[str, int] = {}
        self._number = 0

    @property
    def is_in_use(self) -> bool:
        """Whether this member publishes or subscribes."""
        return bool(self.publishing or self.subscribing)

    def publish(self, name: str, side: Publishing) -> None:
        """Ask for a copy of a topic's subscribers, and for all changes."""
        self.publishing[name] = side
        self._request(["publish", name, side.stream])

    def retire(self, name: str) -> None:
        """Undo `publish`."""
        del self.publishing[name]
        self._request(["retire", name])

    def subscribe(self, name: str, side: Subscribing) -> None:
        """Add this node to a topic's subscribers, or announce a new window."""
        self.subscribing[name] = side
        self._number = side.requested = self._number + 1
        self._first_requests.setdefault(name, self._number)
        self._request(["subscribe", name, side.requested, side.window])

    def unsubscribe(self, name: str) -> None:
        """Undo `subscribe`."""
        del self.subscribing[name], self._first_requests[name]
        self._request(["unsubscribe", name])

    def _report(self, now: float) -> Any:
        return [
            *(["subscribe", name, side.requested, side.window] for name, side in self.subscribing.items()),
            *(["publish", name, side.stream] for name, side in self.publishing.items()),
        ]

    def _apply(self, notice: Entry, now: float) -> None:
        word, name, *values = notice
        if word == "copy":
            stream, version, windows = values
            if (side := self.publishing.get(name)) is not None and side.stream == stream:
                side.set_subscribers(windows)
                self._request(["have_copy", name, stream, version, side.position])
        elif name in self.subscribing and values[0] >= self._first_requests[name]:
            self.subscribing[name].confirm(*values)

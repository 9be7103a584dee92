"""Keeps the owner of locks, limiters, topics or presences in sync with the members, also when it changes. No I/O.

Members hold the truth: which locks they have, which topics they read. The owner only has a copy in memory. A new owner
therefore starts with a *roll call*, in which every member of the view reports its state, and decides nothing until all
have answered. A member that has answered ignores owners of lower epochs.

After that, members send *requests* and the owner sends *notices*. Both are numbered and repeated until acknowledged, so
each is applied once and in order. A report replaces all requests made before it.

`Rules` and `MemberState` are subclassed for each kind of object. `owner` moves the messages.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any

Entry = list[Any]
"""A request or a notice: a word, followed by plain values."""


class RollCallChannel:
    """One end of an ordered, duplicate-free exchange of entries.

    Attributes:
        unacknowledged: The entries that the other end may not have yet.
        first: The number of the first of them.
        received: The number of entries that this end has taken.
    """

    __slots__ = ("first", "received", "unacknowledged")

    def __init__(self, received: int = 0) -> None:
        self.unacknowledged: list[Entry] = []
        self.first = 0
        self.received = received

    @property
    def end(self) -> int:
        """The number of the next entry to be added."""
        return self.first + len(self.unacknowledged)

    def packet(self, epoch: int) -> list[Any]:
        """Return what to send to the other end. Packets may be lost, repeated and reordered."""
        return [epoch, self.received, self.first, self.unacknowledged[:]]

    def take(self, packet: list[Any]) -> list[Entry]:
        """Apply a packet's acknowledgement, and return its new entries."""
        _, acknowledged, first, entries = packet
        if acknowledged > self.first:
            del self.unacknowledged[: acknowledged - self.first]
            self.first = acknowledged
        assert first <= self.received, "an entry is sent until it is acknowledged"
        new: list[Entry] = entries[self.received - first :]
        self.received += len(new)
        return new


class Rules(ABC):
    """An owner's decisions. Members are named by node id, and `now` is the owner's monotonic time."""

    def __init__(self, epoch: int) -> None:
        """Start closed. `epoch` is that of the owner's activation."""
        self.epoch = epoch
        self.is_open = False
        """Whether the roll call is complete."""
        self.channels: dict[str, RollCallChannel] = {}
        """The members that have answered."""
        self.notified: dict[str, None] = {}
        """The members that have new notices. The code that sends the notices clears this."""
        self.deadline = math.inf
        """When `tick` is due."""
        self.members: Mapping[str, int] = {}
        """The incarnation of each node of the view."""

    @property
    def missing(self) -> dict[str, int]:
        """The incarnations of the members that have not answered, by node id."""
        return {node: incarnation for node, incarnation in self.members.items() if node not in self.channels}

    def set_members(self, members: Mapping[str, int], now: float) -> None:
        """Follow a view, given as the incarnation of each node."""
        gone = [node for node in self.channels if members.get(node) != self.members[node]]
        self.members = members
        for node in gone:
            del self.channels[node]
            self.notified.pop(node, None)
        if gone:
            self._drop(gone, now)
        self._open_if_complete(now)

    def answered(self, node: str, incarnation: int, answer: list[Any], now: float) -> None:
        """Take the result of a member's `MemberState.answer`."""
        if self.members.get(node) == incarnation and node not in self.channels:
            position, report = answer
            self.channels[node] = RollCallChannel(position)
            self._join(node, report, now)
            if self.is_open:
                self.notified[node] = None
            self._open_if_complete(now)

    def _open_if_complete(self, now: float) -> None:
        if not self.is_open and len(self.channels) == len(self.members):
            self.is_open = True
            self.notified = dict.fromkeys(self.channels)
            self._open(now)

    def receive(self, node: str, incarnation: int, packet: list[Any], now: float) -> bool:
        """Apply a member's packet. Return False if it has to be sent again after the roll call."""
        channel = self.channels.get(node)
        if channel is None or not self.is_open or packet[0] != self.epoch or self.members[node] != incarnation:
            return False
        for request in channel.take(packet):
            self._apply(node, request, now)
        return True

    def packet_for(self, node: str) -> list[Any]:
        """Return what to send to a member now. A subclass may hold notices back until then, in order to merge them."""
        return self.channels[node].packet(self.epoch)

    def tick(self, now: float) -> None:
        """Do what was due at `deadline`."""
        self.deadline = math.inf

    def _notify(self, node: str, notice: Entry) -> None:
        self.channels[node].unacknowledged.append(notice)
        self.notified[node] = None

    @abstractmethod
    def _join(self, node: str, report: Any, now: float) -> None:
        """Take a member's report, during the roll call or when the member joins later."""

    @abstractmethod
    def _open(self, now: float) -> None:
        """Start deciding, because all members have reported."""

    @abstractmethod
    def _apply(self, node: str, request: Entry, now: float) -> None:
        """Handle a request."""

    @abstractmethod
    def _drop(self, nodes: list[str], now: float) -> None:
        """Forget members that the view no longer has."""


class MemberState(ABC):
    """A member's side of the protocol with one owner. `now` is the member's monotonic time."""

    def __init__(self) -> None:
        self.epoch = 0
        self.channel = RollCallChannel()

    def answer(self, epoch: int, now: float) -> list[Any] | None:
        """Answer a roll call; return None if it comes from a former owner."""
        if epoch < self.epoch:
            return None
        if epoch > self.epoch:
            self.epoch = epoch
            self.channel.received = 0
            self._owner_changed()
        return [self.channel.end, self._report(now)]

    def receive(self, packet: list[Any], now: float) -> bool:
        """Apply an owner's packet; return False if it is not from the current owner."""
        if packet[0] != self.epoch:
            return False
        for notice in self.channel.take(packet):
            self._apply(notice, now)
        return True

    def fenced(self) -> None:
        """Start over as a new incarnation, which no owner knows."""
        self.epoch = 0
        self._owner_changed()

    def _request(self, request: Entry) -> None:
        self.channel.unacknowledged.append(request)

    def _owner_changed(self) -> None:  # noqa: B027
        """Give up what was valid only under the former owner."""

    @property
    @abstractmethod
    def is_in_use(self) -> bool:
        """Whether there is anything that a new owner must learn without delay."""

    @abstractmethod
    def _report(self, now: float) -> Any:
        """Return the whole state as plain values."""

    @abstractmethod
    def _apply(self, notice: Entry, now: float) -> None:
        """Handle a notice."""

"""The state machines that grant locks and semaphore places, and issue their fencing tokens. No I/O.

Each attempt to enter is a *ticket*, known by its node and number. The owner ranks tickets by arrival, and grants places
in that order. Members report fences and ranks in the roll call, so holders and waiters outlive the owner. A place is
freed only by its member or by a view without that member.

A fence is ``claim << 32 | count``. An owner's claim is at least the number of its view, and above every claim that a
member remembers. A durable ticket also waits until the claim is above all that the store has handed out.

Fences begin at the time when the cluster was founded, so that they grow across a restart of all nodes without a store,
or with one that was restored. One claim stands for about a second, and each view since the founding adds one. So that
holds if the last cluster has lasted a second for each of its claims. The first view's own number is not added: with a
store it leaps at each restart, which would put fences ahead of the clock, and a restore takes it back.

A node that has served alone brings fences from a later founding when it joins. The claim then goes on above those, and
is *ahead*: the view no longer yields it, so members keep an owner active, which tells each new member.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Any

from ..roll_call import Entry, MemberState, Rules

COUNT_BITS = 32

_TIME_ORIGIN = 1_577_836_800
"""The Unix time of 2020. From then on, the time fits into a fence for 68 years."""

_MILLISECOND_BITS = 22
_TIME_LIMIT = 63 << 57
"""The greatest time in a fence that leaves room for the claims of a cluster's life."""

TicketId = tuple[str, int]


class Places:
    """The owner's record of one lock or semaphore."""

    __slots__ = ("count", "holders", "waiters")

    def __init__(self) -> None:
        self.count = 1
        self.holders: set[TicketId] = set()
        self.waiters: OrderedDict[TicketId, bool] = OrderedDict()
        """Whether each waiting ticket is durable, in order of rank."""


class LockRules(Rules):
    """The owner's state machine, which queues tickets and grants places."""

    def __init__(self, epoch: int) -> None:
        super().__init__(epoch)
        self.locks: dict[str, Places] = {}
        self.claim = epoch >> 32
        self.needs_stored_claim = False
        """Whether a ticket waits for `claimed` or `claim_failed`."""
        self._is_claim_stored = False
        self._count = 0
        self._least_fence = 0
        self._claim_of_view = self.claim
        self._rank = 0
        self._reported: list[tuple[str, list[Any]]] = []

    def begin_at(self, founded_at: float, first_view: int) -> None:
        """Count on from the cluster's founding: its Unix time and view number. Call this before the members are set."""
        time = round((founded_at - _TIME_ORIGIN) * 1000) << _MILLISECOND_BITS
        if 0 < time < _TIME_LIMIT:  # otherwise the founder's clock was wrong
            views = (self.epoch >> 32) - first_view + 1
            self._least_fence = time + (views << COUNT_BITS)
            self.claim = self._claim_of_view = max(self.claim, self._least_fence >> COUNT_BITS)

    def claimed(self, claim: int) -> None:
        """Use a claim that the store has recorded, which was requested to be above `claim` as it was then."""
        self.needs_stored_claim = False
        if claim > self.claim:
            self._use_claim(claim, is_stored=True)
        self._grant_all()

    def claim_failed(self, error: object) -> None:
        """Refuse the durable tickets with `error`."""
        self.needs_stored_claim = False
        for places in self.locks.values():
            for node, number in [ticket for ticket, is_durable in places.waiters.items() if is_durable]:
                del places.waiters[node, number]
                self._notify(node, ["refused", number, error])
        self._grant_all()

    def _use_claim(self, claim: int, *, is_stored: bool) -> None:
        self.claim = claim
        self._count = max(0, self._least_fence - (claim << COUNT_BITS))
        self._is_claim_stored = is_stored
        for node in self.channels:
            self._tell_claim(node)

    def _tell_claim(self, node: str) -> None:
        is_ahead = self.claim > self._claim_of_view
        self._notify(node, ["claim", self.claim, is_ahead])

    def _join(self, node: str, report: Any, now: float) -> None:
        claim, tickets = report
        self._reported += [(node, ticket) for ticket in tickets]
        if not self.is_open:
            self.claim = max(self.claim, claim + 1)
            return
        if claim >= self.claim:
            self._use_claim(claim + 1, is_stored=False)
        else:
            self._tell_claim(node)
        self._restore()

    def _open(self, now: float) -> None:
        self._use_claim(self.claim, is_stored=False)
        self._restore()

    def _restore(self) -> None:
        """Enter the reported tickets: first those that a former owner has ranked, then the others."""
        reported = sorted(self._reported, key=lambda one: one[1][0])
        self._reported = []
        for node, (rank, is_held, number, name, count, is_durable, _) in reported:
            if rank:
                places = self.locks.setdefault(name, Places())
                places.count = count
                self._rank = max(self._rank, rank)
                if is_held:
                    places.holders.add((node, number))
                else:
                    places.waiters[node, number] = is_durable
        self._grant_all()
        for node, (rank, _, *request) in reported:
            if not rank:
                self._take(node, *request)

    def _apply(self, node: str, request: Entry, now: float) -> None:
        if request[0] == "take":
            self._take(node, *request[1:])
            return
        _, number, name = request
        if (places := self.locks.get(name)) is not None:
            places.holders.discard((node, number))
            if places.waiters:
                places.waiters.pop((node, number), None)
                self._grant(name, places)
            elif not places.holders:
                del self.locks[name]

    def _take(self, node: str, number: int, name: str, count: int, is_durable: bool, tries_once: bool) -> None:
        places = self.locks.get(name)
        if places is None:
            places = self.locks[name] = Places()
        places.count = count
        if tries_once and len(places.holders) + len(places.waiters) >= count:
            self._notify(node, ["refused", number, None])
        else:
            self._rank += 1
            if not (places.waiters or places.holders) and self._admit((node, number), is_durable, places):
                return
            places.waiters[node, number] = is_durable
        self._grant(name, places)
        if (node, number) in places.waiters:
            self._notify(node, ["queued", number, self._rank])

    def _drop(self, nodes: list[str], now: float) -> None:
        self._reported = [one for one in self._reported if one[0] not in nodes]
        for places in self.locks.values():
            places.holders = {ticket for ticket in places.holders if ticket[0] not in nodes}
            places.waiters = OrderedDict(item for item in places.waiters.items() if item[0][0] not in nodes)
        self._grant_all()

    def _grant_all(self) -> None:
        for name, places in list(self.locks.items()):
            self._grant(name, places)

    def _grant(self, name: str, places: Places) -> None:
        waiters = places.waiters
        holders = places.holders
        while waiters and len(holders) < places.count:
            ticket = next(iter(waiters))
            if not self._admit(ticket, waiters[ticket], places):
                return
            del waiters[ticket]
        if not holders:
            del self.locks[name]

    def _admit(self, ticket: TicketId, is_durable: bool, places: Places) -> bool:
        """Give a ticket a free place and the next fence. Return False if it has to wait for a stored claim."""
        if (self._count + 1) >> COUNT_BITS:
            self._use_claim(self.claim + 1, is_stored=False)
        if is_durable and not self._is_claim_stored:
            self.needs_stored_claim = True
            return False
        places.holders.add(ticket)
        self._count += 1
        self._notify(ticket[0], ["granted", ticket[1], self.claim << COUNT_BITS | self._count, self._rank])
        return True


class Ticket:
    """One attempt to enter a lock.

    Attributes:
        request: The number, the lock's name and places, whether it is durable, and whether it tries only once.
        rank: Its position in the order of arrival, or 0 until the owner has said.
        fence: The fence once it is granted, otherwise 0.
        is_refused: Whether it will not be granted: because of `error`, or else because the lock was busy.
    """

    __slots__ = ("error", "fence", "is_refused", "on_decided", "rank", "request")

    def __init__(self, request: list[Any], on_decided: Callable[[], None]) -> None:
        self.request = request
        self.on_decided = on_decided
        self.rank = self.fence = 0
        self.is_refused = False
        self.error: BaseException | None = None

    def refuse(self, error: BaseException | None) -> None:
        """End the wait without a place."""
        self.is_refused = True
        self.error = error
        self.on_decided()


class LockState(MemberState):
    """A member's state machine, which tracks the member's waiting and granted tickets."""

    def __init__(self) -> None:
        super().__init__()
        self.tickets: dict[int, Ticket] = {}
        self._number = 0
        self._claim = 0
        self._is_claim_ahead = False

    @property
    def is_in_use(self) -> bool:
        """Whether this member holds or awaits a lock, or knows of a claim that the view does not yield."""
        return bool(self.tickets) or self._is_claim_ahead

    def take(self, name: str, count: int, is_durable: bool, tries_once: bool, on_decided: Callable[[], None]) -> Ticket:
        """Ask for one of a lock's `count` places. Every ticket must be released, granted or not."""
        self._number = number = self._number + 1
        ticket = self.tickets[number] = Ticket([number, name, count, is_durable, tries_once], on_decided)
        self._request(["take", number, name, count, is_durable, tries_once])
        return ticket

    def release(self, ticket: Ticket) -> None:
        """Give up a place, or stop waiting for one. Safe to repeat."""
        if self.tickets.pop(ticket.request[0], None) is not None:
            self._request(["release", ticket.request[0], ticket.request[1]])

    def fenced(self) -> None:
        """Void all grants. The tickets queue again."""
        super().fenced()
        self._is_claim_ahead = self._claim > 0  # it may join another cluster
        for ticket in self.tickets.values():
            ticket.rank = ticket.fence = 0

    def _report(self, now: float) -> Any:
        return [self._claim, [[one.rank, one.fence != 0, *one.request] for one in self.tickets.values()]]

    def _apply(self, notice: Entry, now: float) -> None:
        word = notice[0]
        if word == "claim":
            self._claim = max(self._claim, notice[1])
            self._is_claim_ahead = notice[2]
        elif (ticket := self.tickets.get(notice[1])) is None:
            return  # it was released, and the owner will hear of that
        elif word == "granted":
            ticket.fence = notice[2]
            ticket.rank = ticket.rank or notice[3]
            ticket.on_decided()
        elif word == "queued":
            ticket.rank = notice[2]
        else:
            ticket.refuse(notice[2])

"""Hands partitions over between members when the view changes. No I/O.

A member keeps a `Share` for each class, with the state of every partition. `ON_VIEW` lists the transitions. A partition
opens once every other member has reported it drained (`Drained`, under this view or a later one), is proven dead, or
has released its lease. Nodes outside the view need not report, because their leases ended before the view was decided.
A timeout never opens a partition.

A report lists the draining partitions of all classes together. This keeps it small, but a class may wait for another
class's slow turn in the same partition (one of 1024). Partitions open at the sender are not listed. They have no other
owner in the sender's view, and the sender waited for any owner from an older view before opening them.

A partition may also drain while some of its keys stay active here, once all members know them; see `pins`.

Invariant within a generation, for each key: an effect of an activation opened in view m never follows an effect of an
activation opened in a later view.

The runtime drains the activations, and separately checks the lease before each turn and each effect.

References:
    docs/internals/agreement.md, "Hand-off".
"""

import random
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass

from ..member import Identity, Member, View
from ..pace import MembershipPace
from ..profile import Profile
from .table import PARTITIONS, Place, Share

ON_VIEW = {
    (Place.REMOTE, True): Place.OPENING,
    (Place.REMOTE, False): Place.REMOTE,
    (Place.OPENING, True): Place.OPENING,
    (Place.OPENING, False): Place.REMOTE,
    (Place.OPEN, True): Place.OPEN,
    (Place.OPEN, False): Place.DRAINING,
    (Place.DRAINING, True): Place.DRAINING,
    (Place.DRAINING, False): Place.DRAINING,
}
"""Maps (partition state, whether the new view assigns the partition to this member) to the next state."""

ON_EMPTY = {True: Place.OPENING, False: Place.REMOTE}
"""The next state of a fully drained partition, by whether it has since been assigned to this member again."""

_ALL = (1 << PARTITIONS) - 1

Shares = Callable[[View, str], Mapping[str, int]]
"""A function from a view and a node id to a bitmask of the node's partitions for each class."""


@dataclass(frozen=True, slots=True)
class Drained:
    """Reports that the sender has installed view `number` and is still draining exactly the partitions in `held`.

    Attributes:
        generation: The view's generation.
        number: The view's number.
        seq: Increases with each new report of the sending incarnation. The highest wins.
        held: A bitmask in which bit p stands for partition p.
    """

    generation: str
    number: int
    seq: int
    held: int


@dataclass(frozen=True, slots=True)
class DrainedSeen:
    """Acknowledges the `Drained` report `seq` of the incarnation `who`.

    The incarnation is named so that a later incarnation at the same address does not mistake the acknowledgement for
    its own.
    """

    who: Identity
    seq: int


@dataclass(frozen=True, slots=True)
class Tell:
    """Effect: send a hand-off message to a member of the view."""

    member: Member
    message: Drained | DrainedSeen


@dataclass(frozen=True, slots=True)
class Open:
    """Effect: start serving the partitions in this bitmask for the class or group `name`."""

    name: str
    partitions: int


HandoffEffect = Tell | Open


class Handoff:
    """One member's state machine for opening and draining partitions."""

    def __init__(
        self, shares_of: Shares, profile: Profile, rng: random.Random, pace: MembershipPace | None = None
    ) -> None:
        """Start with no view and no partitions.

        Args:
            shares_of: Returns a node's partitions under a view. Must be pure, and the same on every node.
            profile: The protocol's timing parameters.
            rng: Source of randomness.
        """
        self.shares: dict[str, Share] = {}
        self._shares_of = shares_of
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._rng = rng
        self._me: Identity | None = None
        self._view: View | None = None
        self._mine: Mapping[str, int] = {}
        self._reports: dict[Identity, Drained] = {}
        self._unreported: set[Identity] = set()
        """The other members that are not excused, and have not reported under the current view."""
        self._holding: set[Identity] = set()
        """The other members that have reported under the current view, and still hold a partition."""
        self._seen: dict[Identity, int] = {}
        self._excused: frozenset[Identity] = frozenset()
        self._seq = 0
        self._held = 0
        """The partitions in the current report."""
        self._repeat_at = float("inf")

    @property
    def is_fenced(self) -> bool:
        """Whether no view is installed, as at the start and after `fence`."""
        return self._view is None

    @property
    def held(self) -> int:
        """A bitmask of the partitions that are still draining here, or have pins that a member may not know."""
        held = 0
        for share in self.shares.values():
            held |= share.draining | (share.pinned if share.pins_known_in < share.number else 0)
        return held

    @property
    def missing(self) -> list[Member]:
        """The members that have not reported under the current view, if a partition waits for that."""
        if not any(share.opening for share in self.shares.values()):
            return []
        return [member for member in self._others() if member.identity in self._unreported]

    # Events

    def install(self, view: View, me: Identity, now: float) -> list[HandoffEffect]:
        """Install a view that includes this member, or recompute its partitions under the same view."""
        if me != self._me or self._view is None or view.lineage != self._view.lineage:
            # Keep reports that reached a joining node before its first view, to avoid waiting for their retry.
            reports = {who: report for who, report in self._reports.items() if report.generation == view.lineage}
            self.fence()
            self._me = me
            self._reports = reports
        self._view = view
        named = {member.identity for member in view.members}
        self._reports = {who: report for who, report in self._reports.items() if who in named}
        self._seen = {who: seq for who, seq in self._seen.items() if who in named}
        self._sort_reports()
        node_id, _ = me
        self._mine = self._shares_of(view, node_id)
        for name in sorted({*self.shares, *self._mine}):
            self._apply_view(name, view.number)
        self._finish_draining()
        return [*self._announce(now), *self._open()]

    def _apply_view(self, name: str, number: int) -> None:
        """Apply `ON_VIEW` to all partitions of a class."""
        share = self.shares.get(name)
        if share is None:
            share = self.shares[name] = Share()
        mine = self._mine.get(name, 0)
        known = share.open | share.opening | share.draining
        share.draining |= share.open & ~mine
        share.open &= mine
        share.number = number
        share.opening = (share.opening | (_ALL & ~known)) & mine

    def fence(self) -> None:
        """Close all partitions without a hand-off, because this incarnation has ended."""
        for share in self.shares.values():  # clear in place: other objects hold references
            share.open = share.opening = share.draining = 0
            share.handed_over_in = -1
        self._me = self._view = None
        self._reports.clear()
        self._seen.clear()
        self._excused = frozenset()
        self._repeat_at = float("inf")

    def excuse(self, who: Collection[Identity]) -> list[HandoffEffect]:
        """Set the incarnations that need not report, because they are proven dead or have released their lease."""
        excused = frozenset(who)
        if excused == self._excused:  # fast path: this method is called for every message
            return []
        self._excused = excused
        self._sort_reports()
        return self._open()

    def emptied(self, now: float) -> list[HandoffEffect]:
        """Recheck the draining partitions after an activation in one of them has ended, or pins have changed."""
        if self._view is None or not (self._finish_draining() or self.held != self._held):
            return []
        return [*self._announce(now), *self._open()]

    def _finish_draining(self) -> bool:
        """Apply `ON_EMPTY` to the fully drained partitions; return whether there were any."""
        has_finished = False
        for name, share in self.shares.items():
            drained = share.drained
            if drained:
                has_finished = True
                share.draining &= ~drained
                share.opening |= drained & self._mine.get(name, 0)
        return has_finished

    def receive(self, message: Drained | DrainedSeen, sender: Identity) -> list[HandoffEffect]:
        """Handle another member's report or acknowledgement."""
        view = self._view
        node_id, _ = sender
        member = view.member(node_id) if view is not None else None
        if isinstance(message, DrainedSeen):
            if message.who == self._me:
                self._seen[sender] = max(message.seq, self._seen.get(sender, 0))
            return []
        if view is not None and message.generation != view.lineage:
            return []
        known = self._reports.get(sender)
        if known is None or message.seq > known.seq:
            self._reports[sender] = message
        if member is None or member.identity != sender:
            # The sender has a newer view. Its report is kept for when this member installs that view.
            return []
        if sender not in self._excused:
            self._sort_report(sender)
        return [Tell(member, DrainedSeen(sender, message.seq)), *self._open()]

    # Timers

    def tick(self, now: float) -> list[HandoffEffect]:
        """Resend the current report to members that have not acknowledged it, if a retry is due."""
        return self._tell(now) if now >= self._repeat_at else []

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        return self._repeat_at

    # Reporting and opening

    def _announce(self, now: float) -> list[HandoffEffect]:
        self._seq += 1
        self._held = self.held
        return self._tell(now)

    def _tell(self, now: float) -> list[HandoffEffect]:
        assert self._view is not None, "a report requires a view"
        report = Drained(self._view.lineage, self._view.number, self._seq, self._held)
        unacknowledged = [member for member in self._others() if self._seen.get(member.identity, 0) < self._seq]
        again = now + self._profile.retry * self._pace.factor * self._rng.uniform(0.75, 1.5)
        self._repeat_at = again if unacknowledged else float("inf")
        return [Tell(member, report) for member in unacknowledged]

    def _others(self) -> Iterator[Member]:
        members = self._view.members if self._view is not None else ()
        return (m for m in members if (who := m.identity) != self._me and who not in self._excused)

    def _sort_reports(self) -> None:
        self._unreported = set()
        self._holding = set()
        for member in self._others():
            self._sort_report(member.identity)

    def _sort_report(self, who: Identity) -> None:
        """Note whether a member is waited for, so that a report does not cost a look at all the others."""
        assert self._view is not None, "only a view has members"
        report = self._reports.get(who)
        if report is None or report.number < self._view.number:
            self._unreported.add(who)
            return
        self._unreported.discard(who)
        if report.held:
            self._holding.add(who)
        else:
            self._holding.discard(who)

    def _open(self) -> list[HandoffEffect]:
        """Open the OPENING partitions that no other member holds any more."""
        # A member that has not reported may hold anything. Until the last report, none costs a look at all classes.
        if self._view is None or self._unreported:
            return []
        if not self._holding:  # A ledger waits for this beside nodes of 0.12. Until 0.14.
            for share in self.shares.values():
                share.handed_over_in = self._view.number
        if not any(share.opening for share in self.shares.values()):
            return []
        clear = _ALL & ~self._waiting()
        effects: list[HandoffEffect] = []
        for name, share in sorted(self.shares.items()):
            opened = share.opening & clear
            if opened:
                share.opening &= ~opened
                share.open |= opened
                effects.append(Open(name, opened))
        return effects

    def _waiting(self) -> int:
        """Return a bitmask of the partitions that the other members hold, given that all have reported."""
        waiting = 0
        for who in self._holding:
            waiting |= self._reports[who].held
        return waiting

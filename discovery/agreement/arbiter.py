"""The rules by which the cluster's row in the store decides which lineage serves. No I/O.

A node makes one request every T/5: a compare-and-swap of the row, or a read. A swap that fails returns the row, so it
is a read too. With any row:

* *Beat.* A member with a lease replaces the row of its lineage, with a new nonce and its view.
* *Found.* A lineage is founded only by the swap that takes the row. An empty row is free at once, another once it is
  stale (`RowWatch`) or its only member is known to have ended. The last member to leave empties the row.
* *Stand by.* A node that sees a live row and reaches none of its addresses waits, and says why. So does one that must
  wait long for a row to go stale.
* *Yield.* A member that sees a live row of another lineage ends its run, and joins that lineage or stands by.
* *Count on.* A new lineage's view numbers lie above all that the row has had.

While all members ask that the store decide:

* *Anchor.* A member acts only within T of a time before the last write of its lineage's row.
* *Take over.* A node without a lease takes a stale row, and founds a lineage.
* *Step aside.* A member whose anchor has expired while the others go on serving ends its run. It joins again when the
  store answers.
* *Open.* A voter accepts a view with a member that does not ask only after the row says that the store does not decide.
  Such a member has no anchor, so its lineage must not be taken over.

Invariant: while the row says that the store decides, no member of another lineage whose members all ask is acting.

References:
    Chandra, Griesemer, Redstone. "Paxos Made Live". 2007, section 5.2 (master leases).
    docs/internals/agreement.md, "The cluster's row".
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, replace

from ..address import is_loopback, split_address
from ..cluster_row import Row, first_number, has_store, is_decided_by_store, timeout_of
from ..member import Member, View
from ..messages.agreement import Hello, Meet
from ..messages.effects import AskStore, Depart, Dial, Effect, Send, StandBy, Warn
from ..profile import Profile
from .joining import Joiner
from .lease import promise_seconds
from .lineage import LineageState
from .row_watch import RowWatch

__all__ = ["REQUESTS", "Arbiter", "Taken"]

REQUESTS = 5
"""Requests in each T."""

_HASTE = 0.05
"""Seconds between two requests when the second is urgent."""

_DIALS_MAX = 8
"""Addresses that a node dials after each read."""

_STAND_BY_WINDOWS = 2
"""Discovery windows after which a node that reaches no member of a live row stands by."""

_START_MAX = 7.0
"""The longest T for which a start waits for a row to go stale. A platform ends a process that takes long to start."""

_ALONE = 0.6
"""The share of T for which others must serve while this member cannot. Anchors differ by at most two requests."""


@dataclass(frozen=True, slots=True)
class Taken:
    """This node has taken the row for a new lineage, and may act in it until `until`."""

    lineage: str
    number: int
    until: float


@dataclass(frozen=True, slots=True)
class _Request:
    sent: float
    new: Row | None
    founds: bool


class Arbiter:
    """One node's requests for the cluster's row, and what follows from the answers.

    Each method takes the node's standing: its `LineageState`, or its `Joiner` while it has none. A run is ended by
    setting `LineageState.ending`.
    """

    def __init__(self, timeout: float, profile: Profile, rng: random.Random, now: float, *, may_found: bool) -> None:
        """Start with a read that is due at `now`. `timeout` is this node's T in seconds."""
        self.watch = RowWatch(timeout, profile.clock_drift)
        self.takeovers = 0
        self._timeout = timeout
        self._is_founder = may_found
        self._profile = profile
        self._rng = rng
        self._mark = f"{rng.getrandbits(64):016x}"
        """The beginning of this process's nonces."""
        self._started_at = now
        self._request: _Request | None = None
        self._ask_at = self._sent_at = now
        self._opened = "", 0
        """The lineage and number of the last view that had to wait for the row to be opened."""
        self._left = ""
        """The lineage that this node has yielded from."""
        self._served_at = float("-inf")
        """When this node, without a lineage, last heard of one that serves."""
        self._closing = ""
        """The lineage whose row this node empties, as its last member."""
        self._serving: dict[str, tuple[float, float]] = {}
        """By member: since when and until when it has said that it serves, while this one lacks the store."""
        self._has_started = self._has_warned = False

    # Requests

    def step(self, standing: LineageState | Joiner, new_lineage: Callable[[float], str], now: float) -> list[Effect]:
        """Make the next request if it is due. `new_lineage` makes up a name for a lineage that is founded now."""
        self._has_started |= isinstance(standing, LineageState)
        if self._request is not None:
            return []
        founds = self._may_found(standing, now)
        new = self._founding(standing.me, new_lineage(now)) if founds else self._beat(standing, now)
        if new is not None and not self.watch.trouble and (founds or self._is_urgent(standing, new, now)):
            self._ask_at = min(self._ask_at, self._sent_at + _HASTE)
        if now < self._ask_at:
            return []
        return [self._ask(new, now, founds=founds), *self._look_around(standing, now)]

    def next_deadline(self) -> float:
        """Return when `step` must be called again at the latest."""
        return self._ask_at if self._request is None else float("inf")

    def _ask(self, new: Row | None, now: float, *, founds: bool = False) -> AskStore:
        if new is not None:
            new = replace(new, nonce=f"{self._mark}{self._rng.getrandbits(64):016x}")
        self._request, self._sent_at = _Request(now, new, founds), now
        self._ask_at = now + self._timeout / REQUESTS * self._rng.uniform(0.9, 1.0)
        return AskStore(new)

    def _may_found(self, standing: LineageState | Joiner, now: float) -> bool:
        """Return whether this node wants the row for a new lineage, and may take it."""
        row = self.watch.row
        if not self._is_founder or not self._is_free(standing, now):
            return False
        takes_over = row is not None and row.decides and has_store(standing.me)
        if isinstance(standing, LineageState):
            return takes_over and standing.may_take_over(now)
        if takes_over and row is not None and standing.lineage in (None, row.lineage):
            return standing.is_candidate and now >= self._started_at + self._profile.discovery_window
        return standing.is_due(now) and now >= self._served_at + self._profile.discovery_window

    def _is_free(self, standing: LineageState | Joiner, now: float) -> bool:
        """Return whether no member of the row's lineage can count on the row."""
        watch, row = self.watch, self.watch.row
        if not watch.is_current(now):
            return False
        has_ended = isinstance(standing, Joiner) and row is not None and self._has_ended(row)
        return has_ended or watch.is_empty() or watch.is_stale(now)

    def _has_ended(self, row: Row) -> bool:
        """Return whether the row's only member was an earlier run of this node, or a process that has ended.

        Members that have joined since act only after they have changed the row. A machine that was cloned can fake the
        end of a process, so that does not count where the store decides.
        """
        return len(row.addresses) == 1 and (row.nonce.startswith(self._mark) or (row.is_orphan and not row.decides))

    def _founding(self, me: Member, lineage: str) -> Row:
        number = first_number(self.watch.highest)
        return self._row_of(View(lineage, number, (me,)))

    def _beat(self, standing: LineageState | Joiner, now: float) -> Row | None:
        """Return the row that this node would write as a member with a lease."""
        if not isinstance(standing, LineageState) or not standing.has_lease(now) or standing.ending is not None:
            return None
        row, view = self.watch.row, standing.view
        if row is None or not self._names(view):
            return self._row_of(view) if self._is_free(standing, now) else None
        if row.number > view.number and row.addresses:
            return row
        if self._opened == (view.lineage, view.number + 1):
            return replace(self._row_of(view), number=view.number + 1, decides=False)
        return self._row_of(view)

    def _row_of(self, view: View) -> Row:
        promise = promise_seconds(self._profile.with_lease(view.lease_ms / 1000))
        timeout = max(self._timeout, promise, *map(timeout_of, view.members))
        addresses = tuple(member.address for member in view.members)
        highest = max(self.watch.highest, view.number)
        return Row(view.lineage, view.number, addresses, is_decided_by_store(view), timeout, "", highest)

    def _is_urgent(self, standing: LineageState | Joiner, new: Row, now: float) -> bool:
        """Return whether the row is behind this member's view, or the member's anchor is about to expire."""
        assert isinstance(standing, LineageState), "only a member beats"
        row = self.watch.row
        if row is None or (row.lineage, row.number, row.decides) != (new.lineage, new.number, new.decides):
            return True
        return is_decided_by_store(standing.view) and standing.anchored_until < now + self._timeout / 2

    def _look_around(self, standing: LineageState | Joiner, now: float) -> list[Effect]:
        """Ask the other members whether they serve, if this one cannot for want of the store."""
        if not isinstance(standing, LineageState) or not self._lacks_store(standing, now):
            self._serving.clear()
            return []
        others = [member for member in standing.view.members if member.id != standing.me.id and has_store(member)]
        return [Send(member.address, Hello(standing.me, "", False)) for member in others[:_DIALS_MAX]]

    def _lacks_store(self, state: LineageState, now: float) -> bool:
        return is_decided_by_store(state.view) and state.has_lease(now) and not state.is_serving(now)

    def _names(self, view: View) -> bool:
        row = self.watch.row
        return row is not None and not row.is_foreign and row.lineage == view.lineage

    # Answers

    def answered(self, row: Row | None, now: float, *, is_swapped: bool) -> Taken | None:
        """Record the answer to the request: the row as it is, or that the swap has succeeded. Call `follow` next."""
        request, self._request = self._request, None
        assert request is not None, "each answer has a request"
        if not is_swapped:
            self.watch.saw(row, request.sent, now)
            return None
        assert request.new is not None, "a read swaps nothing"
        is_takeover = not self.watch.is_empty()
        self.watch.wrote(request.new, request.sent, now)
        if not request.founds:
            return None
        self.takeovers += is_takeover
        return Taken(request.new.lineage, request.new.number, request.sent + self._timeout)

    def failed(self, why: str) -> None:
        """Record that the request has no answer. A swap may have happened, or may still happen."""
        self._request = None
        self.watch.failed(why)

    def follow(self, standing: LineageState | Joiner, now: float) -> list[Effect]:
        """Act on the row that the last answer has shown."""
        row = self.watch.row
        if row is None:
            return []
        if isinstance(standing, Joiner):
            if standing.lineage not in (None, row.lineage) and row.decides and self.watch.is_live(now):
                standing.abandon(now)
            return [*self._dials(row, standing.me), *self._stand_by(standing, now), *self._warn(row, now)]
        if self._names(standing.view):
            if row.addresses and row.number >= standing.member_since:
                return standing.anchor(self.watch.written_after + min(self._timeout, row.timeout))
            return []
        if self._must_yield(standing, row, now):
            self._left = standing.view.lineage
            standing.ending, standing.may_rejoin = "the store names another lineage of this cluster", False
        return [*self._dials(row, standing.me), *self._warn(row, now)]

    def _must_yield(self, state: LineageState, row: Row, now: float) -> bool:
        if is_decided_by_store(state.view):
            return row.lineage != state.view.lineage  # even if that one has ended: what this one remembers is outdated
        # An older write proves nothing: this node may have come from that lineage, in a merge.
        return self.watch.is_live(now) and self.watch.written_after >= state.entered_at and not row.is_foreign

    def _dials(self, row: Row, me: Member) -> list[Effect]:
        addresses = [] if row.is_foreign else [address for address in row.addresses if address != me.address]
        return [Dial(address) for address in self._rng.sample(addresses, min(len(addresses), _DIALS_MAX))]

    def _stand_by(self, joiner: Joiner, now: float) -> list[Effect]:
        has_waited = now >= self._started_at + _STAND_BY_WINDOWS * self._profile.discovery_window
        if self._has_started or not has_waited or joiner.lineage is not None or not self.holds_back(joiner.me, now):
            return []
        is_slow = self.watch.patience > _START_MAX and not self._is_free(joiner, now)
        if not (self.watch.is_live(now) or is_slow):
            return []
        self._has_started = True
        return [StandBy()]

    def _warn(self, row: Row, now: float) -> list[Effect]:
        if self._has_warned or not row.is_foreign or not self.watch.is_live(now):
            return []
        self._has_warned = True
        return [Warn(_why_foreign(row), "unknown", "unknown")]

    # Other nodes

    def holds_back(self, me: Member, now: float) -> bool:
        """Return whether this node may found a lineage only by taking the row.

        Services with different secrets may share a store and a cluster name. The one without the row does without it.
        """
        row = self.watch.row
        return has_store(me) or row is None or not row.is_foreign or not self.watch.is_live(now)

    def heeds(self, meet: Meet, me: Member, now: float) -> bool:
        """Return whether a node without a lineage may apply to the one that `meet` describes."""
        row = self.watch.row
        if meet.is_serving:
            self._served_at = now
        if has_store(me) and self.watch.is_cut_off(now):
            return False
        if row is None or row.is_foreign or row.lineage == meet.lineage:
            return True
        if row.decides and not meet.is_serving:
            return False
        return meet.lineage != self._left or (meet.is_serving and not self.watch.is_live(now))

    def on_meet(self, meet: Meet, sender: str, state: LineageState, now: float) -> None:
        """Step aside if a member of this lineage serves without a break, while this one does not reach the store."""
        since, last = self._serving.pop(sender, (now, now))
        if not meet.is_serving or not self._lacks_store(state, now):
            return
        since = since if now < last + self._timeout / 2 else now
        self._serving[sender] = since, now
        if now >= since + _ALONE * self._timeout:
            state.ending, state.may_rejoin = "the other members reach the store, and this one does not", False

    def permits(self, proposed: View, state: LineageState) -> bool:
        """Return whether a voter may accept the next view. If not, the next beat opens the row for it."""
        view, row = state.view, self.watch.row
        if proposed.number != view.number + 1 or not is_decided_by_store(view) or is_decided_by_store(proposed):
            return True
        if row is not None and self._names(view) and row.number >= proposed.number:
            return True  # opened, or the view was decided meanwhile
        self._opened = view.lineage, proposed.number
        state.voting.is_view_wanted = True  # only a decided view closes the row again
        return False

    # Leaving

    def close(self, view: View | None, now: float) -> list[Effect]:
        """Empty the row if this node is the only member of `view`, and then depart. Its gate must be shut."""
        if view is not None and len(view.members) == 1:
            self._closing = view.lineage
        return [] if self._closing and self._request is not None else self.go_on_closing(now)

    def go_on_closing(self, now: float) -> list[Effect]:
        """Return the next effect of `close`, after an answer or a failure."""
        row = self.watch.row
        if row is None or row.lineage != self._closing or not row.addresses or self.watch.trouble:
            self._closing = ""
            return [Depart()]
        return [self._ask(replace(row, addresses=()), now)]

    # For people

    def reason(self, standing: LineageState | Joiner, now: float) -> str:
        """Return what a node that does not serve waits for, if that is the row; otherwise an empty string."""
        watch, row = self.watch, self.watch.row
        if isinstance(standing, LineageState):
            if not is_decided_by_store(standing.view):
                return ""
            if not standing.has_lease(now) and watch.is_current(now):
                return f"its lease, or for the cluster's row in the store to stay unchanged for {self._timeout:g} s"
        elif standing.lineage is not None and row is not None and row.decides:
            return "the cluster that it has found to let it in, or for the store to let a node take over from it"
        elif standing.lineage is not None or not self.holds_back(standing.me, now):
            return ""
        if isinstance(standing, LineageState) or not watch.is_current(now):
            return f"its store, which says who may serve: {watch.trouble or 'there is no answer yet'}"
        if row is None or not row.addresses:
            return ""
        if not watch.is_live(now):
            return (
                f"the cluster's row in the store to stay unchanged for {watch.patience:g} s, in case its members live"
            )
        return (
            f"the cluster's row in the store: {_why_foreign(row)}" if row.is_foreign else _unreached(row, standing.me)
        )


def _why_foreign(row: Row) -> str:
    if row.is_damaged:
        return "the cluster's row is damaged, and is replaced once it stays unchanged. Find out what else writes to it"
    return (
        "a cluster with this name and another secret uses the store, unless its row was edited. Give all replicas of a "
        "service the same secret, and each service its own RINGCAST_CLUSTER"
    )


def _unreached(row: Row, me: Member) -> str:
    """Return the reason for standing by, with the setting that is most likely wrong."""
    if any(is_loopback(split_address(address)[0]) for address in (*row.addresses, me.address)):
        advice = "A loopback address is of no use to other containers: set RINGCAST_LISTEN=0.0.0.0:7400-7419 on all"
    elif me.address in row.addresses:
        advice = "This node has that address too: set RINGCAST_ADVERTISE to one at which the others reach it"
    else:
        advice = "Open those ports for TCP and UDP, or set RINGCAST_ADVERTISE to an address that others can reach"
    return (
        f"the nodes that serve its cluster, at {', '.join(row.addresses[:_DIALS_MAX])}: none of them answers, so this "
        f"node stands by until one does, or until they have ended. {advice}. If they are meant to be another cluster, "
        f"give this one its own RINGCAST_CLUSTER"
    )

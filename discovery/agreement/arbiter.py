"""The rules by which the cluster's row in the store decides which generation serves. No I/O.

A node makes one request every T/5: a compare-and-swap of the row, or a read. A swap that fails returns the row, so it
is a read too. With any row:

* *Beat.* A member with a lease replaces the row of its generation, with a new nonce and its view.
* *Found.* A generation is founded only by the swap that takes the row. An empty row is free at once, another once it is
  stale (`RowWatch`) or its only member is known to have ended. The last member to leave empties the row.
* *Stand by.* A node that sees a live row and reaches none of its addresses waits, and says why. So does one that must
  wait long for a row to go stale.
* *Yield.* A member that sees a live row of another generation ends its incarnation, and joins that generation or stands
  by.
* *Knock.* A node without a generation enters itself among the row's guests (`guests.py`), and leaves the nonce as it
  is.
* *Count on.* A new generation's view numbers lie above all that the row has had.

While all members ask that the store decide:

* *Anchor.* A member acts only within T of a time before the last write of its generation's row.
* *Take over.* A node without a lease takes a stale row, and founds a generation. It waits longer if takers
  may be too slow to keep the row (`takeover_backoff.py`).
* *Step aside.* A member whose anchor has expired while the others go on serving ends its incarnation. It joins again
  when the store answers.
* *Open.* A voter accepts a view with a member that does not ask only after the row says that the store does not decide.
  Such a member has no anchor, so its generation must not be taken over.

While all members that have a store are of a release that knows them, the rules of `guard.py` hold too.

Invariant: while the row says that the store decides, no member of another generation whose members all ask is acting.

References:
    Chandra, Griesemer, Redstone. "Paxos Made Live". 2007, section 5.2 (master leases).
    docs/internals/agreement.md, "The cluster's row".
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, replace

from ..member import Member, View, once_per_view
from ..messages.agreement import Meet, Seeking
from ..messages.effects import AskStore, Depart, Dial, Effect, Send, StandBy, Warn
from ..pace import MembershipPace
from ..profile import Profile
from ..storage.cluster_row import (
    ClusterRowContents,
    alternatives_of,
    first_number,
    follows_row,
    guest_of,
    has_store,
    is_decided_by_store,
    timeout_of,
)
from ..transport.address import is_loopback, split_address
from .generation import GenerationState
from .guard import announces_next, is_ahead, is_guarded
from .guests import OwnEntry, SeenGuests, Unproven, checks_guests, kept_guests, with_guest
from .joining import Founding, Joiner
from .lease import promise_seconds
from .row_watch import RowWatch
from .takeover_backoff import TakeoverBackoff

__all__ = ["REQUESTS", "Arbiter", "Taken"]

REQUESTS = 5
"""Requests in each T."""

_HASTE = 0.05
"""Seconds between two requests when the second is urgent."""

_CLASSES_MAX = 64
"""The most digests of classes in a row."""

_DIALS_MAX = 8
"""Addresses that a node dials after each read."""

_STAND_BY_WINDOWS = 2
"""Discovery windows after which a node that reaches no member of a live row stands by."""

_START_MAX = 7.0
"""The longest T for which a start waits for a row to go stale. A platform ends a process that takes long to start."""

_LONG = 60.0
"""Seconds after which a node has stood by for longer than a release explains."""

_NO_ROUTE = (
    ". It has stood by for over a minute, and can answer no call meanwhile. Replicas without any route to each other "
    "are not supported: run one replica there, or send traffic only to nodes that are ready"
)

_ALONE = 0.6
"""The share of T for which others must serve while this member cannot. Anchors differ by at most two requests."""


@dataclass(frozen=True, slots=True)
class Taken:
    """This node has taken the row for a new generation, and may act in it until `until`."""

    generation: str
    number: int
    until: float


@dataclass(frozen=True, slots=True)
class _Request:
    sent: float
    new: ClusterRowContents | None
    founds: bool = False
    decides: View | None = None
    """The view that the swap decides, in a generation that carries on."""
    is_knock: bool = False


class Arbiter:
    """One node's requests for the cluster's row, and what follows from the answers.

    Each method takes the node's standing: its `GenerationState`, or its `Joiner` while it has none. An incarnation is
    ended by setting `GenerationState.ending`.
    """

    def __init__(
        self,
        timeout: float,
        profile: Profile,
        rng: random.Random,
        founding: Founding,
        now: float,
        pace: MembershipPace | None = None,
    ) -> None:
        """Start with a read that is due at `now`. `timeout` is this node's T in seconds."""
        self.watch = RowWatch(timeout, profile.clock_drift)
        self.takeovers = 0
        self.own_entry = OwnEntry(timeout)
        self._timeout = timeout
        self._is_founder = founding.is_allowed
        self._classes = founding.classes
        self._unproven = Unproven(timeout)
        self._seen_guests = SeenGuests()
        self._profile = profile
        self._pace = pace or MembershipPace(profile)
        self._backoff = TakeoverBackoff(timeout, self._pace)
        self._rng = rng
        self._mark = f"{rng.getrandbits(64):016x}"
        """The beginning of this process's nonces."""
        self._started_at = self._member_at = now
        self._request: _Request | None = None
        self._ask_at = self._sent_at = now
        self._awaited: View | None = None
        """The last view that this voter could not accept before the row had announced it, or was opened for it."""
        self._left = ""
        """The generation that this node has yielded from."""
        self._served_at = float("-inf")
        """When this node, without a generation, last heard of one that serves."""
        self._closing = ""
        """The generation whose row this node empties, as its last member."""
        self._serving: dict[str, tuple[float, float]] = {}
        """By member: since when and until when it has said that it serves, while this one lacks the store."""
        self._has_started = self._has_warned = False

    # Requests

    def step(
        self, standing: GenerationState | Joiner, new_generation: Callable[[float], str], now: float
    ) -> list[Effect]:
        """Make the next request if it is due. `new_generation` makes up a name for a generation that is founded now."""
        if isinstance(standing, GenerationState):
            self._has_started = True
            self._member_at = now
        elif self._pace.factor > 1:
            self.own_entry.was_slow()
        if self._request is not None or (now < self._ask_at and self._is_routine(standing, now)):
            return []
        request = self._next_request(standing, new_generation, now)
        if request.new is not None and self._is_urgent(standing, request, now):
            self.hurry()
        elif isinstance(standing, GenerationState) and standing.is_lease_overdue(now) and is_guarded(standing.view):
            self.hurry(self._profile.renewal)
        if now < self._ask_at:
            return []
        return [self._ask(request), *self._look_around(standing, now)]

    def _is_routine(self, standing: GenerationState | Joiner, now: float) -> bool:
        """Return whether the next request is a plain beat or read. It runs after each message, so builds no row."""
        row = self.watch.row
        awaited = self._awaited
        if isinstance(standing, Joiner) or row is None or row.is_foreign or standing.is_lease_overdue(now):
            return False
        view = standing.view
        if awaited is not None and (awaited.lineage, awaited.number) == (view.lineage, view.number + 1):
            return False
        is_up_to_date = _subject(row) == (view.lineage, view.number, is_decided_by_store(view), False)
        return is_up_to_date and not self._is_anchor_short(standing, now)

    def hurry(self, seconds: float = _HASTE) -> None:
        """Make the next request due so long after the last one, unless that has failed."""
        if not self.watch.trouble:
            self._ask_at = min(self._ask_at, self._sent_at + max(seconds, _HASTE * self._pace.factor))

    def next_deadline(self) -> float:
        """Return when `step` must be called again at the latest."""
        return self._ask_at if self._request is None else float("inf")

    def _next_request(
        self, standing: GenerationState | Joiner, new_generation: Callable[[float], str], now: float
    ) -> _Request:
        may_found = self._may_found(standing, now)
        if may_found and isinstance(standing, GenerationState) and self._may_carry_on(standing):
            if standing.voting.is_voter:
                view = standing.view_of_survivors(now)
                return _Request(now, self._row_of(view), decides=view)
            may_found = now >= self.watch.stale_at + self._profile.lease  # a voter goes first, if one is left
        if may_found:
            return _Request(now, self._founding(standing.me, new_generation(now)), founds=True)
        if isinstance(standing, Joiner):
            return _Request(now, self._knock(standing, now), is_knock=True)
        return _Request(now, self._beat(standing, now))

    def _ask(self, request: _Request) -> AskStore:
        if request.new is not None and not request.is_knock:
            nonce = f"{self._mark}{self._rng.getrandbits(64):016x}"
            request = replace(request, new=replace(request.new, nonce=nonce, process=""))
        self._request = request
        self._sent_at = request.sent
        self._ask_at = request.sent + self._timeout / REQUESTS * self._rng.uniform(0.9, 1.0)
        return AskStore(request.new)

    def _may_carry_on(self, state: GenerationState) -> bool:
        """Return whether the row shows that no view after this member's has been decided."""
        row = self.watch.row
        view = state.view
        is_last = row is not None and self._names(view) and row.number == view.number and bool(row.addresses)
        return is_last and state.is_member and is_guarded(view)

    def _knock(self, joiner: Joiner, now: float) -> ClusterRowContents | None:
        """Return the row with this node among its guests, if that is of use."""
        row = self.watch.row
        is_free = self._is_free(joiner, now)
        if not follows_row(joiner.me) or not self.watch.is_current(now):
            return None
        if is_free and joiner.generation is None and not joiner.needs_votes:
            return None
        if row is None or row.is_foreign:
            row = ClusterRowContents("", 0, (), False, 0.0, "", self.watch.highest) if is_free else None
        return row and with_guest(row, joiner.me, is_free=is_free)

    def _may_found(self, standing: GenerationState | Joiner, now: float) -> bool:
        """Return whether this node wants the row for a new generation, and may take it."""
        row = self.watch.row
        if not self._is_founder or not self._is_free(standing, now):
            return False
        if not self.watch.is_empty() and self.watch.stale_at <= now < self.watch.stale_at + self._backoff.seconds(now):
            return False
        takes_over = row is not None and row.decides and has_store(standing.me)
        if isinstance(standing, GenerationState):
            return takes_over and standing.may_take_over(now)
        if now < self._served_at + self._profile.discovery_window:
            return False
        if takes_over and row is not None and standing.generation in (None, row.generation):
            return standing.is_candidate and now >= self._started_at + self._profile.discovery_window
        return standing.must_found(now)

    def _is_free(self, standing: GenerationState | Joiner, now: float) -> bool:
        """Return whether no member of the row's generation can count on the row."""
        watch = self.watch
        row = self.watch.row
        if not watch.is_current(now):
            return False
        has_ended = isinstance(standing, Joiner) and row is not None and self._has_ended(row)
        return has_ended or watch.is_empty() or watch.is_stale(now)

    def _has_ended(self, row: ClusterRowContents) -> bool:
        """Return whether the row's only member was an earlier incarnation of this node, or a process that has ended.

        Members that have joined since act only after they have changed the row. A machine that was cloned can fake the
        end of a process, so that does not count where the store decides.
        """
        return len(row.addresses) == 1 and (row.nonce.startswith(self._mark) or (row.is_orphan and not row.decides))

    def _founding(self, me: Member, generation: str) -> ClusterRowContents:
        number = first_number(self.watch.highest)
        return self._row_of(View(generation, number, (me,)))

    def _beat(self, state: GenerationState, now: float) -> ClusterRowContents | None:
        """Return the row that this node would write, as a member with a lease or as a voter that waits for the row."""
        row = self.watch.row
        view = state.view
        awaited = self._awaited
        if row is None or not self._names(view):
            return self._row_of(view) if state.has_lease(now) and self._is_free(state, now) else None
        if is_ahead(row, view):
            return None
        if awaited is not None and (awaited.lineage, awaited.number) == (view.lineage, view.number + 1):
            is_next = row.number == awaited.number
            decides = is_decided_by_store(awaited) and (row.decides or not is_next)
            if row.number < awaited.number or (announces_next(row, view) and row.decides != decides):
                return replace(self._row_of(view), number=awaited.number, decides=decides, is_announced=True)
        if not state.has_lease(now):
            return None
        if row.number > view.number and row.addresses:
            return replace(row, guests=kept_guests(row, view))
        return self._row_of(view)

    def _row_of(self, view: View) -> ClusterRowContents:
        promise = promise_seconds(self._profile.with_lease(view.lease_ms / 1000))
        timeout = max(self._timeout, promise, _longest_timeout(view))
        addresses = _addresses_of(view)
        highest = max(self.watch.highest, view.number)
        new = ClusterRowContents(view.lineage, view.number, addresses, is_decided_by_store(view), timeout, "", highest)
        new = replace(new, alternatives=alternatives_of(view))
        row = self.watch.row
        classes = self._classes
        if row is not None and self._names(view):
            new = replace(new, guests=kept_guests(row, view))
            classes = classes | row.classes
        return replace(new, checks_guests=checks_guests(view), classes=frozenset(sorted(classes)[:_CLASSES_MAX]))

    def _is_urgent(self, standing: GenerationState | Joiner, request: _Request, now: float) -> bool:
        """Return whether a swap is more than a beat, or the member's anchor is about to expire."""
        row = self.watch.row
        new = request.new
        if isinstance(standing, Joiner) or row is None or new is None or _subject(row) != _subject(new):
            return True
        return self._is_anchor_short(standing, now)

    def _is_anchor_short(self, state: GenerationState, now: float) -> bool:
        return is_decided_by_store(state.view) and state.anchored_until < now + self._timeout / 2

    def _look_around(self, standing: GenerationState | Joiner, now: float) -> list[Effect]:
        """Ask the other members whether they serve, if this one cannot for want of the store."""
        if not isinstance(standing, GenerationState) or not self._lacks_store(standing, now):
            self._serving.clear()
            return []
        others = [member for member in standing.view.members if member.id != standing.me.id and has_store(member)]
        return [Send(member.address, Seeking(standing.me, "", False)) for member in others[:_DIALS_MAX]]

    def _lacks_store(self, state: GenerationState, now: float) -> bool:
        return is_decided_by_store(state.view) and state.has_lease(now) and not state.is_serving(now)

    def _names(self, view: View) -> bool:
        row = self.watch.row
        return row is not None and not row.is_foreign and row.generation == view.lineage

    # Answers

    def answered(self, row: ClusterRowContents | None, now: float, *, is_swapped: bool) -> Taken | View | None:
        """Record the answer to the request: the row as it is, or that the swap has succeeded. Call `follow` next.

        Returns:
            The generation that the swap has founded, or the view that it has decided.
        """
        request = self._request
        self._request = None
        assert request is not None, "each answer has a request"
        if not is_swapped or request.is_knock:
            self.watch.saw(request.new if is_swapped else row, request.sent, now)
            return None
        assert request.new is not None, "a read swaps nothing"
        is_takeover = not self.watch.is_empty()
        self.watch.wrote(request.new, request.sent, now)
        if not request.founds:
            self.takeovers += request.decides is not None
            return request.decides
        self.takeovers += is_takeover
        return Taken(request.new.generation, request.new.number, request.sent + self._timeout)

    def failed(self, why: str) -> None:
        """Record that the request has no answer. A swap may have happened, or may still happen."""
        self._request = None
        self._unproven.clear()
        self.watch.failed(why)

    def follow(self, standing: GenerationState | Joiner, now: float) -> list[Effect]:
        """Act on the row that the last answer has shown."""
        row = self.watch.row
        if row is None:
            return []
        self._backoff.saw(row, now)
        if isinstance(standing, Joiner):
            self.own_entry.saw(row, standing.me, now)
            if standing.generation not in (None, row.generation) and row.decides and self.watch.is_live(now):
                standing.search_again(now)
            dials = self._dials(row, standing.me, now, with_guests=standing.needs_votes)
            if standing.generation == row.generation and standing.hears_target(now):
                # It has found them, and each dial costs both ends a list of all nodes.
                dials = [] if standing.rounds.is_in_crowd else dials[:1]
            return [*dials, *self._stand_by(standing, now), *self._warn(row, now)]
        if self._names(standing.view):
            if self._seen_guests.add(row):
                # Only one of the applicants that swap at the same time succeeds. So the others are still in line.
                self._unproven.clear()
            return self._follow_own(standing, row, now)
        if self._must_yield(standing, row, now):
            self._left = standing.view.lineage
            standing.ending = "the store names another lineage (generation) of this cluster"
            standing.may_rejoin = False
        return [*self._dials(row, standing.me, now), *self._warn(row, now)]

    def _follow_own(self, state: GenerationState, row: ClusterRowContents, now: float) -> list[Effect]:
        """Act on a row of this node's generation."""
        view = state.view
        if is_ahead(row, view):
            is_out = state.me.address not in row.addresses or (state.has_lease(now) and self.watch.is_stale(now))
            if is_out and state.is_member:
                state.ending = "the store names a later view, which this node has not received"
            return []
        effects: list[Effect] = []
        if is_guarded(view):
            if announces_next(row, view):
                state.announced(now)
            else:
                effects += state.spare(self._sent_at)
        if row.addresses and row.number >= state.member_since:
            effects += state.anchor(self.watch.written_after + min(self._timeout, row.timeout))
        return effects

    def _must_yield(self, state: GenerationState, row: ClusterRowContents, now: float) -> bool:
        if is_decided_by_store(state.view):
            return (
                row.generation != state.view.lineage
            )  # even if that one has ended: what this one remembers is outdated
        # An older write proves nothing: this node may have come from that generation, in a merge.
        return self.watch.is_live(now) and self.watch.written_after >= state.entered_at and self._binds(row)

    def _binds(self, row: ClusterRowContents) -> bool:
        """Return whether the row is of this node's service: it has the same secret, or a durable class in common."""
        return not row.is_foreign or not self._classes.isdisjoint(row.classes)

    def _dials(self, row: ClusterRowContents, me: Member, now: float, *, with_guests: bool = False) -> list[Effect]:
        # Members of an earlier release would let in a node that has their addresses from a copy of the row.
        members = row.addresses if row.checks_guests or self.watch.is_live(now) else ()
        known = dict.fromkeys((*members, *(guest.address for guest in row.guests if with_guests)))
        addresses = [] if row.is_foreign else [address for address in known if address != me.address]
        return [Dial(address) for address in self._rng.sample(addresses, min(len(addresses), _DIALS_MAX))]

    def _stand_by(self, joiner: Joiner, now: float) -> list[Effect]:
        has_waited = now >= self._started_at + _STAND_BY_WINDOWS * self._profile.discovery_window
        if self._has_started or not has_waited or joiner.generation is not None or not self.holds_back(joiner.me, now):
            return []
        is_slow = self.watch.takeover_delay > _START_MAX and not self._is_free(joiner, now)
        if not (self.watch.is_live(now) or is_slow):
            return []
        self._has_started = True
        return [StandBy()]

    def _warn(self, row: ClusterRowContents, now: float) -> list[Effect]:
        if self._has_warned or not row.is_foreign or not self.watch.is_live(now):
            return []
        self._has_warned = True
        return [Warn(_why_foreign(row), "unknown", "unknown")]

    # Other nodes

    def holds_back(self, me: Member, now: float) -> bool:
        """Return whether this node may found a generation only by taking the row.

        Services with different secrets and durable classes may share a store and a cluster name. The one without the
        row does without it.
        """
        row = self.watch.row
        return has_store(me) or row is None or self._binds(row) or not self.watch.is_live(now)

    def has_proof(self, applicant: Member, view: View, now: float) -> bool:
        """Return whether the row has shown an applicant's entry, or is another cluster's, so that it can make none."""
        row = self.watch.row
        name = guest_of(applicant).name
        if row is not None and row.is_foreign:
            return self.watch.is_live(now)
        if row is None or not self._names(view):
            return False
        return any(guest.name == name for guest in row.guests) or self._seen_guests.has(name, view.lineage)

    def is_on_copy(self, applicant: Member, view: View, now: float) -> bool:
        """Look for the entry of an applicant without proof; return whether this member has done so in vain for T."""
        if not self._names(view) or not self.watch.is_current(now):
            self._unproven.clear()
        if self._unproven.is_overdue(applicant, now):
            return True
        self.hurry()
        return False

    def has_row(self, state: GenerationState) -> bool:
        """Return whether the row named this node's generation when it was last seen."""
        return self._names(state.view)

    def heeds(self, meet: Meet, me: Member, now: float) -> bool:
        """Return whether a node without a generation may apply to the one that `meet` describes."""
        row = self.watch.row
        if meet.is_serving:
            self._served_at = now
        if has_store(me) and self.watch.is_cut_off(now):
            return False
        if row is None or row.is_foreign or row.generation == meet.generation:
            return True
        if row.decides and not meet.is_serving:
            return False
        return meet.generation != self._left or (meet.is_serving and not self.watch.is_live(now))

    def on_meet(self, meet: Meet, sender: str, state: GenerationState, now: float) -> None:
        """Step aside if a member of this generation serves without a break, while this one does not reach the store."""
        since, last = self._serving.pop(sender, (now, now))
        if not meet.is_serving or not self._lacks_store(state, now):
            return
        since = since if now < last + self._timeout / 2 else now
        self._serving[sender] = since, now
        if now >= since + _ALONE * self._timeout:
            state.ending = "the other members reach the store, and this one does not"
            state.may_rejoin = False

    def permits(self, proposed: View, state: GenerationState) -> bool:
        """Return whether a voter may accept the next view. If not, its next swap prepares the row for it."""
        view = state.view
        row = self.watch.row
        if proposed.number != view.number + 1 or not is_decided_by_store(view):
            return True
        is_open = is_decided_by_store(proposed)
        if not is_open and row is not None and self._names(view) and row.number >= proposed.number:
            is_open = not (announces_next(row, view) and row.decides)  # opened, or the view was decided meanwhile
        if is_open and (state.is_announced or not is_guarded(view)):
            return True
        self._awaited = proposed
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
        if row is None or row.generation != self._closing or not row.addresses or self.watch.trouble:
            self._closing = ""
            return [Depart()]
        return [self._ask(_Request(now, replace(row, addresses=())))]

    # For people

    def reason(self, standing: GenerationState | Joiner, now: float) -> str:
        """Return what a node that does not serve waits for, if that is the row; otherwise an empty string."""
        watch = self.watch
        row = self.watch.row
        if isinstance(standing, GenerationState):
            if not is_decided_by_store(standing.view):
                return ""
            if not standing.has_lease(now) and watch.is_current(now):
                return f"its lease, or for the cluster's row in the store to stay unchanged for {self._timeout:g} s"
        elif standing.generation is not None and row is not None and row.decides:
            return "the cluster that it has found to let it in, or for the store to let a node take over from it"
        elif standing.generation is not None or not self.holds_back(standing.me, now):
            return ""
        if isinstance(standing, GenerationState) or not watch.is_current(now):
            return f"its store, which says who may serve: {watch.trouble or 'there is no answer yet'}"
        if row is None or not row.addresses:
            return ""
        if not watch.is_live(now):
            delay = watch.takeover_delay
            return f"the cluster's row in the store to stay unchanged for {delay:g} s, in case its members live"
        if row.is_foreign:
            return f"the cluster's row in the store: {_why_foreign(row)}"
        return _unreached(row, standing.me) + _NO_ROUTE * (now >= self._member_at + _LONG)


@once_per_view
def _longest_timeout(view: View) -> float:
    return max(map(timeout_of, view.members))


@once_per_view
def _addresses_of(view: View) -> tuple[str, ...]:
    return tuple(member.address for member in view.members)


def _subject(row: ClusterRowContents) -> tuple[str, int, bool, bool]:
    return row.generation, row.number, row.decides, row.is_announced


def _why_foreign(row: ClusterRowContents) -> str:
    if row.is_damaged:
        return "the cluster's row is damaged, and is replaced once it stays unchanged. Find out what else writes to it"
    return (
        "a cluster with this name and another secret uses the store, unless its row was edited. Give all replicas of a "
        "service the same secret, and each service its own RINGCAST_CLUSTER. To change the secret while the service "
        "runs, use `ringcast secret rotate`"
    )


def _unreached(row: ClusterRowContents, me: Member) -> str:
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

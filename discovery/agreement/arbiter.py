"""Lets the cluster's row, one record in the store, decide which generation serves. No I/O.

The arbiter sends the requests that `row_writer.py` chooses, and acts on the row that each answer shows.

Terms:

* T stands for ``takeover_after``. A row is *live* while members keep rewriting it with their *beats*, and *stale* once
  it has been unchanged for T. A *foreign* row was written with another secret, or cannot be read.
* A joining node adds an entry to the row's *guests*, to prove that it uses the members' store.
* *The store decides* if all members have ``split_brain="store"``; `row.decides` records that. Most such views are
  *guarded*: their voters announce the next view in the row before they decide it (`guard.py`). `has_store` says that
  a member has this setting, and reads the row itself.
* A node's `state` is its `GenerationState`, or its `Joiner` while it has no generation.

The rules for what a node reads:

* *Stand by.* A new node that sees a live row, but reaches none of its members, waits instead of founding a generation.
* *Yield.* A member that sees the row of another generation ends its incarnation, and joins that one or stands by.
* *Anchor.* Where the store decides, a member serves only while the row cannot have gone stale: for T from a time before
  its last write. That is its *takeover deadline*. `StepAside` handles a member that alone misses it.
* *Spare.* Under a guarded view, a row that announces no next view lets a member serve for one lease without the voters.
* *Fall behind.* Under a guarded view, a row with a later view extends neither of these two limits.

Invariant: while the row says that the store decides, no other generation in which the store decides is serving.

References:
    Chandra, Griesemer, Redstone. "Paxos Made Live". 2007, section 5.2 (master leases).
    discovery/README.md, "The cluster's row".
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from ..member import Member, View
from ..messages.agreement import Meet, Seeking
from ..messages.effects import Depart, Dial, Effect, Send, StandBy, Warn
from ..pace import MembershipPace
from ..profile import Profile
from ..storage.cluster_row import ClusterRowContents, has_store, is_decided_by_store
from .generation import GenerationState
from .guard import announces_next, is_ahead, is_guarded
from .guests import GuestCheck, OwnEntry
from .joining import Founding, Joiner
from .row_reasons import reason_of_applicant, reason_of_founder, reason_of_member, why_foreign
from .row_schedule import RowPurpose, RowRequest, RowSchedule
from .row_watch import RowWatch
from .row_writer import ClusterRowWriter
from .takeover_backoff import TakeoverBackoff

_DIALS_MAX = 8
"""Addresses that a node dials after each read."""

_STAND_BY_WINDOWS = 2
"""Discovery windows after which a node that reaches no member of a live row stands by."""

_START_WAIT_MAX = 7.0
"""The longest T for which a start waits for a row to go stale."""


_ASKED_MAX = 8
"""How many other members are asked."""

_OTHERS_SERVE_FOR = 0.6
"""The share of T for which another member must serve. If all lose the store, they stop within 0.4 T of each other."""


@dataclass(frozen=True, slots=True)
class Founded:
    """This node's swap has acquired the row for a new generation, whose first view has the given number."""

    generation: str
    number: int
    takeover_deadline: float


@dataclass(frozen=True, slots=True)
class ViewDecided:
    """This node's swap has decided the next view of its generation, in place of the voters."""

    view: View


@dataclass(frozen=True, slots=True)
class RowSeen:
    """The request has shown or updated the row, and has decided no view."""


class _RowStatement(NamedTuple):
    """The fields of a row that other nodes' decisions wait for. A plain beat leaves them unchanged."""

    generation: str
    number: int
    decides: bool
    is_announced: bool

    @classmethod
    def of(cls, row: ClusterRowContents) -> _RowStatement:
        """Return these fields of a row, for comparing it with another."""
        return cls(row.generation, row.number, row.decides, row.is_announced)


class Arbiter:
    """One process's use of the cluster's row. It outlasts the node's incarnations.

    Attributes:
        watch: The row as it was last seen, and for how long it has been unchanged.
        writer: Chooses each request.
        guests: Checks that applicants write to the same store as this member.
        own_entry: This node's side of that check, while it applies.
        step_aside: Notices that this member alone cannot reach the store.
        takeovers: How many times this node has taken the row from other members.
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
        self._timeout = timeout
        self._profile = profile
        self._rng = rng
        self._pace = pace or MembershipPace(profile)
        self._classes = founding.classes

        self.watch = RowWatch(timeout, profile.clock_drift)
        self._schedule = RowSchedule(timeout, self.watch, self._pace, rng, now)
        self._backoff = TakeoverBackoff(timeout, self._pace)
        self.writer = ClusterRowWriter(timeout, profile, founding, self.watch, self._schedule, self._backoff, now)
        self.guests = GuestCheck(timeout, self.watch, self._schedule)
        self.own_entry = OwnEntry(timeout)
        self.step_aside = StepAside(timeout)

        self.takeovers = 0
        self._is_starting = True
        """Whether the node's start still waits, because the node has neither entered a generation nor stood by."""
        self._joining_since = now
        """When this node was last in a generation, or else when it started."""
        self._has_warned_of_foreign_row = False
        self._yielded_generation = ""
        """The last generation that this node has left by the rule "Yield", and should not simply join again."""
        self._generation_to_empty = ""
        """During a shutdown: the generation whose last member this node was, until its row is emptied."""

    # Sending requests

    def step(
        self, state: GenerationState | Joiner, new_generation: Callable[[int, float], str], now: float
    ) -> list[Effect]:
        """Send the next request if it is due. Call this after every event, because any may make a request urgent.

        `new_generation` returns the name for a generation, given its first view number and the time.
        """
        self._update_join_waits(state, now)
        schedule = self._schedule
        if schedule.pending is not None:
            return []
        if now < schedule.due_at and self._is_routine(state, now):
            return []
        request = self.writer.next_request(state, new_generation, now)
        if self._is_urgent(request, state, now):
            schedule.hurry()
        elif _needs_frequent_reads(state, now):
            # The voters are not renewing the lease. Reads of the row replace renewals, so they must be as frequent.
            schedule.hurry(self._profile.renewal)
        if now < schedule.due_at:
            return []
        # A member past its takeover deadline also asks whether others serve, to learn if it alone lacks the store.
        return [schedule.send(request, now), *self.step_aside.ask_others(state, now)]

    def next_deadline(self) -> float:
        """Return when `step` must be called again at the latest."""
        return self._schedule.due_at if self._schedule.pending is None else float("inf")

    def _update_join_waits(self, state: GenerationState | Joiner, now: float) -> None:
        """Keep track, after every event, of how long this node has been joining and whether it was slow meanwhile."""
        if isinstance(state, GenerationState):
            # The start has finished, so "Stand by" no longer applies. A later wait for members counts from now.
            self._is_starting = False
            self._joining_since = now
        elif self._pace.factor > 1:
            # Members refuse an applicant whose entry is missing from the row. A node that is short of CPU time may
            # just be late in writing it, so it keeps applying for longer before it accepts such a refusal.
            self.own_entry.was_slow()

    def _is_routine(self, state: GenerationState | Joiner, now: float) -> bool:
        """Return whether all is well, so that no request can be urgent. That saves building a row at each event."""
        row = self.watch.row
        if isinstance(state, Joiner) or row is None or row.is_foreign:
            return False
        view = state.view
        up_to_date = _RowStatement(view.lineage, view.number, is_decided_by_store(view), is_announced=False)
        return (
            _RowStatement.of(row) == up_to_date
            and self.writer.proposal_after(view) is None
            and not state.permit.is_lease_overdue(now)
            and not self._is_takeover_near(state, now)
        )

    def _is_urgent(self, request: RowRequest, state: GenerationState | Joiner, now: float) -> bool:
        """Return whether a request should be sent ahead of the regular schedule of one every T/5.

        That is any write but a routine beat, because a join, a takeover or a ballot waits for it. A beat is urgent only
        if this member would otherwise soon have to stop serving. A read never is.
        """
        row = self.watch.row
        if request.new_row is None:
            return False
        if isinstance(state, Joiner) or row is None:
            return True
        return _RowStatement.of(request.new_row) != _RowStatement.of(row) or self._is_takeover_near(state, now)

    def _is_takeover_near(self, state: GenerationState, now: float) -> bool:
        """Return whether this member must stop serving within T/2, unless it sees another write of the row."""
        return is_decided_by_store(state.view) and state.permit.takeover_deadline < now + self._timeout / 2

    # Recording answers

    def answered(
        self, row: ClusterRowContents | None, now: float, *, is_swapped: bool
    ) -> Founded | ViewDecided | RowSeen:
        """Record that the pending swap has succeeded, or else the row as it is, and return what that has decided.

        `is_swapped` is false for a read, and for a swap that lost to another writer. The caller founds the generation
        or installs the view that is returned. Unless it founds or is shutting down, it then calls `act_on_row`.
        """
        request = self._schedule.finish()
        assert request is not None, "each answer has a request"
        sent_at = self._schedule.sent_at
        if not is_swapped:
            self.watch.saw(row, sent_at, now)
            return RowSeen()
        new_row = request.new_row
        assert new_row is not None, "a read swaps nothing"
        if request.purpose is RowPurpose.ADD_GUEST:
            self.watch.saw(new_row, sent_at, now)  # an applicant's entry is no sign that the members are alive
            return RowSeen()
        had_members = not self.watch.is_empty()
        self.watch.wrote(new_row, sent_at, now)
        if request.purpose is RowPurpose.FOUND:
            if had_members:  # acquiring an empty row is an ordinary start
                self.takeovers += 1
            # The write may have happened as soon as the request was sent, so T counts from then.
            return Founded(new_row.generation, new_row.number, takeover_deadline=sent_at + self._timeout)
        if request.purpose is RowPurpose.DECIDE_VIEW:
            assert request.next_view is not None, "such a swap is made for a view"
            self.takeovers += 1
            return ViewDecided(request.next_view)
        return RowSeen()

    def failed(self, why: str) -> None:
        """Record that the pending request has no answer. A swap may have happened, or may still happen."""
        self._schedule.finish()
        # An applicant must not be refused for a missing entry while this node cannot read the row.
        self.guests.restart_waits()
        self.watch.failed(why)

    def act_on_row(self, state: GenerationState | Joiner, now: float) -> list[Effect]:
        """Apply the rules to the row that the last answer has shown. Which apply depends on whose row it is."""
        row = self.watch.row
        if row is None:
            return []
        # If founders keep losing the row, they are probably just overloaded, so this node waits longer to take it.
        self._backoff.saw(row, now)
        if isinstance(state, Joiner):
            return self._act_as_joiner(state, row, now)
        if self.watch.row_naming(state.view) is not None:
            return self._act_on_own_row(state, row, now)
        return self._act_on_other_row(state, row, now)

    # The row of this node's generation

    def has_row(self, state: GenerationState) -> bool:
        """Return whether the row named this node's generation when it was last seen, which counts in a merge."""
        return self.watch.row_naming(state.view) is not None

    def _act_on_own_row(self, state: GenerationState, row: ClusterRowContents, now: float) -> list[Effect]:
        """Let this node serve for as long as its generation's row allows, and note the applicants in that row."""
        self.guests.saw(row)
        if is_ahead(row, state.view):
            self._fence_if_left_behind(state, row, now)
            return []
        return [*self._extend_unless_announced(state, row, now), *self._extend_takeover_deadline(state, row)]

    def _fence_if_left_behind(self, state: GenerationState, row: ClusterRowContents, now: float) -> None:
        """End this incarnation if the row has a later view that this member will not receive (rule "Fall behind")."""
        is_left_out = state.me.address not in row.addresses
        # The later view's writers have stopped, while voters that never learnt of it still renew this node's lease.
        # It would stay stuck: this row does not let it serve, and it does not take over while it has a lease.
        is_stuck = state.permit.has_lease(now) and self.watch.is_stale(now)
        if state.own.is_member and (is_left_out or is_stuck):
            state.own.fence("the store names a later view, which this node has not received", may_rejoin=True)

    def _extend_unless_announced(self, state: GenerationState, row: ClusterRowContents, now: float) -> list[Effect]:
        """Let a member serve for one more lease without the voters (rule "Spare"), or else record an announcement.

        Under a guarded view, the voters can remove nobody until one lease after the row has announced the next view.
        Once it has, a member needs their renewals again, and a voter may accept that view.
        """
        if not is_guarded(state.view):
            return []
        if announces_next(row, state.view):
            state.on_next_view_announced(now)
            return []
        # The answer may have been delayed, so it proves only that there was no announcement when the request was sent.
        return state.permit.extend_without_voters(self._schedule.sent_at)

    def _extend_takeover_deadline(self, state: GenerationState, row: ClusterRowContents) -> list[Effect]:
        """Let a member serve until this row could go stale, and so be taken by another node (rule "Anchor")."""
        # An empty row can be taken at once. So can one from before this node joined, if its only member ends.
        if not row.addresses or row.number < state.member_since:
            return []
        # `written_after` is a lower bound on the time of the last write. The writer may have another T than this node,
        # and the shorter one is safe.
        return state.permit.extend_takeover_deadline(self.watch.written_after + min(self._timeout, row.timeout))

    # The row of another generation

    def _act_on_other_row(self, state: GenerationState, row: ClusterRowContents, now: float) -> list[Effect]:
        """Contact the generation that has the row, and leave this node's own if it must give way (rule "Yield")."""
        if self._must_yield(state, row, now):
            self._yielded_generation = state.view.lineage
            state.own.fence("the store names another lineage (generation) of this cluster", may_rejoin=False)
        return [*self._dial(row, state.me, now), *self._warn_if_foreign(row, now)]

    def _must_yield(self, state: GenerationState, row: ClusterRowContents, now: float) -> bool:
        """Return whether the row shows that another generation has replaced this node's, or serves beside it."""
        if is_decided_by_store(state.view):
            # Yield even if the other has ended since: it may have served, so this one's actors have outdated state.
            # The names are equal only if the row is foreign, and then it names no other generation to yield to.
            return row.generation != state.view.lineage
        # An older write proves nothing: this node may have come from that generation, in a merge.
        is_written_since_entry = self.watch.written_after >= state.entered_at
        return self.watch.is_live(now) and is_written_since_entry and self._is_same_service(row)

    def _is_same_service(self, row: ClusterRowContents) -> bool:
        """Return whether the row's members could run this node's actors: they share its secret or a durable class."""
        return not row.is_foreign or not self._classes.isdisjoint(row.classes)

    def _dial(self, row: ClusterRowContents, me: Member, now: float, *, with_guests: bool = False) -> list[Effect]:
        """Connect to some of the row's members, and its applicants if asked. Nodes find each other this way."""
        if row.is_foreign:
            # Its writers have another secret, or the row is unreadable, so it names nobody that this node could join.
            return []
        addresses: list[str] = []
        # A row that never changes may be in a copy of the store. With `checks_guests`, the members admit only nodes
        # that they see in their own row. A voter without a store cannot, so then the row must be seen to change.
        if row.checks_guests or self.watch.is_live(now):
            addresses += row.addresses
        if with_guests:
            addresses += [guest.address for guest in row.guests]
        others = [address for address in dict.fromkeys(addresses) if address != me.address]
        return [Dial(address) for address in self._rng.sample(others, min(len(others), _DIALS_MAX))]

    def _warn_if_foreign(self, row: ClusterRowContents, now: float) -> list[Effect]:
        """Warn once that somebody keeps writing a foreign row, which usually means that a secret is misconfigured."""
        if self._has_warned_of_foreign_row or not row.is_foreign or not self.watch.is_live(now):
            return []
        self._has_warned_of_foreign_row = True
        return [Warn(why_foreign(row), "unknown", "unknown")]

    # A node without a generation

    def _act_as_joiner(self, joiner: Joiner, row: ClusterRowContents, now: float) -> list[Effect]:
        """Lead a joining node to the generation that has the row, or let it stand by if it cannot reach that."""
        self.own_entry.saw(row, joiner.me, now)
        has_other_target = joiner.generation not in (None, row.generation)
        if has_other_target and row.decides and self.watch.is_live(now):
            joiner.search_again(now)  # the generation that it applies to has been taken over
        # Nodes that must elect a founder find each other through their entries in the row.
        dials = self._dial(row, joiner.me, now, with_guests=joiner.needs_votes)
        if joiner.generation == row.generation and joiner.hears_target(now):
            # It has already found the members, and each dial costs both ends a list of all nodes. So dial just one,
            # or none if there are so many peers that together they could overload a member.
            dials = [] if joiner.rounds.is_in_crowd else dials[:1]
        return [*dials, *self._stand_by_if_blocked(joiner, now), *self._warn_if_foreign(row, now)]

    def _stand_by_if_blocked(self, joiner: Joiner, now: float) -> list[Effect]:
        """Let the node's start finish without a view, if the row will keep it waiting for long (rule "Stand by").

        A hosting platform ends a process that takes too long to start.
        """
        has_searched = now >= self._joining_since + _STAND_BY_WINDOWS * self._profile.discovery_window
        has_found_nobody = has_searched and joiner.generation is None
        if not (self._is_starting and has_found_nobody and self.needs_row_to_found(joiner.me, now)):
            return []
        # A row that has not been seen to change may belong to dead members. If it can be taken soon, the start waits.
        is_slow_to_go_stale = self.watch.takeover_delay > _START_WAIT_MAX and not self.writer.is_free(joiner, now)
        if not self.watch.is_live(now) and not is_slow_to_go_stale:
            return []
        self._is_starting = False
        return [StandBy()]

    def needs_row_to_found(self, me: Member, now: float) -> bool:
        """Return whether this node may found a generation only by acquiring the row, as is usual.

        The exception is for unrelated services that share a store and a cluster name. While the other service has the
        row, this node founds without it, unless this node has ``split_brain="store"``.
        """
        row = self.watch.row
        is_used_by_other_service = row is not None and not self._is_same_service(row) and self.watch.is_live(now)
        return has_store(me) or not is_used_by_other_service

    def may_apply_to(self, meet: Meet, me: Member, now: float) -> bool:
        """Return whether the row lets a joining node apply to the generation that `meet` describes."""
        if has_store(me) and self.watch.is_cut_off(now):
            return False  # it would be given actors, but could not serve without reading the row
        row = self.watch.row
        if row is None or row.is_foreign or row.generation == meet.generation:
            return True  # the row names no rival
        if row.decides and not meet.is_serving:
            return False  # that generation lacks the row, and so may never serve again
        if meet.generation == self._yielded_generation:
            # While the row's generation is alive, this node would only have to yield again.
            return meet.is_serving and not self.watch.is_live(now)
        return True

    # Shutting down

    def close(self, view: View | None, now: float) -> list[Effect]:
        """Let the process exit. The only member of `view` first empties the row, so that the next node need not wait.

        The node must have stopped serving. `view` is its current view, or None if it is not a member of one.
        """
        if view is not None and len(view.members) == 1:
            self._generation_to_empty = view.lineage
        if self._generation_to_empty and self._schedule.pending is not None:
            return []  # requests go one at a time, so this continues after the answer
        return self.continue_closing(now)

    def continue_closing(self, now: float) -> list[Effect]:
        """Try to empty the row if that is still to do, or else depart. A failing store must not hold up the exit.

        After `close`, this runs on each answer or failure of the store, until the row is empty or another generation's.
        """
        request = self.writer.empty(self._generation_to_empty)
        if request is None or self.watch.trouble:
            self._generation_to_empty = ""
            return [Depart()]
        return [self._schedule.send(request, now)]

    # For operators

    def waiting_reason(self, state: GenerationState | Joiner, now: float) -> str:
        """Return what a node that does not serve waits for, if that concerns the row; otherwise an empty string."""
        if isinstance(state, GenerationState):
            return reason_of_member(state, self.watch, self._timeout, now)
        if state.generation is not None:
            return reason_of_applicant(self.watch)
        if self.needs_row_to_found(state.me, now):
            return reason_of_founder(state.me, self.watch, self._joining_since, now)
        return ""


def _needs_frequent_reads(state: GenerationState | Joiner, now: float) -> bool:
    """Return whether reads of the row must stand in for a member's missing renewals, and so be as frequent."""
    return isinstance(state, GenerationState) and state.permit.is_lease_overdue(now) and is_guarded(state.view)


@dataclass(frozen=True, slots=True)
class _ServingStreak:
    """The times of the first and the last in an unbroken series of a member's answers that it serves."""

    first_at: float
    last_at: float


class StepAside:
    """The rule "Step aside": a member leaves its generation if others keep serving while it cannot reach the store.

    With ``split_brain="store"``, such a member cannot serve. But it still renews its lease, so the others never remove
    it, and its actors would stay unavailable. It therefore ends its incarnation, and joins again when the store
    answers.

    If the store is down for everybody, that would only restart actors in vain. So the member first asks the others
    whether they serve. T stands for ``takeover_after``.
    """

    def __init__(self, timeout: float) -> None:
        """Start without any answer. `timeout` is T in seconds."""
        self._timeout = timeout
        self._streaks: dict[str, _ServingStreak] = {}

    def ask_others(self, state: GenerationState | Joiner, now: float) -> list[Effect]:
        """Ask other members whether they serve, if only the store keeps this one from serving."""
        if isinstance(state, Joiner) or not state.permit.is_stopped_only_by_row(now):
            self._streaks.clear()  # the answers from one outage must not count in the next
            return []
        others = [member for member in state.view.members if member.id != state.me.id and has_store(member)]
        # A member answers `Seeking` with `Meet`, which says whether it serves.
        question = Seeking(state.me, vote="", is_candidate=False)
        return [Send(member.address, question) for member in others[:_ASKED_MAX]]

    def on_answer(self, meet: Meet, member_id: str, state: GenerationState, now: float) -> None:
        """Record another member's answer, and end this incarnation once that member has served for long enough."""
        streak = self._streaks.pop(member_id, None)
        if not meet.is_serving or not state.permit.is_stopped_only_by_row(now):
            return
        # After a long gap between its answers, the member may have been without the store too.
        first_at = streak.first_at if streak is not None and now < streak.last_at + self._timeout / 2 else now
        self._streaks[member_id] = _ServingStreak(first_at, now)
        if now >= first_at + _OTHERS_SERVE_FOR * self._timeout:
            state.own.fence("the other members reach the store, and this one does not", may_rejoin=False)

"""Chooses what a node writes to the cluster's row, the record in the store that says which generation serves. No I/O.

T stands for ``takeover_after``. A row is *stale* once it has been unchanged for T. It is *free* if no member can be
relying on it. `row.decides` says that *the store decides*: all members have ``split_brain="store"``, and so stop
serving before their row is stale. Most such views are *guarded*: their voters keep the rule "Announce" (`guard.py`).

A node writes by one of these rules, and otherwise reads:

* *Beat.* A member with a lease rewrites the row with its view, so that the row does not go stale.
* *Found.* A generation is founded only by the swap that acquires a free row. The last member to leave empties the row.
* *Count on.* A new generation's view numbers lie above all that the row has had, so that epochs never decrease.
* *Knock.* A node without a generation adds itself to the row's *guests*, to prove that it uses the members' store.
* *Take over.* Where the store decides, a node without a lease acquires a stale row, and founds a generation.
* *Carry on.* Under a guarded view, a voter instead decides the next view by that swap, so that its actors keep running.
* *Announce.* Under a guarded view, a voter accepts the next view only after the row has announced its number.
* *Open.* A voter accepts a member without ``split_brain="store"`` only after the row has stopped saying that the store
  decides. That member would keep serving under a stale row, so its generation must not be taken over.

References:
    discovery/README.md, "The cluster's row".
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from ..member import Member, View, once_per_view
from ..profile import Profile
from ..storage.cluster_row import (
    ClusterRowContents,
    alternatives_of,
    first_number,
    follows_row,
    has_store,
    is_decided_by_store,
    timeout_of,
)
from .generation import GenerationState
from .guard import announces_next, is_ahead, is_guarded
from .guests import checks_guests, kept_guests, with_guest
from .joining import Founding, Joiner
from .lease import promise_seconds
from .row_schedule import READ, RowPurpose, RowRequest, RowSchedule
from .row_watch import RowWatch
from .takeover_backoff import TakeoverBackoff
from .view_log import is_next_view

_CLASSES_MAX = 64
"""The most digests of classes in a row."""


@dataclass(eq=False)
class ClusterRowWriter:
    """Builds one node's next request for the cluster's row, from the row that it has last seen."""

    _timeout: float
    """This node's T in seconds."""
    _profile: Profile
    _founding: Founding
    _watch: RowWatch
    _schedule: RowSchedule
    _backoff: TakeoverBackoff
    _started_at: float
    """When the process has started."""
    _founding_postponed_until: float = float("-inf")
    _proposed: View | None = None
    """The last view that this voter could not accept, because the row was not ready for it."""

    def next_request(
        self, state: GenerationState | Joiner, new_generation: Callable[[int, float], str], now: float
    ) -> RowRequest:
        """Return the request of the first rule that applies. `new_generation` names a generation that starts now."""
        if isinstance(state, Joiner):
            if self._may_found(state, now):
                return self._found(state.me, new_generation, now)
            return self._add_as_guest(state, now) or READ
        return (
            self._take_over(state, new_generation, now) or self._announce(state.view) or self._beat(state, now) or READ
        )

    # Acquiring the row

    def is_free(self, state: GenerationState | Joiner, now: float) -> bool:
        """Return whether no member can be relying on the row: it is empty or stale, or its only member has ended."""
        if not self._watch.is_current(now):
            return False  # the row may have changed since it was last seen
        if self._watch.is_empty() or self._watch.is_stale(now):
            return True
        return isinstance(state, Joiner) and self._has_only_member_ended()

    def _has_only_member_ended(self) -> bool:
        """Return whether the row's only member was this joining node's former incarnation, or a process that has ended.

        A single node thus restarts without waiting for T. Members that have joined since act only after they have
        changed the row.
        """
        row = self._watch.row
        if row is None or len(row.addresses) != 1:
            return False
        # A machine that was cloned can fake the end of a process, so that does not count where the store decides.
        return self._schedule.has_written(row) or (row.is_orphan and not row.decides)

    def _may_acquire(self, state: GenerationState | Joiner, now: float) -> bool:
        """Return whether this node is allowed to found, the row is free, and a slow writer has had its extra time."""
        if not self._founding.is_allowed or not self.is_free(state, now):
            return False
        stale_at = self._watch.stale_at
        is_backing_off = stale_at <= now < stale_at + self._backoff.seconds(now)
        return self._watch.is_empty() or not is_backing_off

    def _allows_takeover(self, me: Member) -> bool:
        """Return whether both the row's members and this node let the store decide, so that no majority is needed."""
        row = self._watch.row
        return row is not None and row.decides and has_store(me)

    def postpone_founding(self, now: float) -> None:
        """Do not found a generation for one discovery window, since this node has heard of a serving one to join."""
        self._founding_postponed_until = now + self._profile.discovery_window

    def _may_found(self, joiner: Joiner, now: float) -> bool:
        """Return whether a node without a generation should now acquire the row for a new one."""
        if not self._may_acquire(joiner, now) or now < self._founding_postponed_until:
            return False
        row = self._watch.row
        has_other_target = row is not None and joiner.generation not in (None, row.generation)
        if self._allows_takeover(joiner.me) and not has_other_target:
            # Rule "Take over": the row's generation has stopped serving, and only one swap can succeed. So the node
            # needs no votes, and need not wait for that generation to admit it.
            has_searched = now >= self._started_at + self._profile.discovery_window
            return joiner.is_candidate and has_searched
        return joiner.must_found(now)

    def _found(self, me: Member, new_generation: Callable[[int, float], str], now: float) -> RowRequest:
        """Return the swap that starts a generation with this node as its only member (rules "Found", "Count on")."""
        number = first_number(self._watch.highest or self._founding.highest)
        first_view = View(new_generation(number, now), number, (me,))
        return RowRequest(RowPurpose.FOUND, self._row_for(first_view))

    def _take_over(
        self, state: GenerationState, new_generation: Callable[[int, float], str], now: float
    ) -> RowRequest | None:
        """Return the swap by which a node without a lease goes on without the voters, if it may (rule "Take over")."""
        if not (self._may_acquire(state, now) and self._allows_takeover(state.me) and state.wants_takeover(now)):
            return None
        if self._may_decide_view(state):
            if state.voting.is_voter:
                return self._decide_view(state, now)
            if now < self._watch.stale_at + self._profile.lease:
                return None  # a surviving voter goes first, because a new generation would restart all actors
        return self._found(state.me, new_generation, now)

    def _may_decide_view(self, state: GenerationState) -> bool:
        """Return whether the row proves that no view after this member's was decided, so that a swap may decide it.

        Under a guarded view, the voters would have announced the next number in the row first.
        """
        row = self._watch.row_naming(state.view)
        is_latest_view = row is not None and row.number == state.view.number and bool(row.addresses)
        return is_latest_view and state.own.is_member and is_guarded(state.view)

    def _decide_view(self, state: GenerationState, now: float) -> RowRequest:
        """Return the swap that continues the generation with the members that this voter hears (rule "Carry on")."""
        next_view = state.view_of_survivors(now)
        return RowRequest(RowPurpose.DECIDE_VIEW, self._row_for(next_view), next_view)

    # Joining

    def _add_as_guest(self, joiner: Joiner, now: float) -> RowRequest | None:
        """Return the swap that adds this node to the row's guests, if that is of use and possible (rule "Knock").

        Members read the entry before they admit the node. Nodes that need votes to found find each other by it.
        """
        if not follows_row(joiner.me) or not self._watch.is_current(now):
            return None
        is_free = self.is_free(joiner, now)
        if is_free and joiner.generation is None and not joiner.needs_votes:
            return None  # nobody would read the entry
        row = self._watch.row
        if row is None or row.is_foreign:
            # The row is missing, or was written with another secret. Once it is free, one without members replaces it.
            if not is_free:
                return None
            row = ClusterRowContents(
                generation="", number=0, addresses=(), decides=False, timeout=0.0, nonce="", highest=self._watch.highest
            )
        new_row = with_guest(row, joiner.me, is_free=is_free)
        return RowRequest(RowPurpose.ADD_GUEST, new_row) if new_row is not None else None

    # Preparing the row for the next view

    def is_ready_for(self, proposed: View, state: GenerationState) -> bool:
        """Return whether the row lets this voter accept a proposed view. If not, call `prepare_for`."""
        view = state.view
        if proposed.number != view.number + 1 or not is_decided_by_store(view):
            return True  # the row has no say in this ballot
        # Rule "Open": a member without split_brain="store" could keep serving beside a takeover.
        awaits_opening = not is_decided_by_store(proposed) and not self._is_open_after(view)
        # Rule "Announce": until the row announces the next view, members may keep serving under this one.
        awaits_announcement = is_guarded(view) and not state.is_next_view_announced
        return not awaits_opening and not awaits_announcement

    def _is_open_after(self, view: View) -> bool:
        """Return whether the row rules out a takeover under the next view, or shows it as decided (rule "Open")."""
        row = self._watch.row_naming(view)
        if row is None or row.number <= view.number:
            return False
        is_already_decided = not announces_next(row, view)
        return is_already_decided or not row.decides

    def prepare_for(self, proposed: View, state: GenerationState) -> None:
        """Have this voter's next swap announce a proposed view, so that it can then accept that view."""
        self._proposed = proposed
        # Only a decided view ends the announcement, so one is needed even if this proposal's ballot fails.
        state.voting.is_view_wanted = True

    def proposal_after(self, view: View) -> View | None:
        """Return the proposal that was given to `prepare_for`, unless a change of view has made it obsolete."""
        proposed = self._proposed
        return proposed if proposed is not None and is_next_view(view, proposed) else None

    def _announce(self, view: View) -> RowRequest | None:
        """Return the swap that a waiting proposal still needs, if any (rules "Announce" and "Open")."""
        row = self._watch.row_naming(view)
        proposed = self.proposal_after(view)
        if row is None or proposed is None:
            return None
        decides = is_decided_by_store(proposed)
        needs_announcement = row.number < proposed.number
        # A competing proposal may have announced this number. Either may win, so the row is opened, but never closed.
        needs_opening = announces_next(row, view) and row.decides and not decides
        if not needs_announcement and not needs_opening:
            return None
        new_row = replace(self._row_for(view), number=proposed.number, decides=decides, is_announced=True)
        return RowRequest(RowPurpose.ANNOUNCE, new_row)

    # Keeping the row, and giving it up

    def _beat(self, state: GenerationState, now: float) -> RowRequest | None:
        """Return the swap that shows this member's generation to be alive, if it may write one (rule "Beat")."""
        if not state.permit.has_lease(now):
            return None  # a generation without a quorum must let its row go stale
        view = state.view
        row = self._watch.row_naming(view)
        if row is None:
            # This generation serves without having the row, as after a merge. It gets the row once that is free.
            return RowRequest(RowPurpose.BEAT, self._row_for(view)) if self.is_free(state, now) else None
        if is_ahead(row, view):
            return None  # rule "Fall behind": a later view has been decided, which may not include this node
        if row.number > view.number and row.addresses:
            # Keep the later number, which may be an announcement: a row's number never falls within a generation.
            return RowRequest(RowPurpose.BEAT, replace(row, guests=kept_guests(row, view)))
        return RowRequest(RowPurpose.BEAT, self._row_for(view))

    def empty(self, generation: str) -> RowRequest | None:
        """Return the swap that frees an ended generation's row at once; None if it is empty, or another's."""
        row = self._watch.row
        if row is None or row.generation != generation or not row.addresses:
            return None
        return RowRequest(RowPurpose.EMPTY, replace(row, addresses=()))

    def _row_for(self, view: View) -> ClusterRowContents:
        """Return the row to write for a view. It keeps the guests and classes of its generation's last row.

        Each writer adds the digests of its own durable classes. By these, a node with another secret recognises its own
        service, and does not serve beside it.
        """
        before = self._watch.row_naming(view)
        classes = self._founding.classes if before is None else self._founding.classes | before.classes
        promise = promise_seconds(self._profile.with_lease(view.lease_ms / 1000))
        return ClusterRowContents(
            generation=view.lineage,
            number=view.number,
            addresses=_addresses_of(view),
            decides=is_decided_by_store(view),
            # A node that wants the row waits this long, which must outlast each member's T and any lease.
            timeout=max(self._timeout, promise, _longest_timeout(view)),
            nonce="",  # drawn when the request is sent
            highest=max(self._watch.highest, view.number),
            guests=() if before is None else kept_guests(before, view),
            checks_guests=checks_guests(view),  # whether all voters require a guest entry
            alternatives=alternatives_of(view),  # the most senior member's addresses on other networks
            classes=frozenset(sorted(classes)[:_CLASSES_MAX]),
        )


@once_per_view
def _longest_timeout(view: View) -> float:
    """Return the longest T among a view's members, which may be configured differently."""
    return max(map(timeout_of, view.members))


@once_per_view
def _addresses_of(view: View) -> tuple[str, ...]:
    """Return the members' addresses. They are cached because every beat needs them."""
    return tuple(member.address for member in view.members)

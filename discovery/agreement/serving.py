"""Computes until when this node may *serve*, that is, run its actors. This is the protocol's rule of safety. No I/O.

A node must have stopped serving before any other takes over its actors. That can happen in two ways, and each has its
own time limit:

* The voters decide a view without the node. They first wait for its *lease* to expire (`lease.py`). Under a guarded
  view, they must also announce the next view in the cluster's row first, and then wait for one more lease. So a row
  without an announcement lets the node serve for that long, even if no voter answers (`guard.py`).
* Where the store decides, another node takes the cluster's row. It first waits until the row has been unchanged for
  ``takeover_after``. So each write of the row extends the members' *takeover deadline* (`arbiter.py`).

The *cluster's row* is a record in the store. *The store decides* if all members have ``split_brain="store"``. Such a
view is *guarded*, unless it has too few voters with a store.

The effect `LeaseUntil` passes the resulting time to the gate that each turn of an actor goes through.
"""

from ..messages.effects import Effect, LeaseUntil
from ..profile import Profile
from ..storage.cluster_row import is_decided_by_store
from .guard import is_guarded
from .lease import LeaseRenewer
from .participation import Participation, ParticipationPhase


class ServingPermit:
    """The time limits within which one incarnation may serve.

    Attributes:
        lease: Its lease from the voters.
        takeover_deadline: The earliest time at which another node could take the cluster's row.
    """

    def __init__(self, own: Participation, profile: Profile, now: float) -> None:
        self.lease = LeaseRenewer(profile, now)
        self.takeover_deadline = float("-inf")
        self._without_voters_until = float("-inf")
        self._own = own
        self._lease_seconds = profile.lease

    @property
    def until(self) -> float:
        """When this node must stop serving: the earliest time at which another could take over its actors."""
        # Either of these two keeps the voters from removing this node, so the later one counts.
        safe_from_removal = max(self.lease.until, self._without_voters_until)
        if not is_decided_by_store(self._own.view):
            return safe_from_removal
        # A node that takes the row asks no voter, so a lease is no protection against that.
        return min(safe_from_removal, self.takeover_deadline)

    def has_lease(self, now: float) -> bool:
        """Return whether the voters' lease is valid. Where the store decides, that alone is not enough to serve."""
        return self.lease.is_serving(now)

    def is_lease_overdue(self, now: float) -> bool:
        """Return whether less than half of the lease is left, which means that renewals are not getting through."""
        return not self.has_lease(now + self._lease_seconds / 2)

    def is_stopped_only_by_row(self, now: float) -> bool:
        """Return whether this node has a lease but cannot serve, because it has seen no recent write of the row."""
        return self.has_lease(now) and now >= self.until

    def extend_takeover_deadline(self, until: float) -> list[Effect]:
        """Record that nobody can take the cluster's row before `until` (rule "Anchor")."""
        before = self.until
        self.takeover_deadline = max(self.takeover_deadline, until)
        return self._report_extension(before)

    def extend_without_voters(self, sent_at: float) -> list[Effect]:
        """Let a member serve for one lease from `sent_at`, when the row announced no next view yet (rule "Spare")."""
        if not self._own.is_member or self._own.phase is not ParticipationPhase.ACTIVE:
            return []  # the voters wait only for members that have not released their lease
        before = self.until
        self._without_voters_until = sent_at + self._lease_seconds
        return self._report_extension(before)

    def _report_extension(self, before: float) -> list[Effect]:
        """Tell the gate the new limit, if this node may now serve beyond `before`."""
        return [LeaseUntil(self.until)] if self.until > before else []

    def drop_lease_if_takeover_possible(self, now: float) -> None:
        """Give up the lease before installing a view, if the takeover deadline has passed (rule "Fall behind").

        That view may then have been decided by a swap of the row. Voters that it leaves out would not know, and may
        have renewed the lease afterwards, for longer than the new view's voters would wait.
        """
        if now >= self.takeover_deadline and is_guarded(self._own.view):
            self.lease.end(now)

    def revoke(self, now: float) -> list[Effect]:
        """Stop serving at once, because this node is shutting down or is not in the view."""
        self.lease.end(now)
        self._without_voters_until = float("-inf")
        return [LeaseUntil(self.until)]

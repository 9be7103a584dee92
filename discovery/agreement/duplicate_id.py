"""Detects another process that uses this node's id, and decides which of the two must stop. No I/O.

Duplicates come from a copied data_dir: a machine image, a backup, or a volume mounted twice. Two voters with one id
could decide two views, and two members with one id would own the same partitions, so one process stops with an error.

* If both serve, the process in the larger view stays. If each is alone, the older process stays, because the copy was
  started later. Larger views of equal size are ranked by their voters' addresses, so that all members of a copied
  cluster choose the same side.
* A process that is not serving yields, but only after a grace period. The other process may be its predecessor, which
  is shutting down or is just learning that it was removed. A properly restarted node is admitted during that period.
  For a process that has lost its lease, the period starts again, because the other may have just yielded to it.
* An incarnation at another address that is known only from gossip is probed first, because it may have ended. If it
  never replies and has a higher incarnation (this node's record was rolled back), this node moves to a still higher
  one.

Each process probes the other for as long as it replies. The reply is an `Exchange` plus a `Meet` that describes the
generation, if the process has one.
"""

from dataclasses import dataclass

from ..messages.agreement import Meet
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Send
from ..messages.membership import Exchange
from ..profile import Profile

_GRACE_LEASES = 3
"""Grace period, in lease durations, for the duplicate to stop or for a reported incarnation to reply."""


def _rank(generation_status: Meet) -> tuple[int, tuple[str, ...]]:
    """Return a sort key that is equal for all members of a view. The side with the lower key stays."""
    return -generation_status.size, generation_status.voters if generation_status.size > 1 else ()


@dataclass(slots=True)
class _Other:
    """The last known state of the duplicate process.

    Attributes:
        grace_from: The time of its first message, or of the last one that arrived while this node was serving.
    """

    claim: MemberClaim
    grace_from: float
    heard_at: float
    generation_status: Meet | None = None


class DuplicateId:
    """Tracks another process that uses this node's id."""

    def __init__(self, profile: Profile) -> None:
        self._grace = _GRACE_LEASES * profile.lease
        self._pause = profile.lease / 2
        self._other: _Other | None = None
        self._reported: tuple[MemberClaim, float] | None = None
        self._ask_at = float("inf")

    def hear(self, claim: MemberClaim, generation_status: Meet | None, now: float) -> bool:
        """Record a message received from a duplicate over TCP; return whether the duplicate is new."""
        other = self._other
        is_new = other is None or other.claim.identity != claim.identity or other.claim.address != claim.address
        if other is None or is_new:
            other = self._other = _Other(claim, now, now)
            self._ask_at = now
        other.heard_at = now
        other.generation_status = generation_status or other.generation_status
        return is_new

    def on_report(self, claim: MemberClaim, now: float) -> None:
        """Record a third node's report of an incarnation with this node's id at another address."""
        if self._reported is None or self._reported[0].incarnation < claim.incarnation:
            self._reported = claim, now
            self._ask_at = now

    def outranks(self, me: MemberClaim, mine: Meet | None, now: float) -> bool:
        """Return whether the duplicate wins, so that this node must stop.

        Call this only right after a message from the duplicate. With stale information both processes might stop.

        Args:
            me: This incarnation.
            mine: The state of this node's generation, if it has one.
            now: Current time in seconds.
        """
        other = self._other
        if other is None:
            return False
        theirs = other.generation_status
        their_seniority = other.claim.incarnation, other.claim.address
        my_seniority = me.incarnation, me.address
        if mine is not None and mine.is_serving:
            # The duplicate may stop on hearing that this node serves. If the lease then ends, a message that is still
            # in flight must not stop this node too.
            other.grace_from = now
            if theirs is None or not theirs.is_serving:
                return False
            # Both serve. The lower rank, which is the larger view, wins. Seniority breaks a tie.
            return (_rank(theirs), their_seniority) < (_rank(mine), my_seniority)
        if now < other.grace_from + self._grace:
            return False
        is_duplicate_serving = theirs is not None and theirs.is_serving
        return is_duplicate_serving or their_seniority < my_seniority

    def pop_unanswered(self, now: float) -> MemberClaim | None:
        """Remove and return the reported incarnation if it has not replied within the grace period."""
        if self._reported is None:
            return None
        claim, since = self._reported
        heard_at = self._other.heard_at if self._other is not None else float("-inf")
        if now < max(since, heard_at) + self._grace:
            return None
        self._reported = None
        return claim

    def tick(self, now: float) -> list[Effect]:
        """Probe the duplicate and the reported incarnation, and forget a duplicate that has gone silent."""
        if now < self._ask_at:
            return []
        if self._other is not None and now >= self._other.heard_at + 2 * self._grace:
            self._other = None
        to_probe: list[MemberClaim] = []
        if self._other is not None:
            to_probe.append(self._other.claim)
            self._other.generation_status = None  # the duplicate may have lost its generation since
        to_probe += [self._reported[0]] if self._reported is not None else []
        self._ask_at = now + self._pause if to_probe else float("inf")
        return [Send(address, Exchange(True)) for address in sorted({claim.address for claim in to_probe})]

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        return self._ask_at

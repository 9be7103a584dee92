"""Detects that a generation's voters can never form a quorum again. No I/O.

Such a generation can neither renew a lease nor decide a view, so its remaining nodes start a new one. Silence is no
evidence for this, because silent voters may be serving beyond a network partition. A voter counts as lost only if it is
proven dead and has no record on disk to return with, or if its node has itself shown that it is out of the generation.

References:
    discovery/README.md, "Unusual situations".
"""

from ..member import Identity, Member, View
from ..messages.claims import MemberClaim
from ..profile import Profile
from .death_proofs import DeathProofs, is_same_process
from .lease import LeaseRenewer, promise_seconds
from .participation import Participation
from .proposal_turn import can_ever_decide
from .quorum import voters_of


class QuorumLoss:
    """One node's evidence that voters are gone for good."""

    def __init__(self, own: Participation, profile: Profile, lease: LeaseRenewer, death_proofs: DeathProofs) -> None:
        self._own = own
        self._profile = profile
        self._lease = lease
        self._death_proofs = death_proofs
        self._left_ids: set[str] = set()
        """The members whose nodes have answered that they are no longer in this generation."""
        self._moved: set[Identity] = set()
        """The members whose processes have started over at another address."""

    def on_left(self, sender: MemberClaim) -> None:
        """Record a node's answer that it is not in this generation, and so will not vote in it.

        Only a later incarnation than the view's counts. The listed one may just not have learnt of its admission yet.
        """
        listed = self._own.view.member(sender.id)
        if listed is not None and sender.incarnation > listed.incarnation:
            self._left_ids.add(sender.id)

    def on_incarnation_seen(self, seen: Member, now: float) -> None:
        """Take a later incarnation in a member's own process as proof that the member has ended.

        A process stops serving as one incarnation before it starts the next.
        """
        listed = self._own.view.member(seen.id)
        if listed is not None and is_same_process(seen, listed):
            self._death_proofs.prove(listed.identity, now)
            if seen.address != listed.address:
                self._moved.add(listed.identity)

    def install(self, before: View, view: View) -> None:
        """Keep only the evidence about members of both views. A node that is back as a new incarnation votes again."""
        staying = {member.identity for member in before.members} & {member.identity for member in view.members}
        self._left_ids &= {node_id for node_id, _ in staying}
        self._moved &= staying

    def is_permanent(self, now: float) -> bool:
        """Return whether this node has no lease, and too many voters are gone for good for it to get one again."""
        return self._have_too_many_moved(now) or self._have_too_many_ended(now)

    def _have_too_many_moved(self, now: float) -> bool:
        """Return whether changes of address alone have cost the quorum.

        A node that has moved has said so itself. That proof cannot be false, so there is no need to wait.
        """
        if not self._moved or self._lease.is_serving(now):
            return False
        moved_ids = {node_id for node_id, _ in self._moved}
        return not can_ever_decide(self._own.view, self._moved, moved_ids)

    def _have_too_many_ended(self, now: float) -> bool:
        """Return whether the voters that have died or left have cost the quorum."""
        if self._lease.seconds_without_lease(now) < 2 * promise_seconds(self._profile):
            return False  # a proof of death can be false, so leave time for it to be withdrawn
        me = self._own.me
        view = self._own.view
        # If this node has restarted, its vote does not count towards a quorum of exactly half.
        former = [
            voter.identity for voter in voters_of(view) if voter.id == me.id and voter.incarnation < me.incarnation
        ]
        return not can_ever_decide(view, {*self._death_proofs.proven, *former}, self._left_ids)

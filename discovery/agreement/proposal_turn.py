"""Pure functions that decide which view a voter should propose, and its turn among the proposers.

A node proposes only if the voters that it can reach form a quorum. An isolated node therefore starts no ballots, and
does not disrupt the majority when it reconnects.

References:
    docs/internals/agreement.md, "Views".
"""

from collections.abc import Collection
from dataclasses import dataclass

from ..member import Identity, Member, View
from .next_view import NextViewPlanner
from .quorum import is_quorum, voters_of


@dataclass(frozen=True, slots=True)
class Proposal:
    """The view change that a node wants, and the node's rank among the proposers.

    Attributes:
        view: The current view.
        desired: The members that the next view should have, in order of seniority.
        needs_view: Whether a next view is required even if the members stay the same.
        is_departure: Whether the change adds no incarnation and removes only dead or released ones, so it is proposed
            quickly.
        dead: The voters that are proven dead, sorted.
        rank: This node's position among the live voters; None if it must not propose now.
    """

    view: View
    desired: tuple[Member, ...]
    needs_view: bool
    is_departure: bool
    dead: tuple[Identity, ...]
    rank: int | None

    @property
    def is_empty(self) -> bool:
        """Whether this node has nothing to propose, or must not propose."""
        return self.rank is None or (self.desired == self.view.members and not self.needs_view)


def make_proposal(
    planner: NextViewPlanner,
    proven: Collection[Identity],
    frozen: Collection[Identity],
    now: float,
    *,
    needs_view: bool,
    me: Identity | None,
) -> Proposal:
    """Return a voter's current proposal.

    Args:
        planner: The known members and applicants.
        proven: The incarnations that are proven dead.
        frozen: The members whose leases this voter no longer renews.
        now: Current time in seconds.
        needs_view: Whether a next view is required even if the members stay the same.
        me: The voter's own incarnation, which may be later than the incarnation in the view; None if this node does not
            propose.
    """
    view = planner.view
    desired = planner.desired({*proven, *frozen}, now)
    known = {member.identity for member in view.members}
    desired_incarnations = {member.identity for member in desired}
    return Proposal(
        view,
        desired,
        needs_view,
        is_departure=known - desired_incarnations <= {*proven, *planner.released} and desired_incarnations <= known,
        dead=tuple(sorted(voter.identity for voter in voters_of(view) if voter.identity in proven)),
        rank=None if me is None else _rank(planner, proven, now, me),
    )


def _rank(planner: NextViewPlanner, proven: Collection[Identity], now: float, me: Identity) -> int | None:
    """Return the position of `me` among the reachable voters, or None if they are not a quorum."""
    my_id, _ = me
    back = {member.id: member for member in planner.applicants(now)}
    answering: list[Identity] = []
    for voter in voters_of(planner.view):
        again = back.get(voter.id)
        if voter.id == my_id:
            answering.append(me)
        elif voter.identity not in proven and not planner.tracker.is_suspect(voter, now):
            answering.append(voter.identity)
        elif voter.has_record and again is not None and again.incarnation > voter.incarnation:
            answering.append(again.identity)
    return answering.index(me) if is_quorum(planner.view, answering, proven) else None


def can_ever_decide(view: View, proven: Collection[Identity], left: Collection[str]) -> bool:
    """Return whether the view's voters can ever form a quorum again.

    Args:
        view: The current view.
        proven: The incarnations that are proven dead. A node with a stored record may still restart and vote.
        left: The ids of voters that reported leaving the generation.
    """
    possible: list[Identity] = []
    for voter in voters_of(view):
        if voter.id in left:
            continue
        if voter.identity not in proven:
            possible.append(voter.identity)
        elif voter.has_record:
            possible.append((voter.id, voter.incarnation + 1))
    return is_quorum(view, possible, proven)

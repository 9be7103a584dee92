"""Pure functions that define a view's voters and quorums.

The voters of a view are up to seven of its members that are not leaving. They are spread over zones and machines
(`spread.py`). Both Paxos phases need one of two quorums:

* *full*: more than half of the voters, counted by node id. A restarted voter that kept its record is the same voter.
* *small*: exactly half of an even number of voters, if some voter was proven dead before the ballot started. Only
  answers from the exact incarnations in the view count, excluding the dead incarnations.

A full quorum intersects any other quorum, by counting. If two small quorums were disjoint, each would contain a voter
that the other had proven dead before answering. Each of these two voters would have answered after the other died,
which is impossible. A restarted incarnation would break this argument, and so would a proof obtained after the answers;
hence both conditions.

A lease always needs more than half of the voters, so its majority intersects both kinds of quorum.

*Callers*, such as gateways, must not decide whether the other members have a majority. They vote only if all others are
leaving, except that one breaks the tie among an even number: then a majority of the other voters is still a quorum.
A node with a record is never a caller.

References:
    Lamport. "Paxos Made Simple". 2001, section 2 (why any two quorums must intersect).
    docs/internals/agreement.md, "Views".
"""

from collections.abc import Collection

from ringcast.legacy.stored_views import voters_by_seniority

from ..features import CALLER, ROLE
from ..member import Identity, Member, View, once_per_view
from .spread import spread_voters

VOTERS_MAX = 7
"""Maximum number of voters. More would make decisions slower and hardly any safer."""


@once_per_view
def voters_of(view: View) -> tuple[Member, ...]:
    """Return the members that vote on the next view, most senior first."""
    if (stored_voters := voters_by_seniority(view)) is not None:
        return stored_voters

    staying = [member for member in view.members if not member.leaving]
    callers = callers_of(view)
    hosts = [member for member in staying if member.id not in callers]
    spare = [member for member in staying if member.id in callers]
    if not hosts:
        hosts = spare
        spare = []
    ids = {member.id for member in spread_voters(hosts, spare, VOTERS_MAX)}
    return tuple(member for member in staying if member.id in ids)


def counts_as_voter(view: View, who: Identity) -> bool:
    """Return whether an incarnation's votes count: it is a voter of the view, or that voter after a restart."""
    node_id, incarnation = who
    return any(voter.id == node_id and voter.incarnation <= incarnation for voter in voters_of(view))


@once_per_view
def callers_of(view: View) -> frozenset[str]:
    """Return the ids of the members that only make calls."""
    return frozenset(one.id for one in view.members if one.features.get(ROLE) == CALLER and not one.has_record)


@once_per_view
def weight_of(view: View) -> int:
    """Return the number of members that count when two generations merge: those that can have actors to lose."""
    return sum(bool(member.hosts) or member.hosts_by_value for member in view.members)


def lease_quorum(view: View) -> int:
    """Return how many voters must renew a lease under the view."""
    return len(voters_of(view)) // 2 + 1


def is_quorum(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
    """Return whether the incarnations in `answers` form a quorum for deciding the next view.

    Args:
        view: The current view.
        answers: The incarnations that answered. Non-voters are ignored.
        dead: The incarnations that were proven dead before the ballot started.
    """
    return is_full(view, answers) or is_small(view, answers, dead)


def is_full(view: View, answers: Collection[Identity]) -> bool:
    """Return whether more than half of the voters answered, restarted ones included."""
    incarnations = {voter.id: voter.incarnation for voter in voters_of(view)}
    ids = {node_id for node_id, incarnation in answers if incarnation >= incarnations.get(node_id, incarnation + 1)}
    return len(ids) >= lease_quorum(view)


def is_small(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
    """Return whether half of the voters answered, not counting restarted ones, and another voter is proven dead."""
    voters = {voter.identity for voter in voters_of(view)}
    if not voters or len(voters) % 2 or voters.isdisjoint(dead):
        return False
    return len(voters.intersection(answers).difference(dead)) >= len(voters) // 2

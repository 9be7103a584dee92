"""Pure functions that define a view's voters and quorums.

The voters of a view are up to seven of its members that are not leaving. They are spread over zones and machines
(`spread.py`) if all members announce their `MACHINE`, and are otherwise the most senior. Both Paxos phases need one of
two quorums:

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

Every node must derive the same voters from a view, so a view has callers only if all its members announce a `ROLE`. A
node with a record is never a caller. If it restarts as an older release, it is therefore a real voter whenever it takes
itself for one, and the quorum that it waits for is no smaller than the real one. No such argument holds for spread
voters, so a node that announces its machine keeps its votes where older releases do not look (`storage/archive.py`).

References:
    Lamport. "Paxos Made Simple". 2001, section 2 (why any two quorums must intersect).
    docs/internals/agreement.md, "Views".
"""

from __future__ import annotations

from collections.abc import Collection

from ..features import CALLER, MACHINE, ROLE
from ..member import Identity, Member, View, once_per_view
from .spread import spread_voters

__all__ = [
    "VOTERS_MAX",
    "callers_of",
    "counts_as_voter",
    "is_full",
    "is_quorum",
    "is_small",
    "lease_quorum",
    "voters_of",
    "weight_of",
]

VOTERS_MAX = 7
"""Maximum number of voters. More would make decisions slower and hardly any safer."""


@once_per_view
def voters_of(view: View) -> tuple[Member, ...]:
    """Return the members that vote on the next view, most senior first."""
    staying = [member for member in view.members if not member.leaving]
    callers = callers_of(view)
    hosts = [member for member in staying if member.id not in callers]
    spare = [member for member in staying if member.id in callers]
    if not hosts:
        hosts = spare
        spare = []
    if _knows_machines(view):
        chosen = spread_voters(hosts, spare, VOTERS_MAX)
    else:
        chosen = (*hosts, *spare[: 1 - len(hosts) % 2])[:VOTERS_MAX]
    ids = {member.id for member in chosen}
    return tuple(member for member in staying if member.id in ids)


def counts_as_voter(view: View, who: Identity) -> bool:
    """Return whether an incarnation's votes count: it is a voter of the view, or that voter after a restart."""
    node_id, incarnation = who
    return any(voter.id == node_id and voter.incarnation <= incarnation for voter in voters_of(view))


def _knows_machines(view: View) -> bool:
    return all(MACHINE in member.features for member in view.members)


@once_per_view
def callers_of(view: View) -> frozenset[str]:
    """Return the ids of the members that only make calls."""
    if not all(ROLE in member.features for member in view.members):
        return frozenset()
    return frozenset(member.id for member in view.members if member.features[ROLE] == CALLER and not member.has_record)


@once_per_view
def weight_of(view: View) -> int:
    """Return the number of members that count when two generations merge: those that can have actors to lose.

    All members must give the same number. Beside an older release, which counts everybody but callers, so do they.
    """
    if _knows_machines(view):
        return sum(bool(member.hosts) or member.hosts_by_value for member in view.members)
    return len(view.members) - len(callers_of(view))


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

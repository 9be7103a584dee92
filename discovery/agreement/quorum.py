"""Pure functions that define a view's voters and quorums.

The voters of a view are its first seven members that are not leaving. Both Paxos phases need one of two quorums:

* *full*: more than half of the voters, counted by node id. A restarted voter that kept its record is the same voter.
* *small*: exactly half of an even number of voters, if some voter was proven dead before the ballot started. Only
  answers from the exact runs in the view count, excluding the dead runs.

A full quorum intersects any other quorum, by counting. If two small quorums were disjoint, each would contain a voter
that the other had proven dead before answering. Each of these two voters would have answered after the other died,
which is impossible. A restarted run would break this argument, and so would a proof obtained after the answers; hence
both conditions.

A lease always needs more than half of the voters, so its majority intersects both kinds of quorum.

References:
    Lamport. "Paxos Made Simple". 2001, section 2 (why any two quorums must intersect).
    docs/internals/agreement.md, "Views".
"""

from __future__ import annotations

from collections.abc import Collection

from ..member import Identity, Member, View

__all__ = ["VOTERS_MAX", "is_full", "is_quorum", "is_small", "lease_quorum", "voters_of"]

VOTERS_MAX = 7
"""Maximum number of voters. More would make decisions slower and hardly any safer."""


_cached: tuple[View | None, tuple[Member, ...]] = (None, ())
"""One-entry cache for `voters_of`, which is called repeatedly with the same view."""


def voters_of(view: View) -> tuple[Member, ...]:
    """Return the members that vote on the next view, most senior first."""
    global _cached
    known, voters = _cached
    if known is not view:
        voters = tuple([member for member in view.members if not member.leaving][:VOTERS_MAX])
        _cached = (view, voters)
    return voters


def lease_quorum(view: View) -> int:
    """Return how many voters must renew a lease under the view."""
    return len(voters_of(view)) // 2 + 1


def is_quorum(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
    """Return whether the runs in `answers` form a quorum for deciding the next view.

    Args:
        view: The current view.
        answers: The runs that answered. Non-voters are ignored.
        dead: The runs that were proven dead before the ballot started.
    """
    return is_full(view, answers) or is_small(view, answers, dead)


def is_full(view: View, answers: Collection[Identity]) -> bool:
    """Return whether more than half of the voters answered, restarted ones included."""
    runs = {voter.id: voter.incarnation for voter in voters_of(view)}
    ids = {node_id for node_id, incarnation in answers if incarnation >= runs.get(node_id, incarnation + 1)}
    return len(ids) >= lease_quorum(view)


def is_small(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
    """Return whether half of the voters answered, not counting restarted ones, and another voter is proven dead."""
    voters = {voter.identity for voter in voters_of(view)}
    if not voters or len(voters) % 2 or voters.isdisjoint(dead):
        return False
    return len(voters.intersection(answers).difference(dead)) >= len(voters) // 2

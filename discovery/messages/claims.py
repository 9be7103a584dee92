"""SWIM claims: statements about a node's status, ordered so that the newest wins.

A claim says that an incarnation, `(id, incarnation)`, is alive, suspect, dead or has left. An incarnation refutes
suspicion by raising its *refutation* counter, which no other node may raise. Claims about one node are totally ordered.
Members that have seen the same claims therefore agree regardless of arrival order, and an old claim cannot revive a
node.

DEAD can be refuted like SUSPECT, because views decide membership, not claims. A member that a view has removed returns
as a new incarnation. Only LEFT cannot be refuted.

References:
    Das, Gupta, Motivala. "SWIM". DSN 2002, section 4.2 (the order of claims).
"""

import enum
from dataclasses import dataclass


class Status(enum.IntEnum):
    """A node's status in SWIM. With equal counters, the higher value wins."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3

    @property
    def is_final(self) -> bool:
        """Whether the node is considered gone: DEAD, which can be refuted, or LEFT, which cannot."""
        return self >= Status.DEAD


@dataclass(frozen=True, slots=True)
class MemberClaim:
    """One statement about one incarnation of a node.

    Attributes:
        id: The node's id.
        address: The node's address, ``"host:port"``.
        incarnation: The incarnation's number; see `Member.incarnation`.
        refutation: How often the incarnation has refuted suspicion. Only the incarnation itself raises this.
        status: The claimed status.
        accuser: The id of the suspecting node, used to count independent accusers; otherwise empty.
    """

    id: str
    address: str
    incarnation: int
    refutation: int = 0
    status: Status = Status.ALIVE
    accuser: str = ""

    @property
    def identity(self) -> tuple[str, int]:
        """The incarnation that the claim is about."""
        return self.id, self.incarnation

    @property
    def precedence(self) -> tuple[int, bool, int, Status]:
        """The sort key among claims about the same node."""
        return self.incarnation, self.status is Status.LEFT, self.refutation, self.status

    def supersedes(self, other: MemberClaim) -> bool:
        """Return whether this claim must replace `other`, which is about the same node."""
        return self.precedence > other.precedence

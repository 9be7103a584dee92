"""The queue of claims (membership updates) to gossip, and their selection for the next datagram.

Claims are piggybacked on pings and acks, and sent in datagrams of their own each gossip interval. Each claim is sent
`retransmit_multiplier * ceil(log10(n + 1))` times. The claim sent least often goes first, so new updates overtake old
ones. A newer claim about a node replaces the queued one.

References:
    Das, Gupta, Motivala. "SWIM". DSN 2002, section 4.1.
"""

import math

from ..messages.claims import MemberClaim


def retransmit_limit(members: int, multiplier: int) -> int:
    """Return how many times a member sends each claim in a cluster of this size."""
    return multiplier * math.ceil(math.log10(members + 1))


def wire_bytes(claim: MemberClaim) -> int:
    """Return an upper bound of the bytes that a claim takes in a datagram.

    Three strings with headers of at most 5 bytes, two integers of at most 9, the status
    and the array's header.
    """
    texts = len(claim.id.encode()) + len(claim.address.encode()) + len(claim.accuser.encode())
    return texts + 3 * 5 + 2 * 9 + 2


class GossipQueue:
    """The claims that a member still has to gossip, at most one per node."""

    __slots__ = ("_order", "_waiting")

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[int, int, MemberClaim]] = {}
        self._order = 0

    def __len__(self) -> int:
        """Return the number of queued claims."""
        return len(self._waiting)

    def push(self, claim: MemberClaim) -> None:
        """Queue a claim, replacing any queued claim about the same node."""
        self._order -= 1
        self._waiting[claim.id] = (0, self._order, claim)

    def take(self, budget_bytes: int, limit: int) -> tuple[MemberClaim, ...]:
        """Return the claims for one datagram, and count one transmission for each.

        Args:
            budget_bytes: Space for claims in the datagram.
            limit: Transmissions after which a claim is dropped; see `retransmit_limit`.
        """
        taken: list[MemberClaim] = []
        # Fewest transmissions first, then newest first: `_order` decreases with each push.
        for transmissions, order, claim in sorted(self._waiting.values(), key=lambda entry: entry[:2]):
            size = wire_bytes(claim)
            if size > budget_bytes:
                continue
            budget_bytes -= size
            taken.append(claim)
            if transmissions + 1 >= limit:
                del self._waiting[claim.id]
            else:
                self._waiting[claim.id] = (transmissions + 1, order, claim)
        return tuple(taken)

"""Lifeguard's local health multiplier: how far a node trusts its own observations.

Missed acks, missed nacks and having to refute a suspicion suggest a local problem, such as a starved process, a full
queue or a dead interface. The score scales the probe interval and timeout, so a slow node waits longer before it
suspects others.

References:
    Dadgar, Phillips, Currey. "Lifeguard". 2017, section 4.1.
"""


class Health:
    """A saturating counter from 0, which is healthy, to `limit - 1`."""

    __slots__ = ("_limit", "score")

    def __init__(self, limit: int) -> None:
        """Start healthy; `limit` is the largest multiplier, at least 1."""
        self._limit = limit
        self.score = 0

    @property
    def multiplier(self) -> int:
        """The factor for the probe interval and timeout, from 1 to the limit."""
        return self.score + 1

    def worsen(self, by: int = 1) -> None:
        """Count `by` signs of trouble with this node."""
        self.score = min(self.score + by, self._limit - 1)

    def improve(self) -> None:
        """Lower the score by one after a successful probe."""
        self.score = max(self.score - 1, 0)

    def reset(self) -> None:
        """Reset the score: probes missed during a partition say nothing about the node's health afterwards."""
        self.score = 0

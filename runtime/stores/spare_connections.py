"""The rule by which a pool leaves a server's last connections to the application, which cannot wait for one.

Ten connections are *reserved*, or a quarter of the limit if that is more. The other free ones are *spare*. A pool may
always have one connection. It opens further ones only if a recent count has found spare ones, and each new connection
counts again.

Other nodes may grow at the same moment, so a pool takes only its share of the spare connections before it looks at the
next count. No I/O and no clock.
"""

import math
from typing import NamedTuple

RESERVED = 10
"""The fewest connections that stay free."""

AMPLE = 32
"""With so many spare connections, a count stays valid until the next one. A burst then does not wait for a new one."""

VALID_FOR = 1.0
"""Seconds for which any other count is valid."""


class ConnectionLimit(NamedTuple):
    """A limit of the server, the role or the database, and the connections that count against it."""

    most: int
    used: int

    @property
    def spare(self) -> int:
        """The connections that can still be opened. It is negative if some of the reserved ones are in use."""
        return self.most - self.used - max(RESERVED, self.most // 4)


class ConnectionCount(NamedTuple):
    """What a server has said about its connections.

    Attributes:
        limits: The limits that apply. There are none behind a pooler, or if the server hides them.
        of_nodes: The connections of all nodes, which have at least two each.
    """

    limits: list[ConnectionLimit]
    of_nodes: int = 0


class SpareConnections:
    """What one pool knows of its server's spare connections."""

    def __init__(self) -> None:
        self._spare = math.inf
        self._nodes = 1
        self._valid_until = math.inf

    def on_count(self, count: ConnectionCount, now: float) -> None:
        """Replace the earlier count."""
        self._spare = min((limit.spare for limit in count.limits), default=math.inf)
        self._nodes = max(1, count.of_nodes // 2)
        self._valid_until = math.inf if self._spare >= AMPLE else now + VALID_FOR

    @property
    def is_exhausted(self) -> bool:
        """Whether the latest count has found no spare connection."""
        return self._spare <= 0

    @property
    def is_overdrawn(self) -> bool:
        """Whether the latest count has found reserved connections in use."""
        return self._spare < 0

    def valid_for(self, now: float) -> float:
        """Return the seconds after which the pool should count again."""
        return max(0.0, self._valid_until - now)

    def allowed(self, now: float) -> float:
        """Return how many connections the pool may be opening at once. With 0, it needs a new count."""
        if self.is_exhausted or now >= self._valid_until:
            return 0
        return max(1.0, self._spare / self._nodes)

"""Admission control for incoming connections, applied before any byte is read.

An unauthenticated connection costs a socket and a TLS handshake of 5 ms. `Rates` limits the rate of new connections per
address. `Pending` limits concurrent handshakes, in total and per address. At that limit the oldest connection is
evicted, because legitimate peers finish within milliseconds. On an overloaded node they do not, and would evict each
other forever, so some handshakes that have begun are spared; see `to_evict`.

An attacker with many addresses must not lock the members out. The addresses of this machine and of current members are
*near*. They get a higher rate and no per-address handshake limit, since the nodes and other programs on one machine
share an address. Half of the handshake slots are reserved for them. All other addresses (*strangers*) are also subject
to one shared rate limit, so a flood delays joining nodes but not members.

At most 4,096 addresses are tracked, and those with a full token bucket are forgotten to make room. Further strangers
share one bucket. IPv6 addresses are grouped by their /64 prefix, the least that one host is assigned.
"""

import ipaddress
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass

HOSTS_MAX = 4096
"""Maximum number of addresses with a token bucket of their own."""

STRANGERS_AT_ONCE = 200
"""Burst size of the rate limit that all non-members share; large enough for a cluster that starts at once."""

_OTHERS = "others"


@dataclass(frozen=True, slots=True)
class Admission:
    """Limits on incoming connections.

    Attributes:
        timeout: Seconds allowed for a handshake, including the preamble.
        pending: Maximum number of concurrent handshakes.
        pending_each: Maximum number of concurrent handshakes from one remote non-member address.
        rate: New connections per second from one address. The burst size is twice the rate.
        local_rate: Replaces `rate` for the addresses of this machine and of members.
        strangers_rate: New connections per second from all other addresses together, with bursts of
            `STRANGERS_AT_ONCE`.
    """

    timeout: float = 3.0
    pending: int = 64
    pending_each: int = 8
    rate: float = 50
    local_rate: float = 500
    strangers_rate: float = 20


def origin_of(host: str) -> str:
    """Return the rate-limiting key of a remote host: its IPv4 address, or its IPv6 /64 network."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return _OTHERS
    if isinstance(address, ipaddress.IPv4Address):
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.ip_network((address, 64), strict=False).network_address)


class Rates:
    """A token bucket for each origin. Each new connection takes one token."""

    def __init__(self, limits: Admission) -> None:
        """Start with all buckets full."""
        self._limits = limits
        self._strangers = 0.0
        self._strangers_at = float("-inf")
        self._used: dict[str, tuple[float, float]] = {}
        """For each origin, the tokens used and the time of the last update."""

    def __len__(self) -> int:
        """Return how many origins are remembered."""
        return len(self._used)

    def takes(self, origin: str, *, is_near: bool, now: float) -> bool:
        """Return whether a new connection is allowed, and take a token if so.

        Args:
            origin: The result of `origin_of` for the remote host.
            is_near: Whether the host is this machine or a member's.
            now: The current time in seconds.
        """
        rate = self._limits.local_rate if is_near else self._limits.rate
        if origin not in self._used and len(self._used) >= HOSTS_MAX:
            self._forget(now)
            if len(self._used) >= HOSTS_MAX and not is_near:
                origin = _OTHERS
        used, at = self._used.get(origin, (0.0, now))
        used = max(used - (now - at) * rate, 0.0)
        is_taken = used + 1 <= 2 * rate and (is_near or self._takes_stranger(now))
        self._used[origin] = (used + is_taken, now)
        return is_taken

    def _takes_stranger(self, now: float) -> bool:
        """Take a token from the bucket that all non-members share, and return whether one was available."""
        used = max(self._strangers - (now - self._strangers_at) * self._limits.strangers_rate, 0.0)
        is_taken = used + 1 <= STRANGERS_AT_ONCE
        self._strangers = used + is_taken
        self._strangers_at = now
        return is_taken

    def _forget(self, now: float) -> None:
        """Drop the origins whose bucket has refilled, assuming the slower rate."""
        rate = min(self._limits.rate, self._limits.local_rate)
        for origin in [origin for origin, (used, at) in self._used.items() if used <= (now - at) * rate]:
            del self._used[origin]


def to_evict[T: Hashable](candidates: Sequence[T], has_begun: Callable[[T], bool]) -> T:
    """Return the oldest of `candidates`, sparing those in the older half whose handshake has begun.

    The spared ones can finish however many others arrive. Peers that begin and then stall hold at most half the slots.
    """
    half = len(candidates) // 2
    return next((candidate for candidate in candidates[:half] if not has_begun(candidate)), candidates[half])


class Pending[T: Hashable]:
    """A bounded set of connections whose handshake is in progress, oldest first."""

    def __init__(self, limits: Admission, has_begun: Callable[[T], bool] = lambda connection: False) -> None:
        """Create an empty set. `has_begun` returns whether this node has worked on a connection's handshake."""
        self._has_begun = has_begun
        self._limits = limits
        self._of: dict[T, tuple[str, bool]] = {}
        self._each: Counter[str] = Counter()
        self._far = 0

    def __len__(self) -> int:
        """Return the number of pending connections."""
        return len(self._of)

    def __contains__(self, connection: T) -> bool:
        """Return whether the connection is pending."""
        return connection in self._of

    def all(self) -> tuple[T, ...]:
        """Return the pending connections, oldest first."""
        return tuple(self._of)

    def add(self, connection: T, origin: str, *, is_near: bool) -> T | None:
        """Add a connection. Return the connection evicted to make room, if any, for the caller to close."""
        rivals = self._rivals(origin, is_near)
        evicted = to_evict(rivals, self._has_begun) if rivals else None
        if evicted is not None:
            self.discard(evicted)
        self._of[connection] = (origin, is_near)
        self._each[origin] += 1
        self._far += not is_near
        return evicted

    def discard(self, connection: T) -> None:
        """Remove a connection if it is present."""
        found = self._of.pop(connection, None)
        if found is not None:
            origin, is_near = found
            self._far -= not is_near
            self._each[origin] -= 1
            if not self._each[origin]:
                del self._each[origin]

    def _rivals(self, origin: str, is_near: bool) -> list[T]:
        """If a limit is reached, return the connections of which one must go: the origin's, non-members', or all."""
        if not is_near and self._each[origin] >= self._limits.pending_each:
            same = [connection for connection, of in self._of.items() if of == (origin, False)]
            if same:  # none if the origin was a member's until now
                return same
        if len(self._of) < self._limits.pending and (is_near or self._far < max(self._limits.pending // 2, 1)):
            return []
        return [connection for connection, (_, near) in self._of.items() if not near] or list(self._of)

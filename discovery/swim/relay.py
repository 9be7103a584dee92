"""The helper's side of an indirect probe: pings sent on behalf of another member.

If the target does not answer in time, the helper sends a nack (a Lifeguard extension). The nack tells the prober that
its own network works and that the target is at fault. A later ack is still forwarded.

References:
    Das, Gupta, Motivala. "SWIM". DSN 2002, section 3.1.
    Dadgar, Phillips, Currey. "Lifeguard". 2017, section 4.1.
"""

from dataclasses import dataclass

from ..messages.claims import MemberClaim
from ..profile import Profile

_NACK_SHARE = 0.8
"""Fraction of the probe timeout after which the nack is sent, early enough for the prober to count it."""


@dataclass(slots=True)
class _Relay:
    asker: MemberClaim
    seq: int
    nack_at: float | None
    ends_at: float


class Relays:
    """The relayed pings in flight, keyed by this helper's own sequence number.

    The asker of a ping is the member that requested it. Replies to the asker carry the asker's sequence number.
    """

    __slots__ = ("_profile", "_relays")

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._relays: dict[int, _Relay] = {}

    def add(self, own_seq: int, asker: MemberClaim, seq: int, now: float) -> None:
        """Record that ping `own_seq` is sent at `now` for the asker's request `seq`."""
        nack_at = now + _NACK_SHARE * self._profile.probe_timeout
        # No asker waits longer than a probe lasts at the worst health score.
        ends_at = now + self._profile.health_limit * self._profile.probe_interval
        self._relays[own_seq] = _Relay(asker, seq, nack_at, ends_at)

    def answered(self, own_seq: int) -> tuple[MemberClaim, int] | None:
        """Remove an acknowledged ping. Return its asker and the asker's sequence number, or None if it is unknown."""
        relay = self._relays.pop(own_seq, None)
        return None if relay is None else (relay.asker, relay.seq)

    def silent(self, now: float) -> list[tuple[MemberClaim, int]]:
        """Return the asker and sequence number of each nack that has become due, and drop expired pings."""
        askers: list[tuple[MemberClaim, int]] = []
        for own_seq, relay in sorted(self._relays.items()):
            if relay.nack_at is not None and now >= relay.nack_at:
                relay.nack_at = None
                askers.append((relay.asker, relay.seq))
            if now >= relay.ends_at:
                del self._relays[own_seq]
        return askers

    def next_deadline(self) -> float:
        """Return when `silent` must be called again at the latest."""
        deadlines = (relay.ends_at if relay.nack_at is None else relay.nack_at for relay in self._relays.values())
        return min(deadlines, default=float("inf"))

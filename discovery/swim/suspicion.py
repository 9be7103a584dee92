"""The suspicion timeout: how long a suspected member has to refute.

As in Lifeguard, a suspicion starts with the long timeout, which shrinks towards the short one as independent accusers
confirm it. A single observer, whose own network may be faulty, therefore waits longest.

References:
    Dadgar, Phillips, Currey. "Lifeguard". 2017, section 4.2.
"""

import math

from ..profile import Profile


def suspicion_timeout(confirmations: int, members: int, profile: Profile) -> float:
    """Return how long a member may stay suspect before it is declared dead.

    Args:
        confirmations: Independent accusers beyond the first, at least 0.
        members: Members believed alive, this one included; at least 1.
        profile: Gives the probe interval and both multipliers.

    Returns:
        Seconds from the first accusation.
    """
    assert confirmations >= 0
    assert members >= 1
    shortest = profile.suspicion_multiplier * max(1.0, math.log10(members)) * profile.probe_interval
    expected = profile.suspicion_multiplier - 2
    if members - 2 < expected:
        # Too few others to confirm: waiting for accusers who do not exist only delays.
        return shortest
    longest = profile.suspicion_max_factor * shortest
    share = math.log(confirmations + 1) / math.log(expected + 1)
    return max(shortest, longest - share * (longest - shortest))


class Suspicion:
    """The start time and the accusers of one active suspicion."""

    __slots__ = ("_accusers", "_since")

    def __init__(self, accuser: str, now: float) -> None:
        """Start the suspicion at `now`, with its first accuser."""
        self._accusers = {accuser}
        self._since = now

    def confirm(self, accuser: str) -> bool:
        """Add an accuser, and return whether the accuser is new."""
        known = accuser in self._accusers
        self._accusers.add(accuser)
        return not known

    def postpone(self, seconds: float) -> None:
        """Extend the timeout by `seconds` during which this node was paused and could not receive a refutation."""
        self._since += seconds

    def deadline(self, members: int, profile: Profile) -> float:
        """Return when the suspect will be declared dead, given the current accusers."""
        return self._since + suspicion_timeout(len(self._accusers) - 1, members, profile)

"""The rule of ``split_brain="continue"``: when a node gives up waiting for a majority. No I/O.

A node that has had no lease for ``takeover_after`` seconds leaves its generation, as it would after `ringcast
dissolve`, and founds a new one with the nodes that it still reaches. The other side of a split does the same, or still
has the majority, so both serve. When they meet again, the ordinary rules for two generations make one of them yield.

The rule applies only under a view whose members all have the setting, because any other member relies on being the only
one that runs its actors.

References:
    discovery/README.md, "Continuing without a majority".
"""

from ..features import CONTINUES
from ..member import Member, View


def continues(member: Member) -> bool:
    """Return whether a member asks to go on without a majority."""
    return CONTINUES in member.features


def all_continue(view: View) -> bool:
    """Return whether every member of a view asks to go on without a majority."""
    return all(continues(member) for member in view.members)


class MajorityWait:
    """Measures how long one node has been awake without a majority."""

    def __init__(self, lease: float, now: float) -> None:
        """Start at `now`. A gap of more than `lease` seconds between two ticks means that the process was paused."""
        self._lease = lease
        self._awake_since = now
        self._ticked_at = now

    def tick(self, now: float) -> None:
        """Record that the process is running, and restart the wait if it has been suspended since the last tick."""
        if now - self._ticked_at > self._lease:
            # A laptop that wakes up has not tried to reach the others yet, and they are probably still there.
            self._awake_since = now
        self._ticked_at = now

    def is_over(self, me: Member, view: View, seconds_without_lease: float, now: float) -> bool:
        """Return whether this node must go on without its majority now. Call `tick` first."""
        if me.leaving or not continues(me) or not all_continue(view):
            return False
        waited = min(seconds_without_lease, now - self._awake_since)
        return waited >= float(me.features[CONTINUES])

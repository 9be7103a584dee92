"""Another process that speaks under this node's id, and which of the two has to end. A pure core.

It has a copy of this node's data_dir: by a machine's image, a backup, or a volume that is mounted twice. Two voters of
one name could decide twice, and two members of one name own the same partitions, so one of them ends, and says why.

* Of two that serve the one in the larger view stays. Of two that are alone it is the one that has run for longer, for
  the other is the copy that was started later. Where a whole cluster was copied all members go by the same: by the
  addresses of their voters, or some of each would stay.
* Who does not serve gives way, but not at once: the other may be its own last process, which is just ending, or was cut
  off and finds out now that it is over. Whoever was restarted rightly is let in meanwhile, and serves.
* Where others tell of another run at another address it is asked before anything is believed: it may be such a process,
  or one that has ended. If that was a later run, for the record was replaced by an older one, this node goes on as a
  still later one, once it is certain that nobody answers.

Each asks the other as long as it answers; the answer is an `Exchange`, and how the other's lineage stands (`Meet`).
Releases that do not know of this answer with the former alone.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..messages.agreement import Meet
from ..messages.claims import Claim
from ..messages.effects import Effect, Send
from ..messages.membership import Exchange
from ..profile import Profile

__all__ = ["Namesake"]

_PATIENCE_LEASES = 3
"""Lease lengths for which who does not serve waits for the other to end, and for an answer of one that is told of."""


def _rank(standing: Meet) -> tuple[int, tuple[str, ...]]:
    """Return what all members of a view have in common; the lower stays."""
    return -standing.size, standing.voters if standing.size > 1 else ()


@dataclass(slots=True)
class _Other:
    """The other process, as it was heard last."""

    claim: Claim
    since: float
    heard_at: float
    standing: Meet | None = None


class Namesake:
    """What one node knows of another process that has its id."""

    def __init__(self, profile: Profile) -> None:
        """Know of none."""
        self._patience = _PATIENCE_LEASES * profile.lease
        self._pause = profile.lease / 2
        self._other: _Other | None = None
        self._rumour: tuple[Claim, float] | None = None
        self._ask_at = float("inf")

    def hear(self, claim: Claim, standing: Meet | None, now: float) -> bool:
        """The other one has spoken, by a connection; return whether it is a new one."""
        other = self._other
        is_new = other is None or other.claim.identity != claim.identity or other.claim.address != claim.address
        if other is None or is_new:
            other = self._other = _Other(claim, now, now)
            self._ask_at = now
        other.heard_at = now
        other.standing = standing or other.standing
        return is_new

    def hear_of(self, claim: Claim, now: float) -> None:
        """Others tell of another run of this node, at another address."""
        if self._rumour is None or self._rumour[0].incarnation < claim.incarnation:
            self._rumour = claim, now
            self._ask_at = now

    def outranks(self, me: Claim, mine: Meet | None, now: float) -> bool:
        """Return whether this node has to end, and not the other; to be asked when the other has just spoken.

        By an older word both might end, each for the other's sake.

        Args:
            me: This run.
            mine: How its lineage stands; None if it has none.
            now: Seconds.
        """
        other = self._other
        if other is None:
            return False
        theirs = other.standing if other.standing is not None and other.standing.is_serving else None
        is_older = other.claim.incarnation, other.claim.address
        if mine is not None and mine.is_serving:
            if theirs is None:
                return False
            return (*_rank(theirs), *is_older) < (*_rank(mine), me.incarnation, me.address)
        if now < other.since + self._patience:
            return False
        return theirs is not None or is_older < (me.incarnation, me.address)

    def unfounded(self, now: float) -> Claim | None:
        """Return the run of which others tell, and which does not answer; it is forgotten by this."""
        if self._rumour is None:
            return None
        claim, since = self._rumour
        heard_at = self._other.heard_at if self._other is not None else float("-inf")
        if now < max(since, heard_at) + self._patience:
            return None
        self._rumour = None
        return claim

    def tick(self, now: float) -> list[Effect]:
        """Ask whether the other is still there, and forget one that has been silent."""
        if now < self._ask_at:
            return []
        if self._other is not None and now >= self._other.heard_at + 2 * self._patience:
            self._other = None
        told_of: list[Claim] = []
        if self._other is not None:
            told_of.append(self._other.claim)
            self._other.standing = None  # it may have lost its lineage since
        told_of += [self._rumour[0]] if self._rumour is not None else []
        self._ask_at = now + self._pause if told_of else float("inf")
        return [Send(address, Exchange(True)) for address in sorted({claim.address for claim in told_of})]

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        return self._ask_at

"""The Paxos proposer, which runs ballots to decide the next view. No I/O.

A ballot asks all voters for a promise (`Prepare`) and then to accept a view (`Accept`). It proposes the view already
accepted under the highest ballot, if any, and otherwise this node's desired members. The desired members must first be
stable for a quiet period, so that one view batches many changes. The most senior live voter then starts at once. The
others wait by rank, with jitter, so that ballots rarely collide. If they keep colliding, the others wait longer.

A ballot lists the incarnations that were proven dead when it started. These proofs can make half of the voters a
quorum, and cancel the lease promises made to the dead incarnations. A later proof starts a new ballot, because a
voter's answer must not be older than the proof that makes it count.

References:
    Lamport. "Paxos Made Simple". 2001, section 2.2 (the proposer).
    docs/internals/agreement.md, "Views".
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ..member import Identity, Member, View
from ..messages.agreement import Accept, Accepted, Ballot, Nack, Prepare, Promised, Vote
from ..messages.effects import Effect, Send
from ..profile import Profile
from .proposal_turn import Proposal
from .quorum import is_quorum, voters_of

_QUIET_PERIODS_MAX = 5
"""Maximum delay of a proposal that keeps changing, in multiples of the quiet period."""

_YIELD_MAX = 8
"""The largest factor by which repeated refusals lengthen the pause of a proposer that is not the first in rank."""


@dataclass(slots=True)
class _Attempt:
    """A ballot in progress."""

    ballot: Ballot
    dead: tuple[Identity, ...]
    votes: dict[Identity, Vote | None] = field(default_factory=dict[Identity, "Vote | None"])
    value: View | None = None
    accepted: set[Identity] = field(default_factory=set[Identity])
    is_refused: bool = False


class Proposer:
    """Runs one node's ballots for the next view."""

    def __init__(self, profile: Profile, rng: random.Random, address_of: Callable[[Member], str]) -> None:
        """Start with nothing to propose. `address_of` returns a voter's current address."""
        self._profile = profile
        self._rng = rng
        self._address_of = address_of
        self._attempt: _Attempt | None = None
        self._desired: tuple[Member, ...] | None = None
        self._pending_since = 0.0
        self._due: float | None = None
        self._retry_at = 0.0
        self._counter = 0
        self._yield_factor = 1
        self.ballots = 0

    def reset(self) -> None:
        """Abandon the current ballot and any pending proposal."""
        self._attempt = self._desired = self._due = None
        self._yield_factor = 1

    def saw(self, ballot: Ballot | None) -> None:
        """Record a ballot, so that this node's next ballot is higher."""
        self._counter = max(self._counter, ballot.counter if ballot is not None else 0)

    def back_off(self, proposal: Proposal, now: float) -> None:
        """Delay this node's next ballot, to let another node's ballot finish."""
        if self._attempt is None and self._due is not None:
            self._due = max(self._due, now + self._pause(1 + (proposal.rank or 0)))

    # Timers

    def consider(self, proposal: Proposal, me: Identity, now: float) -> list[Effect]:
        """Start, retry or abandon a ballot, as the proposal requires at `now`."""
        if proposal.is_empty:
            self.reset()
            return []
        if self._attempt is not None:
            if self._is_outdated(self._attempt, proposal):
                return self._begin(proposal, me, now)
            if now >= self._retry_at:
                return self._retry(proposal, me, now)
            return []
        if self._due is None:
            self._pending_since = now
        if proposal.desired != self._desired or self._due is None:
            self._desired = proposal.desired
            self._due = self._quiet_until(proposal, now)
        return self._begin(proposal, me, now) if now >= self._due else []

    def next_deadline(self) -> float:
        """Return when `consider` must be called again at the latest."""
        if self._attempt is not None:
            return self._retry_at
        return float("inf") if self._due is None else self._due

    def _quiet_until(self, proposal: Proposal, now: float) -> float:
        assert proposal.rank is not None
        quiet_period = self._profile.settle_departure if proposal.is_departure else self._profile.settle
        due = min(now + quiet_period, self._pending_since + _QUIET_PERIODS_MAX * self._profile.settle)
        return due + self._pause(proposal.rank)

    def _pause(self, times: int) -> float:
        return times * self._profile.retry * self._rng.uniform(0.75, 1.5)

    # Ballots

    def _is_outdated(self, attempt: _Attempt, proposal: Proposal) -> bool:
        """Return whether the set of dead voters has changed since the ballot started."""
        return attempt.dead != proposal.dead

    def _begin(self, proposal: Proposal, me: Identity, now: float) -> list[Effect]:
        self._counter += 1
        self.ballots += 1
        self._attempt = _Attempt(Ballot(self._counter, *me), proposal.dead)
        self._retry_at = now + self._pause(1)
        return self._ask(self._attempt, proposal.view)

    def _retry(self, proposal: Proposal, me: Identity, now: float) -> list[Effect]:
        assert self._attempt is not None
        if self._attempt.is_refused:
            return self._begin(proposal, me, now)
        self._retry_at = now + self._pause(1)
        return self._ask(self._attempt, proposal.view)

    def _ask(self, attempt: _Attempt, view: View) -> list[Effect]:
        """Send the current phase's request to each voter that has not answered it."""
        answered = {node_id for node_id, _ in (attempt.votes if attempt.value is None else attempt.accepted)}
        request: Prepare | Accept
        if attempt.value is None:
            request = Prepare(view.lineage, view.number + 1, attempt.ballot, attempt.dead)
        else:
            request = Accept(view.lineage, view.number + 1, attempt.ballot, attempt.value, attempt.dead)
        return [Send(self._address_of(voter), request) for voter in voters_of(view) if voter.id not in answered]

    def on_promised(self, message: Promised, sender: Identity, proposal: Proposal, now: float) -> list[Effect]:
        """Count a promise, and start the second phase once a quorum has promised."""
        attempt = self._attempt
        if attempt is None or attempt.ballot != message.ballot or attempt.value is not None:
            return []
        attempt.votes[sender] = message.vote
        if not is_quorum(proposal.view, attempt.votes, attempt.dead):
            return []
        votes = [vote for vote in attempt.votes.values() if vote is not None]
        if votes:
            attempt.value = max(votes, key=lambda vote: vote.ballot).view
        elif proposal.is_empty:
            self.reset()
            return []
        else:
            attempt.value = replace(proposal.view, number=proposal.view.number + 1, members=proposal.desired)
        self._retry_at = now + self._pause(1)
        return self._ask(attempt, proposal.view)

    def on_accepted(self, message: Accepted, sender: Identity, view: View) -> View | None:
        """Count a vote; return the decided view once a quorum has accepted."""
        attempt = self._attempt
        if attempt is None or attempt.ballot != message.ballot or attempt.value is None:
            return None
        attempt.accepted.add(sender)
        return attempt.value if is_quorum(view, attempt.accepted, attempt.dead) else None

    def on_nack(self, message: Nack, proposal: Proposal, now: float) -> None:
        """Schedule a retry with a higher ballot."""
        self.saw(message.promised)
        attempt = self._attempt
        if attempt is not None and attempt.ballot == message.ballot and not attempt.is_refused:
            attempt.is_refused = True
            self._retry_at = now + self._pause(1 + (proposal.rank or 0) * self._yield_factor)
            # If a ballot takes longer than these pauses, as among nodes that lack CPU time, the proposers outbid each
            # other for ever. So all but the first wait longer each time.
            self._yield_factor = min(2 * self._yield_factor, _YIELD_MAX)

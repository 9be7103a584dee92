"""The Paxos acceptor for the next view, extended with lease promises. No I/O.

Leases add four rules. A model of the protocol failed without each of them.

* *Promise.* A voter that renewed x's lease accepts no view without x until the lease has expired, unless x is proven
  dead or has released it. An early `Accept` is held, not rejected.
* *Freeze.* A voter that was asked to accept a view without x stops renewing x until the view changes. Otherwise a view
  that omits a healthy x, once accepted by any voter, would be proposed forever and could never pass.
* *Seal.* A voter that has accepted a next view renews no lease under the current view. Otherwise a lease could start
  after the decision that ends it.
* *Carry-over.* A voter that installs a view promises every member a full lease. The previous view's voters, which may
  be other nodes, may just have renewed those leases.

Lease promises are not stored on disk, so a restarted voter accepts nothing for the duration of one promise.

References:
    Lamport. "Paxos Made Simple". 2001, section 2.2 (the acceptor).
    docs/internals/agreement.md, "Leases".
"""

from collections.abc import Collection
from dataclasses import dataclass

from ..member import Identity, View
from ..messages.agreement import Accept, Accepted, Ballot, Denial, Nack, Prepare, Promised, Vote
from ..messages.effects import Record
from ..profile import Profile
from .lease import promise_seconds


@dataclass(frozen=True, slots=True)
class Held:
    """An `Accept` that is held until the conflicting lease promises expire."""

    message: Accept
    address: str


class Voter:
    """One node's votes and promises in one generation."""

    def __init__(self, profile: Profile, view: View, now: float) -> None:
        """Start with `view` newly installed."""
        self.view = view
        self.promised: Ballot | None = None
        self.vote: Vote | None = None
        self.frozen: frozenset[Identity] = frozenset()
        self._promise = promise_seconds(profile)
        self._promises: dict[Identity, float] = {}
        self._silent_until = float("-inf")
        self._held: Held | None = None
        self.install(view, now)

    @property
    def is_sealed(self) -> bool:
        """Whether this voter has accepted a value for the next view."""
        return self.vote is not None

    def restore(self, record: Record, now: float) -> None:
        """Restore the stored votes after a restart, and accept nothing until the lost lease promises have expired."""
        self.promised = record.promised
        self.vote = record.vote
        self._promises.clear()
        self._silent_until = now + self._promise

    def roll_back(self, written: Record | None) -> None:
        """Roll back to `written`, the last record on disk, after a failed write. Later votes were never sent.

        Without this, a voter with a full disk would be sealed by a vote that it cannot send, and would renew no leases.
        """
        known = written if written is not None and written.view == self.view else Record(0)
        self.promised = known.promised
        self.vote = known.vote
        asked = [self.vote.view] if self.vote is not None else []
        asked += [self._held.message.view] if self._held is not None else []
        self.frozen = frozenset(who for view in asked for who in self._left_out(view))

    def install(self, view: View, now: float) -> None:
        """Vote on the successor of `view` from now on."""
        self.view = view
        self.promised = None
        self.vote = None
        self.frozen = frozenset()
        self._held = None
        self._carry_over(now)

    def announced(self, now: float) -> None:
        """Promise every member a lease from now on, because the row may just have given it one; see `guard.py`."""
        self._carry_over(now)

    def _carry_over(self, now: float) -> None:
        self._promises = {member.identity: now + self._promise for member in self.view.members}

    def record(self, incarnation: int) -> Record:
        """Return the state that must be on disk before this voter's next answer is sent."""
        return Record(incarnation, self.view, self.promised, self.vote)

    # Leases

    def renew(self, who: Identity, excused: Collection[Identity], now: float) -> Denial | None:
        """Promise to keep a member in the view for one lease; return None, or the reason for refusing.

        Args:
            who: The requesting incarnation, a member of the current view.
            excused: Incarnations that are proven dead or have released their lease.
            now: Current time in seconds, at which the promise starts.
        """
        if self.is_sealed:
            return Denial.SEALED
        if who in self.frozen:
            return Denial.FROZEN
        if who in excused:
            return Denial.PROVEN
        self._promises[who] = now + self._promise
        return None

    # Votes

    def prepare(self, message: Prepare) -> Promised | Nack:
        """Answer a ballot's first phase; a promise counts only once the record is on disk."""
        if self.promised is not None and message.ballot < self.promised:
            return self._refusal(message)
        self.promised = message.ballot
        return Promised(message.generation, message.number, message.ballot, self.vote)

    def accept(
        self, message: Accept, address: str, excused: Collection[Identity], now: float
    ) -> Accepted | Nack | None:
        """Answer a ballot's second phase, or return None and hold the request until `due` returns it.

        Args:
            message: The request.
            address: The reply address, kept if the request is held.
            excused: Incarnations that this node knows to be proven dead or to have released their lease.
            now: Current time in seconds.
        """
        if self.promised is not None and message.ballot < self.promised:
            return self._refusal(message)
        self.promised = message.ballot
        self._freeze(self._left_out(message.view))
        if now < self._acceptable_at(message, excused):
            self._held = Held(message, address)
            return None
        self._held = None
        self.vote = Vote(message.ballot, message.view)
        return Accepted(message.generation, message.number, message.ballot)

    def due(self, excused: Collection[Identity], now: float) -> Held | None:
        """Remove and return the held `Accept` if it can be answered now."""
        held = self._held
        if held is None or now < self._acceptable_at(held.message, excused):
            return None
        self._held = None
        return held

    @property
    def is_holding(self) -> bool:
        """Whether an `Accept` is being held."""
        return self._held is not None

    def next_deadline(self, excused: Collection[Identity]) -> float:
        """Return when the held `Accept` can be answered; infinity if there is none."""
        return float("inf") if self._held is None else self._acceptable_at(self._held.message, excused)

    def _refusal(self, message: Prepare | Accept) -> Nack:
        return Nack(message.generation, message.number, message.ballot, self.promised, ())

    def _left_out(self, view: View) -> list[Identity]:
        kept = {member.identity for member in view.members}
        return [member.identity for member in self.view.members if member.identity not in kept]

    def _freeze(self, left_out: Collection[Identity]) -> None:
        self.frozen |= set(left_out)

    def _acceptable_at(self, message: Accept, excused: Collection[Identity]) -> float:
        until = self._silent_until
        for who in self._left_out(message.view):
            if who not in excused and who not in message.dead:
                until = max(until, self._promises.get(who, float("-inf")))
        return until

"""Connects one node's `Voter` and `Proposer` to death proofs, death checks and the stored record. No I/O.

Invariants:
    * A node with a data_dir writes each promise and vote to disk before sending it.
    * An incarnation that is reachable and answers a probe is never treated as dead.
"""

import random
from collections.abc import Iterable
from dataclasses import dataclass

from ..member import Identity, View, once_per_view
from ..messages.agreement import Accept, Accepted, Alive, Denial, Nack, Prepare, Promised, Proof
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Persist, Record, Send
from ..profile import Profile
from .death_proofs import DeathProofs
from .next_view import NextViewPlanner
from .proposal_turn import Proposal, make_proposal
from .proposer import Proposer
from .quorum import voters_of
from .voter import Voter

_REPLY_TIMEOUT = 1.0
"""Seconds during which an accused member's reply is forwarded to the accuser."""


@once_per_view
def _voter_ids(view: View) -> frozenset[str]:
    return frozenset(voter.id for voter in voters_of(view))


class Voting:
    """One node's votes and proposals in one generation."""

    def __init__(
        self, profile: Profile, rng: random.Random, planner: NextViewPlanner, death_proofs: DeathProofs, now: float
    ) -> None:
        """Start voting on the successor of the planner's current view."""
        self.voter = Voter(profile, planner.view, now)
        self.proposer = Proposer(profile, rng, planner.tracker.address_of)
        self.decided: View | None = None
        self.is_view_wanted = False
        """Whether a next view is needed for a reason outside Paxos, even if the members stay the same."""
        self._planner = planner
        self._death_proofs = death_proofs
        self._death_checks = DeathChecks(profile)

    @property
    def is_voter(self) -> bool:
        """Whether the view's voters include this node, under this incarnation or an older one."""
        return self._planner.me.id in _voter_ids(self._planner.view)

    @property
    def needs_view(self) -> bool:
        """Whether this voter must drive a ballot to completion, even if another node started it.

        A sealed voter renews no leases, and a frozen member gets no renewals. If the proposer died or its last message
        was lost, no other node might ever propose the view that ends this state.
        """
        return self.voter.is_sealed or bool(self.voter.frozen) or self.is_view_wanted

    def restore(self, record: Record, now: float) -> None:
        """Restore the stored state after a restart."""
        self.voter.restore(record, now)
        self.proposer.saw(record.promised)

    def install(self, view: View, now: float) -> None:
        """Vote on the successor of `view` from now on."""
        self.decided = None
        self.is_view_wanted = False
        self.voter.install(view, now)
        self.proposer.reset()
        self._death_checks.clear()

    def renew(self, who: Identity, now: float) -> Denial | None:
        """Promise to keep a member in the view for one lease; return None, or the reason for refusing."""
        if who in self._planner.released:
            return Denial.RELEASED
        return self.voter.renew(who, self._death_proofs.proven, now)

    # Ballots

    def on_request(self, message: Prepare | Accept, sender: MemberClaim, now: float) -> list[Effect]:
        """Handle a `Prepare` or `Accept`, first probing any connected incarnation that it lists as dead."""
        self.proposer.saw(message.ballot)
        if self._planner.me.identity in message.dead:
            nack = Nack(message.generation, message.number, message.ballot, None, (self._planner.me.identity,))
            return [Send(sender.address, nack)]
        asked = {who: self._planner.address_of_incarnation(who) for who in message.dead if self._is_doubtful(who)}
        if asked:
            return self._death_checks.hold(message, sender.address, asked, now)
        return self._answer(message, sender.address, now)

    def _answer(self, message: Prepare | Accept, address: str, now: float) -> list[Effect]:
        """Adopt the ballot's uncontested death proofs, and vote."""
        for who in message.dead:
            self._death_proofs.prove(who, now)
        if message.ballot.node_id != self._planner.me.id:
            self.proposer.back_off(self._proposal(now), now)
        if isinstance(message, Prepare):
            return self._reply(address, self.voter.prepare(message))
        answer = self.voter.accept(message, address, self._excused(), now)
        return self._reply(address, answer) if answer is not None else []

    def on_answer(self, message: Promised | Accepted | Nack, sender: MemberClaim, now: float) -> list[Effect]:
        """Handle a voter's answer, and set `decided` if the answer completes the ballot."""
        if isinstance(message, Promised):
            return self.proposer.on_promised(message, sender.identity, self._proposal(now), now)
        if isinstance(message, Nack):
            for who in message.alive:
                self._death_proofs.withdraw(who, now)
            self.proposer.on_nack(message, self._proposal(now), now)
        else:
            self.decided = self.proposer.on_accepted(message, sender.identity, self._planner.view)
        return []

    # Death reports

    def on_accusation(self, who: Identity, sender: MemberClaim, now: float) -> list[Effect]:
        """Handle a report that an incarnation is dead: object if it is this one, or probe it if still connected."""
        if who == self._planner.me.identity:
            return [Send(sender.address, Alive(self._planner.view.lineage, who))]
        if self._is_doubtful(who):
            return self._death_checks.ask(
                who, self._planner.address_of_incarnation(who), self._planner.view.lineage, sender.address, now
            )
        return []

    def on_alive(self, message: Alive, now: float) -> list[Effect]:
        """Handle a report that an accused incarnation is alive."""
        self._death_proofs.withdraw(message.who, now)
        return self._death_checks.on_alive(message, now)

    def accuse(self, accused: Iterable[Identity]) -> list[Effect]:
        """Report members as dead to all other voters, including accused voters, so that they can object."""
        generation = self._planner.view.lineage
        to = [voter for voter in voters_of(self._planner.view) if voter.id != self._planner.me.id]
        in_view = [who for who in accused if self._planner.is_in_view(who)]
        return [
            Send(self._planner.tracker.address_of(voter), Proof(generation, who)) for who in in_view for voter in to
        ]

    # Timers

    def tick(self, now: float) -> list[Effect]:
        """Answer the held requests that are due, and propose a view if one is due."""
        effects: list[Effect] = []
        held = self.voter.due(self._excused(), now)
        if held is not None:
            effects += self._answer(held.message, held.address, now)
        for message, address in self._death_checks.unanswered(now):
            effects += self._answer(message, address, now)
        return effects + self.consider(now)

    def next_deadline(self) -> float:
        """Return when `tick` must be called again at the latest."""
        waiting = self.voter.next_deadline(self._excused()) if self.voter.is_holding else float("inf")
        return min(waiting, self._death_checks.next_deadline(), self.proposer.next_deadline())

    def consider(self, now: float) -> list[Effect]:
        """Recompute the proposal, and start or retry a ballot if one is due."""
        if not self.is_voter:  # it never proposes, so it need not look at each member to find out what
            self.proposer.reset()
            return []
        return self.proposer.consider(self._proposal(now), self._planner.me.identity, now)

    def _proposal(self, now: float) -> Proposal:
        return make_proposal(
            self._planner,
            self._death_proofs.proven,
            self.voter.frozen,
            now,
            needs_view=self.needs_view,
            me=self._planner.me.identity if self.is_voter else None,
        )

    # Helpers

    def persist(self, then: tuple[Send, ...] = ()) -> list[Effect]:
        """Return effects that store the voter record, if this node keeps one, and afterwards send `then`."""
        if not self._planner.me.has_record:
            return list(then)
        return [Persist(self.voter.record(self._planner.me.incarnation), then)]

    def _reply(self, address: str, answer: Promised | Accepted | Nack) -> list[Effect]:
        """Send a promise or vote once it is on disk. A `Nack` commits to nothing and is sent at once."""
        send = Send(address, answer)
        return [send] if isinstance(answer, Nack) else self.persist((send,))

    def _is_doubtful(self, who: Identity) -> bool:
        """Return whether the incarnation is still connected to this node and not proven dead."""
        return self._death_proofs.is_connected(who) and who not in self._death_proofs.proven

    def _excused(self) -> set[Identity]:
        return {*self._death_proofs.proven, *self._planner.released}


@dataclass(frozen=True, slots=True)
class _HeldRequest:
    message: Prepare | Accept
    address: str
    until: float


class DeathChecks:
    """Double-checks other nodes' reports of deaths: the pending probes, and the requests that wait for the results.

    A voter learns of a death from a `Proof` message or from the `dead` field of a ballot. If the voter is still
    connected to the accused member, it probes the member at once, and objects if a reply arrives in time. The ballot's
    request is held here until the reply or the timeout.
    """

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._accusers: dict[tuple[Identity, str], float] = {}
        self._requests: list[_HeldRequest] = []

    def clear(self) -> None:
        """Drop all pending probes and requests; called when a view is installed."""
        self._accusers.clear()
        self._requests.clear()

    def ask(self, who: Identity, at: str, generation: str, accuser: str, now: float) -> list[Effect]:
        """Probe the incarnation `who` at address `at`, on behalf of the node at address `accuser`."""
        self._accusers[who, accuser] = now + _REPLY_TIMEOUT
        return [Send(at, Proof(generation, who))]

    def hold(self, message: Prepare | Accept, address: str, asked: dict[Identity, str], now: float) -> list[Effect]:
        """Hold a ballot's request and probe the incarnations in `asked`, which the ballot lists as dead."""
        self._requests.append(_HeldRequest(message, address, now + self._profile.probe_timeout))
        return [Send(at, Proof(message.generation, who)) for who, at in sorted(asked.items())]

    def on_alive(self, message: Alive, now: float) -> list[Effect]:
        """Forward an incarnation's `Alive` to its accusers, and reject the ballots that list it as dead."""
        effects: list[Effect] = []
        for (who, accuser), until in sorted(self._accusers.items()):
            if who == message.who:
                del self._accusers[who, accuser]
                if now < until:
                    effects.append(Send(accuser, message))
        for request in tuple(self._requests):
            asked = request.message
            if message.who in asked.dead:
                self._requests.remove(request)
                nack = Nack(asked.generation, asked.number, asked.ballot, None, (message.who,))
                effects.append(Send(request.address, nack))
        return effects

    def unanswered(self, now: float) -> list[tuple[Prepare | Accept, str]]:
        """Remove and return the held requests whose probes timed out, each with its sender's address."""
        due = [request for request in self._requests if now >= request.until]
        self._requests = [request for request in self._requests if now < request.until]
        return [(request.message, request.address) for request in due]

    def next_deadline(self) -> float:
        """Return when the next held request times out."""
        return min((request.until for request in self._requests), default=float("inf"))

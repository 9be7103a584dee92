"""Deliberate bugs that the checkers must find. Each removes one rule of the agreement protocol.

`planted_nodes` and `planted_stores` cover routes, threads and stores.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from ringcast.discovery.agreement import next_view, quorum
from ringcast.discovery.agreement.next_view import Application, NextViewPlanner
from ringcast.discovery.agreement.proposal_turn import Proposal
from ringcast.discovery.agreement.proposer import Proposer
from ringcast.discovery.agreement.row_writer import ClusterRowWriter
from ringcast.discovery.agreement.voter import Voter
from ringcast.discovery.agreement.voting import Voting
from ringcast.discovery.member import Identity, Member, View
from ringcast.discovery.messages.agreement import Accept, Denial
from ringcast.discovery.messages.effects import Effect, Record
from ringcast.discovery.partitions.handoff import Handoff
from tests.simulation.world import Machine, Process, World, Write

Patch = pytest.MonkeyPatch


def no_lease_check(patch: Patch) -> None:
    def may(self: World, machine: Machine, process: Process) -> bool:
        return process.view is not None

    patch.setattr(World, "_may_act", may)
    patch.setattr(World, "_may_release", may)


def no_promise(patch: Patch) -> None:
    def acceptable_at(self: Voter, message: Accept, excused: Collection[Identity]) -> float:
        return self._silent_until

    patch.setattr(Voter, "_acceptable_at", acceptable_at)


def no_seal_and_no_carry_over(patch: Patch) -> None:
    renew: Any = Voter.renew

    def renew_sealed(self: Voter, who: Identity, excused: Collection[Identity], now: float) -> Denial | None:
        vote, self.vote = self.vote, None
        denial: Denial | None = renew(self, who, excused, now)
        self.vote = vote
        return denial

    def carry_over(self: Voter, now: float) -> None:
        self._promises.clear()

    patch.setattr(Voter, "renew", renew_sealed)
    patch.setattr(Voter, "_carry_over", carry_over)


def no_freeze(patch: Patch) -> None:
    def freeze(self: Voter, left_out: Collection[Identity]) -> None:
        return

    patch.setattr(Voter, "_freeze", freeze)


def no_drain_barrier(patch: Patch) -> None:
    def waiting(self: Handoff) -> int:
        return 0

    patch.setattr(Handoff, "_waiting", waiting)


def forgotten_fsync(patch: Patch) -> None:
    persist: Any = World._persist

    def persist_later(self: World, machine: Machine, process: Process, write: Write) -> None:
        self.perform(machine, process, write.then)
        persist(self, machine, process, Write(write.record, ()))

    patch.setattr(World, "_persist", persist_later)


def incarnation_reset(patch: Patch) -> None:
    def incarnation(self: World, wall: int, record: Record | None) -> int:
        return wall if record is None else record.incarnation

    patch.setattr(World, "_incarnation", incarnation)


def double_join(patch: Patch) -> None:
    def apply_anyone(self: NextViewPlanner, member: Member, now: float) -> bool:
        self._applications[member.id] = Application(member, now, now + 3.75 * self._profile.retry)
        return True

    def next_record(applicant: Member, listed: Member | None, removed: set[Identity]) -> Member:
        return applicant

    patch.setattr(NextViewPlanner, "apply", apply_anyone)
    patch.setattr(next_view, "_next_record", next_record)


def gate_before_batching(patch: Patch) -> None:
    def may(self: World, machine: Machine, process: Process) -> bool:
        return process.view is not None

    patch.setattr(World, "_may_release", may)


def half_without_proof(patch: Patch) -> None:
    def is_small(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
        voters = {voter.identity for voter in quorum.voters_of(view)}
        return len(voters) % 2 == 0 and len(voters.intersection(answers)) >= max(1, len(voters) // 2)

    patch.setattr(quorum, "is_small", is_small)


def restarted_incarnation_counted(patch: Patch) -> None:
    def is_small(view: View, answers: Collection[Identity], dead: Collection[Identity]) -> bool:
        voters = {voter.id for voter in quorum.voters_of(view)}
        named = {voter.identity for voter in quorum.voters_of(view)}
        if not voters or len(voters) % 2 or named.isdisjoint(dead):
            return False
        return len({node_id for node_id, _ in set(answers) - set(dead)} & voters) >= len(voters) // 2

    patch.setattr(quorum, "is_small", is_small)


def proof_after_the_votes(patch: Patch) -> None:
    def take_new_proof(self: Proposer, attempt: Any, proposal: Proposal) -> bool:
        attempt.dead = proposal.dead
        return False

    def ask_all(self: Proposer, attempt: Any, view: View) -> list[Effect]:
        votes, accepted = attempt.votes, attempt.accepted
        attempt.votes, attempt.accepted = {}, set()
        effects: list[Effect] = ask(self, attempt, view)
        attempt.votes, attempt.accepted = votes, accepted
        return effects

    ask: Any = Proposer._ask
    patch.setattr(Proposer, "_is_outdated", take_new_proof)
    patch.setattr(Proposer, "_ask", ask_all)


def listener_closed_before_the_turns_ended(patch: Patch) -> None:
    kill: Any = World.kill

    def kill_and_linger(self: World, name: str) -> None:
        process = self.machines[name].process
        if process is not None:
            self.zombies.add(process.serial)
        kill(self, name)

    patch.setattr(World, "kill", kill_and_linger)


def orphan_not_finished(patch: Patch) -> None:
    def needs_view(self: Voting) -> bool:
        return bool(self.voter.frozen)

    patch.setattr(Voting, "needs_view", property(needs_view))


def found_a_generation(patch: Patch) -> None:
    """Make each takeover found a generation, as one from a view that is not guarded does. This is no bug."""

    def may_decide_view(self: ClusterRowWriter, state: object) -> bool:
        return False

    patch.setattr(ClusterRowWriter, "_may_decide_view", may_decide_view)


PLANTED: dict[str, Callable[[Patch], None]] = {
    "2 no lease check": no_lease_check,
    "3 no promise": no_promise,
    "4 no seal and no carry-over": no_seal_and_no_carry_over,
    "5 no freeze": no_freeze,
    "6 no drain barrier": no_drain_barrier,
    "8 forgotten fsync": forgotten_fsync,
    "9 incarnation reset": incarnation_reset,
    "12 double join": double_join,
    "14 gate before batching": gate_before_batching,
    "half of the voters without proof": half_without_proof,
    "restarted incarnation counted": restarted_incarnation_counted,
    "proof after the votes": proof_after_the_votes,
    "listener closed before the turns ended": listener_closed_before_the_turns_ended,
    "orphan not finished": orphan_not_finished,
}


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Plant the bug for the duration of the block."""
    with pytest.MonkeyPatch.context() as patch:
        PLANTED[name](patch)
        yield

"""A simulated world for the agreement state machines: machines, a network, disks and clocks.

One seed determines the whole run. Gossip is not simulated: SWIM's claims are derived from which nodes can reach each
other, late and sometimes wrongly. That is cheap, and makes more mistakes than SWIM does.
"""

from __future__ import annotations

import hashlib
import heapq
import itertools
import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial

from ringcast.discovery.agreement.agreement import Agreement
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.quorum import is_quorum
from ringcast.discovery.features import CALLER, MACHINE, ROLE
from ringcast.discovery.member import Identity, Member, View
from ringcast.discovery.messages.agreement import AgreementMessage, Renew, Renewed
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.messages.effects import (
    Check,
    Depart,
    Effect,
    InstallView,
    LeaseUntil,
    Notify,
    Persist,
    Record,
    SelfFence,
    Send,
    Warn,
)
from ringcast.discovery.partitions.handoff import Drained, DrainedSeen, Handoff, HandoffEffect, Open, Tell
from ringcast.discovery.partitions.ring import HashRing
from ringcast.discovery.partitions.table import Place, Share, bits_of
from ringcast.discovery.profile import LOCAL, Profile
from tests.members import real
from tests.simulation.checkers import Checker

WALL_MS = 1_700_000_000_000
SENSE_INTERVAL = 0.25
PARTITIONS = 12
CLASS = "Actor"
TURN_INTERVAL = 0.1
UNTIL_STEP = 0.02


@lru_cache(maxsize=1024)
def _owners(node_ids: tuple[str, ...]) -> tuple[str, ...]:
    return HashRing(node_ids, PARTITIONS, 16).owners if node_ids else ("",) * PARTITIONS


def shares_of(view: View, node_id: str) -> dict[str, int]:
    """Give each member its partitions of the one class that there is."""
    owners = _owners(tuple(member.id for member in view.members if not member.leaving))
    return {CLASS: sum(1 << partition for partition, owner in enumerate(owners) if owner == node_id)}


@dataclass(slots=True)
class Write:
    """A pending disk write, and the work that waits for it."""

    record: Record
    then: tuple[Send, ...]


@dataclass(slots=True)
class Process:
    """One process of a node: the state that a crash loses."""

    core: Agreement
    handoff: Handoff
    serial: int
    who: Identity
    view: View | None = None
    lease_until: float = float("-inf")
    connections: dict[str, tuple[Identity, int]] = field(default_factory=dict[str, "tuple[Identity, int]"])
    seen: dict[str, tuple[MemberClaim, float, float]] = field(
        default_factory=dict[str, "tuple[MemberClaim, float, float]"]
    )
    claims: tuple[MemberClaim, ...] = ()
    writes: deque[Write] = field(default_factory=deque[Write])
    written: Record | None = None
    wakes_at: float = float("inf")
    is_paused: bool = False
    inbox: list[Callable[[], None]] = field(default_factory=list[Callable[[], None]])
    is_leaving: bool = False
    has_released: bool = False
    turns: dict[int, tuple[str, int]] = field(default_factory=dict[int, "tuple[str, int]"])
    opened_in: dict[int, int] = field(default_factory=dict[int, int])

    @property
    def share(self) -> Share:
        return self.handoff.shares.setdefault(CLASS, Share())


@dataclass(slots=True)
class Machine:
    """A place in the network, with a disk and a clock; at most one process runs on it."""

    name: str
    host: str
    rate: float
    offset: float
    has_disk: bool
    disk: Record | None = None
    process: Process | None = None
    is_silent: bool = False
    is_full: bool = False
    has_left: bool = False

    @property
    def address(self) -> str:
        return f"{self.host}:1"

    @property
    def is_up(self) -> bool:
        return self.process is not None and not self.is_silent


class World:
    """The simulated machines, their network and their faults."""

    def __init__(self, seed: int, *, profile: Profile = LOCAL, trusts_refusal: bool = True) -> None:
        self.rng = random.Random(seed)
        self.now = 100.0
        self.profile = profile
        self.machines: dict[str, Machine] = {}
        self._at: dict[str, str] = {}
        self.blocked: set[tuple[str, str]] = set()
        self.rejected: set[tuple[str, str]] = set()
        self.loss = 0.0
        self.duplicates = 0.0
        self.delay = 0.001
        self.late = 0.0
        self.fsync = 0.002
        self.mistakes = 0.0
        self.keepalive_limit = 2.5 * SENSE_INTERVAL, 5.0 * SENSE_INTERVAL
        self.founding = Founding()
        self.checker = Checker()
        self.drop: Callable[[str, str, object], bool] = lambda source, target, message: False
        self.messages = 0
        self.dissolved = 0
        self.zombies: set[int] = set()
        self.warnings: list[Warn] = []
        self._trusts_refusal = trusts_refusal
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._serials = itertools.count(1)
        self._trace = hashlib.blake2b(digest_size=16)

    # Machines and processes

    def add(self, name: str, *, has_disk: bool = False, drift: float = 0.0) -> Machine:
        machine = Machine(name, f"host-{name}", 1.0 + drift, self.rng.uniform(0, 1000), has_disk)
        self.machines[name] = machine
        self._at[machine.address] = name
        return machine

    def readdress(self, hosts: Mapping[str, str]) -> None:
        """Give stopped machines other addresses, which may have belonged to other machines."""
        self.note("readdress", "", sorted(hosts.items()))
        for name, host in hosts.items():
            assert self.machines[name].process is None, "a node has one address as long as it lives"
            self.machines[name].host = host
        self._at = {machine.address: name for name, machine in self.machines.items()}
        assert len(self._at) == len(self.machines), "no two machines share an address"

    def features_of(self, name: str) -> dict[str, str]:
        """Return the features of the process that starts on a machine, beside the usual ones."""
        return {}

    def start(self, name: str, founding: Founding | None = None) -> Process:
        machine = self.machines[name]
        assert machine.process is None
        serial = next(self._serials)
        self.note("start", name)
        wall = WALL_MS + int(self.now * 1000)
        record = machine.disk
        incarnation = self._incarnation(wall, record)
        if machine.has_disk:
            record = replace(record, incarnation=incarnation) if record is not None else Record(incarnation)
            machine.disk = record
        node_id = name if machine.has_disk else f"{name}.{serial}"
        features = {MACHINE: name, **self.features_of(name)}
        hosts = frozenset(() if features.get(ROLE) == CALLER else {CLASS})
        me = real(
            Member(node_id, machine.address, {}, incarnation, hosts, has_record=machine.has_disk, features=features)
        )
        core = Agreement(
            me,
            self.profile,
            random.Random(self.rng.random()),
            self.local(machine),
            founding=founding or self.founding,
            record=record,
            trusts_refusal=self._trusts_refusal,
        )
        handoff = Handoff(shares_of, self.profile, random.Random(self.rng.random()))
        process = machine.process = Process(core, handoff, serial, me.identity, written=record)
        self._sense(machine, process)
        self._later(partial(self._act, machine, process), TURN_INTERVAL)
        self._wake(machine)
        return process

    def _incarnation(self, wall: int, record: Record | None) -> int:
        return max(wall, record.incarnation + 1) if record is not None else wall

    def kill(self, name: str) -> None:
        """Kill the process. The kernel closes its sockets and refuses new connections."""
        machine = self.machines[name]
        process = machine.process
        if process is None:
            return
        self.note("kill", name)
        self._stop(machine)
        for other in self.machines.values():
            held = other.process.connections.get(name) if other.process is not None else None
            if held is not None and held[1] == process.serial and not machine.is_silent:
                self._later(partial(self._lose_connection, other, other.process, name), self._latency())

    def silence(self, name: str) -> None:
        """Remove the machine from the network, and end its process."""
        self.note("silence", name)
        self.machines[name].is_silent = True
        self._stop(self.machines[name])

    def reboot(self, name: str) -> None:
        """Bring a silenced machine back, without its process."""
        self.machines[name].is_silent = False

    def pause(self, name: str, seconds: float) -> None:
        """Pause the process. Its input is queued until it resumes."""
        process = self.machines[name].process
        if process is None or process.is_paused:
            return
        self.note("pause", name)
        process.is_paused = True
        self._later(partial(self.resume, name, process), seconds)

    def resume(self, name: str, process: Process) -> None:
        machine = self.machines[name]
        if machine.process is not process or not process.is_paused:
            return
        self.note("resume", name)
        process.is_paused = False
        waiting, process.inbox = process.inbox, []
        if self.rng.random() < 0.5:
            self._on_time(machine, process)
        for inject in waiting:
            inject()
        if machine.process is process:
            self._on_time(machine, process)

    def leave(self, name: str) -> None:
        machine = self.machines[name]
        process = machine.process
        if process is None or process.is_leaving:
            return
        self.note("leave", name)
        process.is_leaving = True

        def ask() -> None:
            self.perform(
                machine, process, process.core.change(replace(process.core.me, leaving=True), self.local(machine))
            )
            self._wake(machine)

        self._do(machine, process, ask)
        self._later(partial(self._release, machine, process), self.rng.uniform(2.0, 4.0))

    def cut(self, side: Iterable[str], *, is_one_way: bool = False) -> None:
        """Keep one side of the network from reaching the other, and back unless one-way."""
        inside = set(side)
        for one, other in itertools.permutations(sorted(self.machines), 2):
            if one in inside and other not in inside:
                self.blocked.add((one, other))
                if not is_one_way:
                    self.blocked.add((other, one))

    def reject(self, one: str, other: str) -> None:
        """Simulate a firewall between two live machines that answers with resets and refusals."""
        self.blocked |= {(one, other), (other, one)}
        self.rejected |= {(one, other), (other, one)}
        for name, peer in ((one, other), (other, one)):
            machine = self.machines[name]
            held = machine.process.connections.pop(peer, None) if machine.process is not None else None
            if held is not None and machine.process is not None:
                machine.process.core.death_proofs.ended(held[0], self.local(machine), by_peer=True)
                self._wake(machine)

    def heal(self) -> None:
        """End all network and machine faults, and resume paused processes."""
        self.note("heal", "")
        self.blocked.clear()
        self.rejected.clear()
        self.loss = self.duplicates = self.late = self.mistakes = 0.0
        self.delay, self.fsync = 0.001, 0.002
        for name, machine in self.machines.items():
            machine.is_silent = machine.is_full = False
            if machine.process is not None and machine.process.is_paused:
                self.resume(name, machine.process)

    def _stop(self, machine: Machine) -> None:
        machine.process = None
        self.checker.on_stop(machine.name)

    # Time

    def local(self, machine: Machine) -> float:
        return machine.offset + self.now * machine.rate

    def true(self, machine: Machine, local: float) -> float:
        return (local - machine.offset) / machine.rate

    def run(self, seconds: float, until: Callable[[], bool] | None = None) -> float:
        """Run until `until` holds, for at most `seconds`, and return the elapsed time."""
        began, end = self.now, self.now + seconds
        step = seconds if until is None else UNTIL_STEP
        while self.now < end:
            pause = min(end, self.now + step)
            while self._queue and self._queue[0][0] <= pause:
                self.now, _, inject = heapq.heappop(self._queue)
                inject()
            self.now = pause
            if until is not None and until():
                return self.now - began
        return seconds

    def _later(self, inject: Callable[[], None], seconds: float) -> None:
        heapq.heappush(self._queue, (self.now + seconds, next(self._order), inject))

    def _wake(self, machine: Machine) -> None:
        process = machine.process
        if process is None:
            return
        deadline = min(process.core.next_deadline(self.local(machine)), process.handoff.next_deadline())
        when = max(self.true(machine, deadline), self.now)
        if when < process.wakes_at:
            process.wakes_at = when
            self._later(partial(self._on_timer, machine, process, when), when - self.now + 1e-9)

    def _on_timer(self, machine: Machine, process: Process, when: float) -> None:
        if machine.process is process and not process.is_paused and process.wakes_at == when:
            self._on_time(machine, process)

    def _on_time(self, machine: Machine, process: Process) -> None:
        process.wakes_at = float("inf")
        self.perform(machine, process, process.core.tick(self.local(machine)))
        if machine.process is process:
            self.hand_over(machine, process, process.handoff.tick(self.local(machine)))
        self._wake(machine)

    def _do(self, machine: Machine, process: Process, inject: Callable[[], None]) -> None:
        """Run an action in the process now or, if it is paused, when it resumes."""
        if machine.process is not process:
            return
        if process.is_paused:
            process.inbox.append(inject)
        else:
            inject()

    # Effects

    def perform(self, machine: Machine, process: Process, effects: Iterable[Effect]) -> None:
        queue = deque(effects)
        # Hand-offs do not wait for excluded nodes. Record that before any partition opens.
        self.hand_over(machine, process, process.handoff.excuse(process.core.excused))
        while queue and machine.process is process:
            effect = queue.popleft()
            match effect:
                case Send(address, message) if address == machine.address:
                    queue.extend(self._hear(machine, process, message, self._claim(process)))
                case Send(address, message):
                    self._send(machine, process, address, message)
                case Persist(record, then):
                    self._persist(machine, process, Write(record, then))
                case InstallView(view):
                    process.view = view
                    self.note("view", machine.name, view.lineage, view.number)
                    self.checker.on_view(machine.name, process.who, view)
                    self.hand_over(machine, process, process.handoff.install(view, process.who, self.local(machine)))
                    member = view.member(process.who[0])
                    if member is not None and member.leaving and not process.has_released:
                        self._later(partial(self._release, machine, process), self.rng.uniform(0.0, 0.5))
                case LeaseUntil(until):
                    process.lease_until = until
                    assert process.view is not None or until == float("-inf")
                    ends = self.true(machine, until)
                    self.checker.on_lease(machine.name, process.who, process.view, self.now, ends)
                case SelfFence(why, me):
                    self.note("fence", machine.name, why)
                    process.lease_until = float("-inf")
                    process.view = None
                    process.handoff.fence()
                    for partition in process.turns:
                        process.share.leave(partition)
                    process.turns.clear()
                    process.who = me.identity
                case Check(address):
                    self._check(machine, process, address)
                case Depart():
                    self.note("depart", machine.name)
                    # A node that the others did not release keeps its record, which may be needed.
                    kept = machine.disk.view if machine.disk is not None else None
                    machine.has_left = kept is None or kept.member(process.who[0]) is None
                    self.kill(machine.name)
                case Warn():
                    self.warnings.append(effect)
                case Notify():
                    pass
                case _:
                    self.carry_out(machine, process, effect)

    def carry_out(self, machine: Machine, process: Process, effect: Effect) -> None:
        """Carry out an effect that only a richer world knows."""
        raise AssertionError(f"{effect} is not for the shell")

    def hand_over(self, machine: Machine, process: Process, effects: Iterable[HandoffEffect]) -> None:
        for effect in effects:
            match effect:
                case Tell(member, message):
                    self._send(machine, process, member.address, message)
                case Open(_, partitions):
                    assert process.view is not None
                    for partition in bits_of(partitions):
                        self.note("open", machine.name, partition)
                        process.opened_in[partition] = process.view.number

    def _act(self, machine: Machine, process: Process) -> None:
        """Begin a turn somewhere, if this node may."""
        if machine.process is not process:
            return
        self._later(partial(self._act, machine, process), TURN_INTERVAL * self.rng.uniform(0.5, 1.5))
        ready = [p for p in bits_of(process.share.open) if p not in process.turns]
        if process.is_paused or not ready or not self._may_act(machine, process):
            return
        assert process.view is not None
        partition = self.rng.choice(ready)
        assert process.share.enter(partition)
        process.turns[partition] = process.view.lineage, process.opened_in[partition]
        self._later(partial(self._end_turn, machine, process, partition), self.rng.choice((0.0, 0.01, 0.3)))

    def _may_act(self, machine: Machine, process: Process) -> bool:
        return process.core.is_serving(self.local(machine))

    def _may_release(self, machine: Machine, process: Process) -> bool:
        return process.core.is_serving(self.local(machine))

    def _end_turn(self, machine: Machine, process: Process, partition: int) -> None:
        """Let a turn's effect out, through the gate that looks at the lease again."""
        if process.is_paused:
            process.inbox.append(partial(self._end_turn, machine, process, partition))
            return
        turn = process.turns.pop(partition, None)
        if turn is None or (machine.process is not process and process.serial not in self.zombies):
            return
        if self._may_release(machine, process):
            generation, opened_in = turn
            self.checker.on_effect(machine.name, generation, partition, opened_in)
        if machine.process is process and process.share.leave(partition):
            self.hand_over(machine, process, process.handoff.emptied(self.local(machine)))
            self._wake(machine)

    def _release(self, machine: Machine, process: Process) -> None:
        if machine.process is not process or process.has_released:
            return

        def release() -> None:
            process.has_released = True
            self.perform(machine, process, process.core.release(self.local(machine)))
            self._wake(machine)

        self._do(machine, process, release)

    def _persist(self, machine: Machine, process: Process, write: Write) -> None:
        process.writes.append(write)
        self._later(partial(self._synced, machine, process), self.fsync * self.rng.uniform(0.2, 2.0))

    def _synced(self, machine: Machine, process: Process) -> None:
        if machine.process is not process or not process.writes:
            return
        if process.is_paused:
            process.inbox.append(partial(self._synced, machine, process))
            return
        write = process.writes.popleft()
        if machine.is_full:
            # A sync that fails may have written all the same.
            held = process.written
            if self.rng.random() < 0.3:
                machine.disk = write.record
            process.writes.clear()
            process.core.unwritten(held)
            self._wake(machine)
            return
        process.written = machine.disk = write.record
        self.perform(machine, process, write.then)
        self._wake(machine)

    # The network

    def reaches(self, one: str, other: str) -> bool:
        return (
            (one, other) not in self.blocked and not self.machines[one].is_silent and not self.machines[other].is_silent
        )

    def both_ways(self, one: str, other: str) -> bool:
        return self.reaches(one, other) and self.reaches(other, one)

    def _claim(self, process: Process) -> MemberClaim:
        me = process.core.me
        return MemberClaim(me.id, me.address, me.incarnation)

    def _latency(self) -> float:
        seconds = self.delay * self.rng.uniform(0.5, 2.0)
        if self.late and self.rng.random() < self.late:
            seconds += self.rng.uniform(0, 1.5)
        return seconds

    def _send(self, machine: Machine, process: Process, address: str, message: object) -> None:
        self.messages += 1
        name = self._at.get(address, "")
        copies = 2 if self.duplicates and self.rng.random() < self.duplicates else 1
        sender = self._claim(process)
        if name not in self.machines or not self.reaches(machine.name, name) or self.drop(machine.name, name, message):
            return
        for _ in range(copies):
            if not self.loss or self.rng.random() >= self.loss:
                self._later(partial(self._arrive, machine.name, name, message, sender), self._latency())

    def _arrive(self, source: str, name: str, message: object, sender: MemberClaim) -> None:
        machine = self.machines[name]
        process = machine.process
        if process is None or not self.reaches(source, name):
            return
        if process.is_paused:
            process.inbox.append(partial(self._deliver, machine, process, message, sender))
        else:
            self._deliver(machine, process, message, sender)

    def _deliver(self, machine: Machine, process: Process, message: object, sender: MemberClaim) -> None:
        if machine.process is not process:
            return
        if not isinstance(message, Renew | Renewed):
            self.note("receive", machine.name, sender.id, message)
        self.perform(machine, process, self._hear(machine, process, message, sender))
        self._wake(machine)

    def _hear(self, machine: Machine, process: Process, message: object, sender: MemberClaim) -> list[Effect]:
        if isinstance(message, Drained | DrainedSeen):
            # A report to the member that had this address before comes back. `Participant.receive` drops it too.
            if sender.identity != process.who:
                self.hand_over(machine, process, process.handoff.receive(message, sender.identity))
            return []
        assert isinstance(message, AgreementMessage)
        return process.core.receive(message, sender, self.local(machine))

    def _check(self, machine: Machine, process: Process, address: str) -> None:
        name = self._at.get(address)
        if name is not None:
            self._later(partial(self._checked, machine, process, name, address), 2 * self._latency())

    def _checked(self, machine: Machine, process: Process, name: str, address: str) -> None:
        is_rejected = (machine.name, name) in self.rejected
        if machine.process is not process or process.is_paused:
            return
        if not is_rejected and not self.both_ways(machine.name, name):
            return
        there = self.machines[name].process
        now = self.local(machine)
        if there is None or is_rejected:
            self.perform(machine, process, process.core.refused(address, now))
        elif not there.is_paused:
            self.perform(machine, process, process.core.answered(address, there.core.me.identity, now))
        self._wake(machine)

    # SWIM's claims

    def _sense(self, machine: Machine, process: Process) -> None:
        if machine.process is not process:
            return
        self._later(partial(self._sense, machine, process), SENSE_INTERVAL * self.rng.uniform(0.8, 1.2))
        if process.is_paused:
            return
        for name, other in self.machines.items():
            if name != machine.name and self.both_ways(machine.name, name):
                self._sense_one(machine, process, other)
        claims = [self._claim(process), *(self._believed(process, name) for name in sorted(process.seen))]
        if tuple(claims) != process.claims:
            process.claims = tuple(claims)
            self.perform(machine, process, process.core.believe(process.claims, self.local(machine)))
        self._wake(machine)

    def _sense_one(self, machine: Machine, process: Process, other: Machine) -> None:
        held = process.connections.get(other.name)
        there = other.process
        if held is not None and (there is None or there.serial != held[1]):
            self._lose_connection(machine, process, other.name)
            held = None
        if there is None or there.is_paused:
            return
        who = there.core.me.identity
        if held is None or held[0] != who:
            if held is not None:
                process.core.death_proofs.ended(held[0], self.local(machine), by_peer=False)
            process.connections[other.name] = who, there.serial
            process.core.death_proofs.connected(who, other.address)
        keepalive_limit = self.rng.uniform(*self.keepalive_limit)
        ignored_until = self.now + self.rng.uniform(0.2, 2.0) if self.rng.random() < self.mistakes else 0.0
        _, _, ignored = process.seen.get(other.name, (None, 0.0, 0.0))
        process.seen[other.name] = (
            MemberClaim(who[0], other.address, who[1]),
            self.now + keepalive_limit,
            max(ignored, ignored_until),
        )

    def _believed(self, process: Process, name: str) -> MemberClaim:
        claim, until, ignored = process.seen[name]
        is_dead = self.now >= until or self.now < ignored
        return replace(claim, status=Status.DEAD) if is_dead else claim

    def _lose_connection(self, machine: Machine, process: Process | None, name: str) -> None:
        if process is None or machine.process is not process or not self.both_ways(machine.name, name):
            return
        if process.is_paused:
            process.inbox.append(partial(self._lose_connection, machine, process, name))
            return
        held = process.connections.pop(name, None)
        if held is not None:
            process.core.death_proofs.ended(held[0], self.local(machine), by_peer=True)
            self._wake(machine)

    # Inspection

    def note(self, what: str, name: str, *more: object) -> None:
        self._trace.update(f"{self.now:.6f} {what} {name} {more}\n".encode())

    @property
    def trace(self) -> str:
        return self._trace.hexdigest()

    def up(self) -> list[Machine]:
        return [machine for machine in self.machines.values() if machine.is_up]

    def hopeless(self) -> list[Machine]:
        """Return the machines whose generation has permanently lost its quorum, which only an operator can know."""
        lost: list[Machine] = []
        generation_states = {m.name: m.process.core.generation_state for m in self.up() if m.process is not None}
        for machine in self.up():
            generation_state = generation_states[machine.name]
            if generation_state is None or machine.process is None:
                continue
            view = generation_state.view
            answering = [
                other.me.identity
                for other in generation_states.values()
                if other is not None and other.view.lineage == view.lineage
            ]
            ahead = any(
                other is not None and other.view.lineage == view.lineage and other.view.number > view.number
                for other in generation_states.values()
            )
            if not ahead and not is_quorum(view, answering, machine.process.core.death_proofs.proven):
                lost.append(machine)
        return lost

    def dissolve(self, machine: Machine) -> None:
        """Dissolve the generation, as an operator would."""
        process = machine.process
        assert process is not None
        self.note("dissolve", machine.name)
        self.dissolved += 1
        self.perform(machine, process, process.core.dissolve("an operator says so", self.local(machine)))
        self._wake(machine)

    def trouble(self) -> list[str]:
        """Return why the running nodes are not exactly one serving generation."""
        found: list[str] = []
        running = [(machine, machine.process) for machine in self.machines.values() if machine.process is not None]
        members = sorted(process.core.me.identity for _, process in running)
        views = {process.view for _, process in running}
        if len(views) > 1:
            found.append("several views")
        unopened = set(range(PARTITIONS))
        for _, process in running:
            unopened -= {p for p in range(PARTITIONS) if process.share.place(p) is Place.OPEN}
        if unopened:
            found.append(f"partitions {sorted(unopened)} are open nowhere")
        for machine, process in running:
            generation_state = process.core.generation_state
            if generation_state is None:
                found.append(f"{machine.name} belongs to no lineage")
            elif sorted(member.identity for member in generation_state.view.members) != members:
                view = generation_state.view
                found.append(f"{machine.name} has view {view.number} of {[m.id for m in view.members]}")
            elif generation_state.voting.needs_view:
                found.append(f"{machine.name} is sealed or frozen")
            elif not generation_state.is_serving(self.local(machine)):
                found.append(f"{machine.name} has no lease")
        return found

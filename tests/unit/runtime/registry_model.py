"""A model cluster of registry leaders and hosts that can lose, duplicate and delay messages."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from ringcast.actors.ref import SPAWNED
from ringcast.actors.supervision import PERMANENT, Restart
from ringcast.discovery.member import Member, View
from ringcast.runtime.registry.decisions import (
    Begin,
    ChooseHost,
    Effect,
    Moved,
    Reply,
    ReplyEffect,
    Stopping,
)
from ringcast.runtime.registry.leader import Leader
from ringcast.runtime.registry.leading.lifecycle import ENDS_WITH_CHILDREN
from ringcast.runtime.registry.messages import Message, from_wire, to_wire
from ringcast.runtime.registry.replicas import REPEAT
from ringcast.runtime.registry.replication.effects import SendToMember
from ringcast.runtime.registry.rows import RegistryRow, RowId
from tests.members import real


def a_row(path: str, restart: Restart = PERMANENT, *, is_named: bool = True, claim: str = "c") -> RegistryRow:
    above = path.rpartition("/")[0]
    parent = ("t:A", (SPAWNED, above)) if above else None
    return RegistryRow(("t:A", path), b"spec", restart, parent, is_named, False, claim, None, (0, 0))


def view(number: int, *ids: str, leaving: str = "") -> View:
    hosts = frozenset({"t:A"})
    members = (real(Member(node, f"{node}:1", incarnation=1, hosts=hosts, leaving=node == leaving)) for node in ids)
    return View("l", number, tuple(members))


@dataclass
class World:
    """The model's leaders and hosts. Time advances only through `pass_time`."""

    ids: tuple[str, ...]
    rng: random.Random = field(default_factory=lambda: random.Random(1))
    loss: float = 0.0
    now: float = 0.0
    view: View = field(init=False)
    members: dict[str, Leader] = field(init=False)
    running: dict[str, dict[RowId, RegistryRow]] = field(init=False)
    answers: dict[int, Reply] = field(default_factory=dict[int, Reply])
    begun: list[tuple[str, RowId]] = field(default_factory=list[tuple[str, RowId]])
    stopped: list[RowId] = field(default_factory=list[RowId])
    slow_to_stop: set[RowId] = field(default_factory=set[RowId])
    unplaceable: set[RowId] = field(default_factory=set[RowId])
    homeless: set[RowId] = field(default_factory=set[RowId])
    refused: set[RowId] = field(default_factory=set[RowId])
    children: dict[RowId, list[RowId]] = field(default_factory=dict[RowId, list[RowId]])
    token: int = 0
    wires: list[tuple[str, str, Message]] = field(default_factory=list[tuple[str, str, Message]])
    late: list[tuple[str, str, Message]] = field(default_factory=list[tuple[str, str, Message]])

    def __post_init__(self) -> None:
        self.members = {node: Leader(node) for node in self.ids}
        self.running = {node: {} for node in self.ids}
        self.install(view(1, *self.ids))

    def install(self, new: View) -> None:
        self.view = new
        living = {member.id for member in new.members}
        for node in list(self.members):
            if node not in living:
                del self.members[node], self.running[node]
        order = sorted(living)
        if self.loss:
            self.rng.shuffle(order)
        for node in order:
            core = self.members.setdefault(node, Leader(node))
            self.running.setdefault(node, {})
            self.do(node, core.install(new, self.now))
            if self.loss:
                self.deliver()  # some follow the view sooner than others

    def do(self, node: str, effects: list[Effect]) -> None:
        core = self.members[node]
        for effect in effects:
            match effect:
                case SendToMember(to, message):
                    self.wires.append((node, to, message))
                case ReplyEffect(token, reply):
                    assert token not in self.answers or isinstance(self.answers[token], Moved)
                    self.answers[token] = reply
                case ChooseHost(row, is_new):
                    if row.id in self.unplaceable and is_new:
                        self.do(node, core.unplaceable(row.id, "nobody", self.now))
                    else:
                        fit = sorted(m.id for m in self.view.members if not m.leaving)
                        host = None if row.id in self.homeless else (self.rng.choice(fit), 1)
                        self.do(node, core.placed(row.id, host, "no labels", self.now))
                case Begin():
                    self.begin(node, effect)
                case Stopping(row):
                    self.stop(node, row)
                case _:
                    pass  # the model does not follow reports of lost rows

    def stop(self, node: str, row: RegistryRow) -> None:
        """Record an order to stop. Carry it out if a parent's stop waits for it, unless the actor is `slow_to_stop`."""
        self.stopped.append(row.id)
        parent = None if row.parent_id is None else self.members[node].replicas.row(row.parent_id)
        host = self.host_of(row.id)
        is_awaited = parent is not None and parent.host == ENDS_WITH_CHILDREN
        if is_awaited and host is not None and row.id not in self.slow_to_stop:
            del self.running[host][row.id]
            self.ask(row.id, "ended", row.id, (host, 1), "stopped")

    def begin(self, node: str, order: Begin) -> None:
        core = self.members[node]
        host = order.host[0]
        there, here = self.members.get(host), core.replicas.view
        assert here is not None
        is_behind = there is not None and there.replicas.view is not None and there.replicas.view.number > here.number
        if there is None or is_behind or self.rng.random() < self.loss:
            core.unanswered(order.host)
            return
        outcomes: dict[RowId, str | None] = {}
        for row in order.rows:
            if row.id in self.refused:
                outcomes[row.id] = "not here"
                continue
            others = [other for other in self.running if other != host and row.id in self.running[other]]
            assert not others, f"{row.id} is to run on {host} and runs on {others}"
            if row.id not in self.running[host]:
                self.begun.append((host, row.id))
            self.running[host][row.id] = row
            self.children[row.id] = [child.id for child in order.children.get(row.id, ())]
            outcomes[row.id] = None
        self.do(node, core.begun(order.host, outcomes, self.now))

    def run_until_quiet(self, rounds: int = 60) -> None:
        """Deliver messages, resending lost ones, until none is in flight."""
        for _ in range(rounds):
            self.deliver()
            if not self.wires:
                self.now += REPEAT
                for node in sorted(self.members):
                    self.do(node, self.members[node].tick(self.now))
                    self.do(node, self.members[node].flush())

    def calm(self) -> None:
        """Deliver messages until the cluster has been quiet for long enough to cover all resends."""
        quiet = 0
        while quiet < 3:
            before = self.now
            self.run_until_quiet(1)
            is_quiet = not self.wires and self.now > before
            quiet = quiet + 1 if is_quiet else 0

    def deliver(self) -> None:
        """Deliver the messages in flight, some of which may be lost, delayed or duplicated."""
        for node in sorted(self.members):
            self.do(node, self.members[node].flush())
        wires, self.wires = self.wires, []
        if self.loss:
            self.rng.shuffle(wires)
            wires += [wire for wire in self.late if self.rng.random() < 0.3]
            self.late = [*self.late, *wires][-40:]
        for sender, to, message in wires:
            if to in self.members and sender in self.members and self.rng.random() >= self.loss:
                assert from_wire(to_wire(message)) == message
                self.do(to, self.members[to].receive(message, sender, self.now))

    def leader(self, row_id: RowId) -> str:
        core = next(iter(self.members.values()))
        return core.replicas.holders(a_row(row_id[1]).partition)[0]

    def ask(self, row_id: RowId, method: str, *args: object, **options: bool) -> int:
        self.token += 1
        node = self.leader(row_id)
        self.do(node, getattr(self.members[node], method)(self.token, *args, self.now, **options))
        return self.token

    def claim(self, row: RegistryRow, **options: bool) -> Reply | None:
        token = self.ask(row.id, "claim", row, **options)
        self.run_until_quiet()
        return self.answers.get(token)

    def where(self, row_id: RowId, **options: bool) -> Reply | None:
        token = self.ask(row_id, "where", row_id, **options)
        self.run_until_quiet()
        return self.answers.get(token)

    def end(self, row_id: RowId, reason: str = "stopped") -> Reply | None:
        host = next(node for node in self.running if row_id in self.running[node])
        del self.running[host][row_id]
        token = self.ask(row_id, "ended", row_id, (host, 1), reason)
        self.run_until_quiet()
        return self.answers.get(token)

    def holders_of(self, row_id: RowId) -> list[str]:
        return sorted(node for node, core in self.members.items() if core.replicas.row(row_id) is not None)

    def host_of(self, row_id: RowId) -> str | None:
        return next((node for node in sorted(self.running) if row_id in self.running[node]), None)

    def lose(self, *nodes: str) -> None:
        left = [member.id for member in self.view.members if member.id not in nodes]
        self.install(view(self.view.number + 1, *left))
        self.run_until_quiet()

"""The cores of locks and limiters under faults, a few milliseconds for each seed.

Packets are lost, repeated and reordered, views reach owners late, and former owners keep running. The agreement is
modelled by its one promise: a member leaves the view only after its lease has ended. `shared_stories` has real leases.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any

from ringcast.runtime.shared.locks.limiter_rules import Allowance, LimiterRules, LimiterState
from ringcast.runtime.shared.locks.lock_rules import LockRules, LockState, Ticket
from ringcast.runtime.shared.roll_call import MemberState, Rules


class World[R: Rules, S: MemberState](ABC):
    def __init__(self, seed: int, rules: Callable[[int], R], state: Callable[[], S]) -> None:
        self.rng = random.Random(seed)
        self._rules, self._new_state = rules, state
        self.nodes = list("abcd"[: self.rng.randint(2, 4)])
        self.states = {node: state() for node in self.nodes}
        self.incarnations = dict.fromkeys(self.nodes, 1)
        self.rates = {node: self.rng.uniform(0.995, 1.005) for node in self.nodes}
        self.view, self.number = dict(self.incarnations), 1
        self.paused: set[str] = set()
        self.owners: list[tuple[str, R]] = []
        self.network: list[Callable[[], object]] = []
        self.now = 0.0
        self.entries: list[float] = []
        self._new_owner()

    @abstractmethod
    def work(self, node: str) -> None:
        """Take one step of the application on a node that has a lease."""

    def lose(self, node: str) -> None:  # noqa: B027 - most worlds have nothing to end
        """End what needs the node's lease."""

    def clock(self, node: str) -> float:
        return ord(node) * 1000 + self.now * self.rates[node]

    def _new_owner(self) -> None:
        home, rules = self.rng.choice(sorted(self.view)), self._rules(self.number << 32 | 1)
        rules.set_members(dict(self.view), self.clock(home))
        self.owners = [*self.owners[-1:], (home, rules)]

    def _fault(self) -> None:
        node, what = self.rng.choice(self.nodes), self.rng.choice(["kill", "partition", "pause", "move"])
        if what == "pause":
            self.paused ^= {node}
            return
        self.number += 1
        if node not in self.view:
            self._rejoin(node, was_killed=what == "kill")
        elif what != "move" and len(self.view) > 1 and self.may_lose(node):
            self.lose(node)
            del self.view[node]
        if what == "move" or self.owners[-1][0] not in self.view:
            self._new_owner()

    def may_lose(self, node: str) -> bool:
        return True

    def _rejoin(self, node: str, *, was_killed: bool) -> None:
        self.incarnations[node] = self.view[node] = self.incarnations[node] + 1
        if was_killed:
            self.states[node] = self._new_state()
        else:
            self.states[node].fenced()

    def act(self, home: str, rules: R, node: str) -> None:
        """Let an owner follow the view and the time, and send to one member."""
        if rules is self.owners[-1][1] and self.rng.random() < 0.3:
            rules.set_members(dict(self.view), self.clock(home))
        if rules.deadline <= self.clock(home):
            rules.tick(self.clock(home))
        if (incarnation := rules.members.get(node)) is not None:
            packet = rules.channels[node].packet(rules.epoch) if node in rules.channels else None
            self.network.append(partial(self._arrive, home, rules, node, incarnation, packet))

    def _arrive(self, home: str, rules: R, node: str, incarnation: int, packet: list[Any] | None) -> None:
        state = self.states[node]
        if incarnation != self.incarnations[node] or node in self.paused:
            return
        if packet is not None:
            state.receive(packet, self.clock(node))
            reply = state.channel.packet(state.epoch)
            self.network.append(lambda: rules.receive(node, incarnation, reply, self.clock(home)))
        elif (answer := state.answer(rules.epoch, self.clock(node))) is not None:
            self.network.append(lambda: rules.answered(node, incarnation, answer, self.clock(home)))

    def _step(self) -> None:
        rng = self.rng
        self.now += rng.random() * 0.04
        self.act(*self.owners[0 if rng.random() < 0.25 else -1], rng.choice(self.nodes))
        while len(self.network) > rng.random() * 8:
            chance, place = rng.random(), rng.randrange(len(self.network))
            deliver = self.network[place] if chance > 0.95 else self.network.pop(place)
            if chance > 0.05:
                deliver()
        if (node := rng.choice(self.nodes)) in self.view and node not in self.paused:
            self.work(node)

    def run(self) -> None:
        for _ in range(500):
            if self.rng.random() < 0.025:
                self._fault()
            self._step()
        self.paused.clear()
        wanted, end = len(self.entries) + 5, self.now + 300
        while len(self.entries) < wanted:
            assert self.now < end, "nobody enters after the faults have ended"
            self._step()


class LockWorld(World[LockRules, LockState]):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, LockRules, LockState)
        self.places, self.has_store = self.rng.choice([1, 1, 2]), self.rng.random() < 0.5
        self.stored = 0
        self.inside: dict[Ticket, str] = {}

    def act(self, home: str, rules: LockRules, node: str) -> None:
        if rules.needs_stored_claim and self.rng.random() < 0.3:
            self.stored = max(self.stored, rules.claim) + 1
            self.network.append(partial(rules.claimed, self.stored))
        super().act(home, rules, node)

    def lose(self, node: str) -> None:
        for ticket in [ticket for ticket, holder in self.inside.items() if holder == node]:
            del self.inside[ticket]
            self.states[node].release(ticket)

    def work(self, node: str) -> None:
        state = self.states[node]
        if len(state.tickets) < 2:
            state.take("x", self.places, self.has_store, self.rng.random() < 0.1, lambda: None)
        for ticket in list(state.tickets.values()):
            if ticket.is_refused or self.rng.random() < (0.2 if ticket in self.inside else 0.01):
                self.inside.pop(ticket, None)
                state.release(ticket)
            elif ticket.fence and ticket not in self.inside:
                self.inside[ticket] = node
                assert len(self.inside) <= self.places, "blocks overlap"
                assert ticket.fence not in self.entries, "a fence was given twice"
                assert self.places > 1 or ticket.fence > max(self.entries, default=0), "a lower fence after a higher"
                self.entries.append(ticket.fence)


class LimiterWorld(World[LimiterRules, LimiterState]):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, LimiterRules, LimiterState)
        self.limit, self.period = self.rng.choice([(2, 1.0), (5, 3.0), (20, 4.0), (3, 12.0), (20, 30.0)])

    def may_lose(self, node: str) -> bool:
        return node != "a"  # the count is kept in memory, so some member has to survive

    def work(self, node: str) -> None:
        state = self.states[node]
        allowance = state.allowances.setdefault("x", Allowance(lambda: None))
        if self.rng.random() < 0.1:
            state.give_back("x")
        elif not allowance.left:
            state.want("x", self.limit, self.period, 2)
        else:
            allowance.left -= 1
            assert len(self.entries) < self.limit or self.now - self.entries[-self.limit] >= self.period, "over limit"
            self.entries.append(self.now)


def run_locks(seed: int) -> None:
    LockWorld(seed).run()


def run_limiters(seed: int) -> None:
    LimiterWorld(seed).run()

"""The state machines of presence against a model, over a network that loses, repeats and reorders packets."""

from __future__ import annotations

import copy
from collections.abc import Callable
from random import Random

import pytest

from ringcast.runtime.shared.presence import owner_rules
from ringcast.runtime.shared.presence.member_rules import EntryPhase, LocalEntry, PresenceState
from ringcast.runtime.shared.presence.messages import ALL
from ringcast.runtime.shared.presence.owner_rules import PresenceRules
from ringcast.runtime.shared.presence.roster import RosterReader

NAMES = ("x", "y")
NODES: tuple[str, ...] = ("a", "b", "c")


def ignore() -> None:
    pass


class ModelReader:
    """Applies the changes that it takes, and insists that each of them is one."""

    def __init__(self, state: PresenceState, name: str) -> None:
        self.state = state
        self.name = name
        self.place = RosterReader(ignore)
        self.roster = state.watch(name, self.place)
        self.seen: dict[str, bytes] = {}

    def read(self) -> None:
        if not (self.roster.is_loaded and self.place.has_news):
            return
        for id, packed in self.roster.take(self.place).items():
            assert packed != self.seen.get(id)
            if packed is None:
                del self.seen[id]
            else:
                self.seen[id] = packed


class PresenceWorld:
    """An owner and its members. Each packet is a function that delivers it."""

    def __init__(self) -> None:
        self.states = {node: PresenceState() for node in NODES}
        self.incarnations = dict.fromkeys(NODES, 1)
        self.entries: list[tuple[PresenceState, LocalEntry]] = []
        self.readers: list[ModelReader] = []
        self.packets: list[Callable[[], object]] = []
        self.owner = PresenceRules(0)
        self.replace_owner()

    def replace_owner(self) -> None:
        self.owner = PresenceRules(self.owner.epoch + 1)
        self.owner.set_members(dict(self.incarnations), 0)

    def rejoin(self, node: str) -> None:
        self.incarnations[node] += 1
        self.states[node].fenced()
        self.owner.set_members(dict(self.incarnations), 0)

    def send(self, node: str) -> None:
        """Send what the owner and a member have for each other now."""
        owner = self.owner
        state = self.states[node]
        incarnation = self.incarnations[node]

        def call_the_roll() -> None:
            answer = copy.deepcopy(state.answer(owner.epoch, 0)) if self.incarnations[node] == incarnation else None
            if answer is not None:
                self.packets.append(lambda: owner.answered(node, incarnation, answer, 0))

        if node not in owner.channels:
            self.packets.append(call_the_roll)
        elif owner.is_open:
            notices = copy.deepcopy(owner.packet_for(node))
            requests = copy.deepcopy(state.channel.packet(state.epoch))
            self.packets.append(lambda: self.incarnations[node] == incarnation and state.receive(notices, 0))
            self.packets.append(lambda: owner.receive(node, incarnation, requests, 0))

    def settle(self) -> None:
        for _ in range(8):
            for node in NODES:
                self.send(node)
            while self.packets:
                self.packets.pop(0)()

    def enter(self, node: str, name: str) -> LocalEntry:
        entry = LocalEntry(name, str(len(self.entries)), b"0", ignore)
        self.entries.append((self.states[node], entry))
        self.states[node].add(entry)
        return entry

    def step(self, rng: Random) -> None:
        node = rng.choice(NODES)
        [action] = rng.choices(
            ["send", "deliver", "enter", "entry", "watch", "reader", "move", "rejoin"], [25, 50, 6, 12, 3, 8, 0.5, 0.5]
        )
        if action == "send":
            self.send(node)
        elif action == "deliver" and self.packets:
            packet = self.packets.pop(rng.randrange(len(self.packets)))
            if rng.random() < 0.9:
                packet()
            if rng.random() < 0.1:
                self.packets.append(packet)
        elif action == "enter":
            self.enter(node, rng.choice(NAMES))
        elif action == "entry" and self.entries:
            self._use_entry(*rng.choice(self.entries[-8:]), rng)
        elif action == "watch":
            self.readers.append(ModelReader(self.states[node], rng.choice(NAMES)))
        elif action == "reader" and self.readers:
            reader = rng.choice(self.readers)
            reader.read()
            if rng.random() < 0.35:
                self.readers.remove(reader)
                reader.state.unwatch(reader.name, reader.place)
        elif action == "move":
            self.replace_owner()
        elif action == "rejoin":
            self.rejoin(node)

    def _use_entry(self, state: PresenceState, entry: LocalEntry, rng: Random) -> None:
        if rng.random() < 0.4:
            state.remove(entry)
        elif entry.phase is EntryPhase.APPLYING:
            entry.phase = EntryPhase.PRESENT  # Its `enter` stops waiting.
        else:
            state.set_value(entry, rng.choice([b"0", b"1"]))


@pytest.mark.parametrize("seed", range(20))
def test_readers_end_up_with_the_running_entries(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owner_rules, "ENTRIES_MAX", 4 if seed % 2 else 1000)
    rng = Random(seed)
    world = PresenceWorld()
    for _ in range(3):
        for _ in range(250):
            world.step(rng)
        world.settle()
        running = [entry for _, entry in world.entries if entry.phase is not EntryPhase.ENDED]
        assert all(entry.phase is EntryPhase.PRESENT for entry in running)
        for reader in world.readers:
            reader.read()
            assert reader.seen == {entry.id: entry.packed for entry in running if entry.name == reader.name}

    for state, entry in world.entries:
        state.remove(entry)
    for reader in world.readers:
        reader.state.unwatch(reader.name, reader.place)
    world.settle()
    assert (world.owner.entries, world.owner.watchers) == ({}, {})
    assert not any(state.is_in_use or state.unsent for state in world.states.values())


def test_a_member_that_is_far_behind_gets_all_entries_instead_of_the_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owner_rules, "ENTRIES_MAX", 4)
    world = PresenceWorld()
    ModelReader(world.states["a"], "x")
    world.settle()
    for number in range(20):
        change: list[object] = ["change", "x", {str(number - 1): None, str(number): b"0"}, []]
        world.owner.receive("b", 1, [world.owner.epoch, 0, number, [change]], 0)
    assert world.owner.packet_for("a")[-1] == [[ALL, "x", 1, {"19": b"0"}]]

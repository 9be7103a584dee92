"""Told actors start inline, and keep the rules of order and fairness that hold for turns from a mailbox."""

from __future__ import annotations

import asyncio
import random
import time
from collections import defaultdict
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import Actor, Fatal, Node, handler, tell, using
from ringcast.runtime.activation.told import FOLLOWERS
from ringcast.testing import cluster, run
from tests.unit.runtime.places import Place, eventually

colour: ContextVar[str] = ContextVar("colour", default="none")


@dataclass
class TellLog:
    """What the actors of one test have done."""

    events: list[Any] = field(default_factory=list[Any])
    turns: int = 0
    is_over: bool = False


log = TellLog()


@pytest.fixture(autouse=True)
def _new_log() -> None:  # pyright: ignore[reportUnusedFunction]
    vars(log).update(vars(TellLog()))


class Teller(Actor, mailbox=4):
    async def note(self, what: object) -> None:
        log.events.append(what)

    async def pass_on(self, other: Teller) -> None:
        colour.set("red")
        await tell(other.note_colour)
        log.events.append("the sender returns")

    async def note_colour(self) -> None:
        log.events.append(colour.get())

    async def bounce(self, other: Teller, cpu_seconds: float) -> None:
        log.turns += 1
        until = time.thread_time() + cpu_seconds
        while time.thread_time() < until:
            pass
        if not log.is_over:
            await tell(other.bounce, self.context.me, cpu_seconds)

    async def fail(self) -> None:
        raise Fatal("broken")

    async def on_stop(self, reason: str) -> None:
        log.events.append(reason)


async def test_a_target_runs_after_its_sender_and_in_a_clean_context(here: Place) -> None:
    sender, target = here.node.ref(Teller, "sender"), here.node.ref(Teller, "target")
    await asyncio.gather(sender.note(1), target.note(2))
    log.events.clear()
    await tell(sender.pass_on, target)
    assert log.events == []
    await eventually(lambda: len(log.events) == 2)
    assert log.events == ["the sender returns", "none"]


@pytest.mark.parametrize(("cpu_seconds", "most_turns"), [(0, FOLLOWERS + 2), (0.001, 5), (0.005, 2)])
async def test_two_actors_that_tell_each_other_leave_the_loop_to_others(
    here: Place, cpu_seconds: float, most_turns: int
) -> None:
    """Timers, sockets and other actors get their turn in each iteration of the loop, so that must stay short."""
    one, other = here.node.ref(Teller, "one"), here.node.ref(Teller, "other")
    await tell(one.bounce, other, cpu_seconds)
    try:
        for _ in range(20):
            before = log.turns
            await asyncio.sleep(0)
            assert log.turns - before <= most_turns
        assert log.turns >= 10

        await tell(here.node.ref(Teller, "third").note, "third")
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert log.events == ["third"]
    finally:
        log.is_over = True


async def test_a_tell_that_fails_inline_fails_its_actor_and_spares_the_next(here: Place) -> None:
    failing, sound = here.node.ref(Teller, "failing"), here.node.ref(Teller, "sound")
    await asyncio.gather(failing.note(1), sound.note(2))
    await tell(failing.fail)
    await tell(sound.note, 3)
    await eventually(lambda: "failed" in log.events)
    assert 3 in log.events


class Unstartable(Actor):
    def __init__(self) -> None:
        raise ValueError("no device")

    async def note(self) -> None:
        pass


async def test_a_tell_to_an_actor_that_cannot_start_becomes_a_dead_letter(here: Place) -> None:
    await tell(here.node.ref(Unstartable, "one").note)
    await eventually(lambda: bool(list(here.node.dead_letters)))
    (letter,) = here.node.dead_letters
    assert letter.method == "note"
    assert "could not be started: ValueError: no device" in letter.reason


class Door(Actor):
    def __init__(self) -> None:
        self._is_open = False

    async def set_open(self, is_open: bool) -> None:
        self._is_open = is_open

    async def close_other(self, other: Door) -> None:
        await tell(other.set_open, False)

    @handler(background=True)
    async def is_open_when_woken(self) -> bool:
        log.events.append("waiting")
        await self.context.until(lambda: self._is_open)
        return self._is_open


async def test_a_woken_waiter_runs_before_a_told_turn_changes_the_state(here: Place) -> None:
    door, closer = here.node.ref(Door, "door"), here.node.ref(Door, "closer")
    await closer.set_open(False)
    waiting = asyncio.ensure_future(door.is_open_when_woken())
    await eventually(lambda: log.events == ["waiting"])

    # With a timeout, the first message runs in a task. The told turns follow it in the same iteration of the loop.
    await tell(using(door, timeout=100).set_open, True)
    await tell(closer.close_other, door)
    assert await waiting


class Relay(Actor, mailbox=8):
    """Handles a tree of messages. Each has its sender, its number among those to this actor, and further messages."""

    def __init__(self) -> None:
        self._sent: dict[int, int] = defaultdict(int)
        self._is_in_turn = False

    async def take(self, sender: object, number: int, seed: int, depth: int) -> None:
        assert not self._is_in_turn
        self._is_in_turn = True
        log.events.append((sender, self.context.key, number))
        rng = random.Random(seed)
        for _ in range(rng.choice([0, 1, 1, 2]) if depth else 0):
            # Only towards higher keys, so that full mailboxes cannot wait for each other.
            await send(self.context, self.context.key, self._sent, rng, rng.randint(1, 3) + self.context.key, depth - 1)
        if rng.random() < 0.2:
            await asyncio.sleep(rng.choice([0, 0.01]))
        self._is_in_turn = False

    @handler(read_only=True)
    async def read(self) -> None:
        assert not self._is_in_turn
        await asyncio.sleep(0.005)


async def send(origin: Any, sender: object, sent: dict[int, int], rng: random.Random, key: int, depth: int) -> None:
    """Send the next numbered message to an actor, in one of the ways that start its turn differently."""
    target = origin.ref(Relay, key)
    sent[key] += 1
    log.turns += 1
    arguments = sender, sent[key], rng.getrandbits(32), depth
    way = rng.random()
    if way < 0.1:
        await target.take(*arguments)
    elif way < 0.2:
        await tell(using(target, timeout=100).take, *arguments)
    else:
        await tell(target.take, *arguments)
    if rng.random() < 0.1:
        await tell(target.read)


@pytest.mark.parametrize("seed", range(4))
def test_each_message_is_handled_once_and_in_its_senders_order(seed: int) -> None:
    async def use(node: Node) -> None:
        rng = random.Random(seed)
        sent: dict[int, int] = defaultdict(int)
        for _ in range(40):
            await send(node, "outside", sent, rng, rng.randrange(3), depth=5)
            if rng.random() < 0.5:
                await asyncio.sleep(rng.choice([0, 0.02]))
        await asyncio.sleep(5)
        assert not list(node.dead_letters)

    async def story() -> None:
        async with cluster(1 + seed % 2) as c:
            await c.node(0).run(use)

    run(story, seed)
    assert len(log.events) == log.turns
    last: dict[object, int] = defaultdict(int)
    for sender, key, number in log.events:
        assert number == last[sender, key] + 1
        last[sender, key] = number

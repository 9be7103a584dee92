"""Generated programs give the same results with and without ``isolated=True``.

A program is a list of steps, each of which calls one actor with a script, or causes a fault. A script is data, which
`Interpreter` runs. It saves its state as a checkpoint, so that the results do not depend on where a key is placed.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from contextvars import ContextVar
from random import Random
from typing import Any

import pytest

from ringcast import (
    Actor,
    Backoff,
    Context,
    Fatal,
    Node,
    OneForOne,
    handler,
    props,
    submit,
    tell,
    using,
)
from ringcast.testing import Cluster, cluster, run

Script = list[list[Any]]
"""Instructions, each a verb followed by its arguments."""

KEYS = 3
"""The number of keyed actors. One more is spawned."""

TIMER_SECONDS = 2.0
"""Longer than any script takes, so that a timer never races with the end of its activation."""

TIRELESS = OneForOne(max_restarts=10_000, backoff=Backoff(0.01, factor=1))

user = ContextVar("user", default="")


class Spoilt(Exception):
    """Is listed in ``restart_on``."""


ERRORS: dict[str, type[BaseException]] = {"plain": KeyError, "fatal": Fatal, "listed": Spoilt, "exit": SystemExit}


class Interpreter:
    context: Context

    def __init__(self) -> None:
        self._turns = 0
        self._timer: Any = None

    async def on_start(self) -> None:
        self._saved = await self.context.last_checkpoint({"sum": 0, "told": 0, "ticks": 0, "failed": 0, "ended": 0})

    async def on_stop(self, reason: str) -> None:
        if reason in ("failed", "ended"):
            await self._add(reason, 1)

    async def _add(self, name: str, amount: int) -> int:
        self._saved[name] += amount
        await self.context.checkpoint(self._saved)
        return int(self._saved[name])

    async def note(self, name: str, amount: int) -> None:
        await self._add(name, amount)

    @handler(read_only=True)
    async def state(self) -> Any:
        return self._saved

    @handler(timeout=0.05)
    async def linger(self) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await self._add("sum", 1000)

    async def items(self, count: int, fails: bool) -> AsyncIterator[int]:
        for number in range(count):
            yield number
        if fails:
            raise KeyError(count)

    async def play(self, script: Script, peers: list[Any]) -> list[Any]:
        self._turns += 1
        return [await self._do(peers, *instruction) for instruction in script]

    async def _do(self, peers: list[Any], *instruction: Any) -> Any:
        context = self.context
        match instruction:
            case ["add", amount]:
                return await self._add("sum", amount)
            case ["look"]:
                return context.key, self._turns, user.get(), peers.index(context.me), context.caller
            case ["large", size]:
                return bytes(size)
            case ["sleep", seconds]:
                await asyncio.sleep(seconds)
            case ["block", seconds]:
                time.sleep(seconds)  # noqa: ASYNC251
            case ["raise", kind]:
                raise ERRORS[kind](kind)
            case ["user", name]:
                user.set(name)
            case ["stop"]:
                await context.stop(context.me)
            case ["enter", value]:
                return await context.enter(contextlib.nullcontext(value))
            case ["timer", amount]:
                self._timer = context.after(TIMER_SECONDS, self.note, "ticks", amount)
            case ["cancel"] if self._timer is not None:
                self._timer.cancel()
            case ["tell", peer, amount]:
                await tell(peers[peer].note, "told", amount)
            case ["ask", peer, script]:
                return await outcome(peers[peer].play(script, peers))
            case ["misfit", peer]:
                return await outcome(peers[peer].play())
            case ["gather", peer, amounts]:
                asks = [outcome(peers[peer].play([["add", amount]], peers)) for amount in amounts]
                return len(await asyncio.gather(*asks))
            case ["linger", peer]:
                return await outcome(using(peers[peer], timeout=5).linger())
            case ["stream", peer, count, fails, taken]:
                return await outcome(first_items(peers[peer].items(count, fails), taken))
            case _:
                pass
        return None


class Together(Interpreter, Actor, supervision=TIRELESS, restart_on=(Spoilt,)): ...


class Apart(Interpreter, Actor, supervision=TIRELESS, restart_on=(Spoilt,), isolated=True): ...


async def outcome(call: Any) -> Any:
    try:
        return await call
    except Exception as error:
        return type(error).__name__


async def first_items(items: Any, count: int) -> list[int]:
    taken: list[int] = []
    async with contextlib.aclosing(items):
        async for item in items:
            taken.append(item)
            if len(taken) == count:
                break
    return taken


def generate_script(rng: Random, depth: int, *, has_timers: bool) -> Script:
    def instruction() -> list[Any]:
        peer = rng.randrange(KEYS + 1)
        choices: list[list[Any]] = [
            ["add", rng.randrange(100)],
            ["look"],
            ["look"],
            ["large", rng.choice([10, 100_000])],
            ["sleep", rng.choice([0, 0.01])],
            ["block", 0.005],
            ["user", rng.choice("xyz")],
            ["enter", rng.randrange(9)],
            ["tell", peer, rng.randrange(100)],
            ["misfit", peer],
            ["gather", peer, [1, 2, 3]],
            ["linger", peer],
            ["stream", peer, rng.choice([0, 3, 50]), rng.random() < 0.3, rng.choice([1, 99])],
            rng.choice([["stop"], ["raise", rng.choice(list(ERRORS))]]),
        ]
        choices += [["timer", rng.randrange(100)], ["cancel"]] * has_timers
        if depth and rng.random() < 0.3:
            return ["ask", peer, generate_script(rng, depth - 1, has_timers=has_timers)]
        return rng.choice(choices)

    return [instruction() for _ in range(rng.randint(1, 4))]


async def find_peers(node: Node, cls: Any) -> list[Any]:
    spawned = await node.spawn(props(cls), "spawned")
    return [*(node.ref(cls, key) for key in range(KEYS)), spawned]


async def take_step(node: Node, cls: Any, rng: Random, *, has_timers: bool) -> list[Any]:
    """Run a script, by a tell or an ask, and return its outcome and the state of each actor when all is quiet."""
    peers = await find_peers(node, cls)
    script = generate_script(rng, 2, has_timers=has_timers)
    target = rng.choice(peers)
    with user.set(rng.choice("ab")):
        is_told = has_timers and rng.random() < 0.2
        result = await outcome(tell(target.play, script, peers) if is_told else target.play(script, peers))
    if has_timers:
        await asyncio.sleep(3 * TIMER_SECONDS)
    return [script, result, *[await peer.state() for peer in peers]]


async def cause_fault(nodes: Cluster, cls: Any, rng: Random) -> Any:
    """Disturb the node of an actor in the middle of a call, and return the outcome of that call."""
    fault = rng.choice(["kill", "partition", "leave"])
    key = rng.randrange(KEYS)
    victim = nodes.owner(nodes.ref(cls, key))
    caller = next(node for node in nodes.running if node is not victim)

    async def call(node: Node) -> Any:
        target = using(node.ref(cls, key), timeout=120)
        return await outcome(
            submit(target.play, [["add", 1], ["sleep", 5 if fault == "leave" else 100], ["add", 2]], [])
        )

    calling = asyncio.create_task(caller.run(call))
    await asyncio.sleep(1)
    if fault == "partition":
        await nodes.partition([victim], [node for node in nodes.running if node is not victim])
        result = await calling
        await asyncio.sleep(30)
        await nodes.heal()
    else:
        await (nodes.kill(victim) if fault == "kill" else nodes.leave(victim))
        result = await calling
        await nodes.start(victim)
    await nodes.settled()
    await asyncio.sleep(10)

    # Which of the other actors were on that node depends on the class's name, so all of them start afresh.
    async def restart_all(node: Node) -> None:
        for peer in await find_peers(node, cls):
            await peer.play([["stop"]], [])

    await nodes.running[0].run(restart_all)
    return fault, result


def play_simulated(cls: Any, seed: int, steps: int, fault_chance: float) -> list[Any]:
    async def story() -> list[Any]:
        rng = Random(seed)
        results: list[Any] = []
        async with cluster(3, carry=[user]) as nodes:
            for _ in range(steps):
                if rng.random() < fault_chance:
                    results.append(await cause_fault(nodes, cls, rng))
                node = rng.choice(nodes.running)
                results.append(await node.run(lambda node: take_step(node, cls, rng, has_timers=True)))
        return results

    return run(story, seed, limit=10_000)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_keyword_changes_no_result(seed: int) -> None:
    assert play_simulated(Apart, seed, 25, 0) == play_simulated(Together, seed, 25, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_the_keyword_changes_no_result_under_faults(seed: int) -> None:
    assert play_simulated(Apart, seed, 8, 0.4) == play_simulated(Together, seed, 8, 0.4)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1))
async def test_the_keyword_changes_no_result_on_real_processes(seed: int) -> None:
    async def play(cls: Any) -> list[Any]:
        rng = Random(seed)
        async with Node(listen="127.0.0.1:0", discovery=[], carry=[user]) as node:
            return [await take_step(node, cls, rng, has_timers=False) for _ in range(25)]

    assert await play(Apart) == await play(Together)

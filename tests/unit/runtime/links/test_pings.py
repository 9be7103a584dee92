"""An ask that begins `ping_after` or more after a replica has vanished gets its answer, and none runs twice."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    Actor,
    CallError,
    CallTimeout,
    DurableActor,
    MailboxFull,
    Node,
    NodeConfig,
    submit,
    tell,
    using,
)
from ringcast.runtime.links.peers import PeerConnections
from ringcast.testing import Cluster, Quality, cluster, run, simulated

KEYS = range(12)
STORE: dict[str, Any] = {"split_brain": "store"}
WIRE = 0.005
"""Seconds that a frame may be on its way, or a turn be busy with a save."""

ran = Counter[object]()


class Note(Actor, name="vanishing.Note"):
    def __init__(self) -> None:
        self.seen: list[object] = []

    async def add(self, token: object, ballast: bytes = b"") -> object:
        ran[token] += 1
        self.seen.append(token)
        return token

    async def relay(self, key: int, token: object) -> object:
        return await self.context.ref(Ledger, key).add(token)

    async def items(self, token: object) -> AsyncIterator[object]:
        ran[token] += 1
        yield token

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def all(self) -> list[object]:
        return self.seen


class Ledger(DurableActor[int], name="vanishing.Ledger"):
    async def add(self, token: object) -> object:
        ran[token] += 1
        self.state += 1
        return token


def keys_of(c: Cluster, number: int, cls: type[Actor] = Note) -> list[int]:
    return [key for key in range(60) if c.owner(c.ref(cls, key)) is c.node(number)]


async def failures_after_the_loss(seed: int, ping_after: float) -> list[float]:
    """Make random calls while half of the nodes vanish. Return how long after the loss each failed one has begun."""
    rng, began, failed = random.Random(seed), dict[object, float](), list[object]()
    size, pause = rng.choice((2, 2, 4)), rng.choice((0.002, 0.02, 0.2))
    ran.clear()

    async def one_call(node: Node, token: int, own: int) -> None:
        note, kind, key = node.ref(Note, rng.choice(KEYS)), rng.randrange(5), rng.choice(KEYS)
        began[token] = c.now
        try:
            match kind:
                case 0:
                    assert await note.add(token) == token
                case 1:
                    assert await note.add(token, bytes(100_000)) == token
                case 2:
                    assert await node.ref(Ledger, key).add(token) == token
                case 3:
                    assert await node.ref(Note, own).relay(key, token) == token
                case _:
                    assert [item async for item in note.items(token)] == [token]
        except CallError as error:
            assert error.certainty is MAYBE_EXECUTED  # noqa: PT017  most calls raise nothing
            failed.append(token)

    async def calls(node: Node) -> None:
        made = list[asyncio.Future[None]]()
        for token in range(60):
            made.append(asyncio.ensure_future(one_call(node, token, rng.choice(own))))
            await asyncio.sleep(rng.uniform(0, 2 * pause))
        await asyncio.gather(*made)

    async with cluster(size, config=NodeConfig(ping_after=ping_after), **STORE) as c:
        own, lost, is_cut = keys_of(c, -1), range(size // 2), rng.random() < 0.3
        await asyncio.gather(*(c.node(-1).ref(Note, key).all() for key in range(60)))
        calling = asyncio.ensure_future(c.node(-1).run(calls))
        await asyncio.sleep(rng.uniform(0, 30 * pause))
        lost_at = c.now
        if is_cut:  # they run on, and would handle what reaches them
            await c.cut_store(*lost)
            await c.partition(lost, range(size // 2, size))
        else:
            await asyncio.gather(*(c.power_off(number) for number in lost))
        await calling
    assert all(ran[token] == 1 or (token in failed and not ran[token]) for token in began)
    return [began[token] - lost_at for token in failed]


@pytest.mark.parametrize("ping_after", [0.0, NodeConfig().ping_after])
@pytest.mark.parametrize("seed", [*range(1), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 20))])
def test_only_a_call_that_begins_at_the_moment_of_the_loss_fails(seed: int, ping_after: float) -> None:
    assert max(run(lambda: failures_after_the_loss(seed, ping_after), seed=seed), default=0.0) <= ping_after + WIRE


def test_without_pings_later_calls_fail() -> None:
    assert max(run(lambda: failures_after_the_loss(0, math.inf))) > 0.1


@simulated
async def test_only_an_ask_to_a_quiet_node_costs_a_ping() -> None:
    async def frames_for(node: Node, pause: float) -> float:
        await note.all()
        before = c.node(0).stats()["frames_received"]
        for _ in range(10):
            await asyncio.sleep(pause)
            await note.all()
        return c.node(0).stats()["frames_received"] - before

    async with cluster(2, **STORE) as c:
        note = c.node(1).ref(Note, keys_of(c, 0)[0])
        await asyncio.sleep(5)
        assert await c.node(1).run(lambda node: frames_for(node, 0.01)) == 10
        assert await c.node(1).run(lambda node: frames_for(node, 0.03)) == 20


@simulated
async def test_messages_keep_their_order_behind_a_ping() -> None:
    async def send(node: Node) -> list[object]:
        note = node.ref(Note, key)
        await note.all()
        for number in range(0, 12, 3):
            await asyncio.sleep(0.1)
            asked = submit(note.add, number)
            await asyncio.sleep(0)
            await tell(note.add, number + 1)
            await note.add(number + 2)
            await asked
        return await note.all()

    async with cluster(2, **STORE) as c:
        key = keys_of(c, 0)[0]
        assert await c.node(1).run(send) == list(range(12))


@simulated
async def test_at_a_blocked_node_an_ask_times_out_and_a_tell_does_not_wait() -> None:
    async def send(node: Node) -> None:
        note = node.ref(Note, key)
        with pytest.raises(CallTimeout) as raised:
            await using(note, timeout=1).add("asked")
        assert raised.value.certainty is NOT_SENT
        began = c.now
        await tell(note.add, "told")
        assert c.now == began
        assert await note.all() == ["told"]

    async with cluster(2, **STORE) as c:
        key = keys_of(c, 0)[0]
        await c.node(1).ref(Note, key).all()
        await c.block(0, 10)
        await asyncio.sleep(0.1)
        await c.node(1).run(send)


@simulated
async def test_an_ask_waits_also_behind_a_tell_whose_own_ask_was_given_up() -> None:
    async def send(node: Node) -> list[object]:
        note = node.ref(Note, key)
        given_up = submit(note.add, "given up")
        await asyncio.sleep(0.01)
        told = asyncio.ensure_future(tell(note.add, "told"))
        await asyncio.sleep(0.01)
        given_up.cancel()
        await asyncio.sleep(0.01)
        seen = await note.all()
        await told
        return seen

    async with cluster(2, **STORE) as c:
        key = keys_of(c, 0)[0]
        await c.node(1).ref(Note, key).all()
        await c.power_off(0)
        await asyncio.sleep(0.05)
        assert await c.node(1).run(send) == ["told"]


@simulated
async def test_a_full_mailbox_is_reported_as_such_while_a_ping_is_under_way() -> None:
    async def chat(other: Note) -> None:
        while True:
            await other.all()
            await asyncio.sleep(0.025)

    async def send(node: Node) -> None:
        busy = using(node.ref(Note, keys[0]), timeout=0.5)
        await tell(node.ref(Note, keys[0]).work, 15)
        with contextlib.suppress(MailboxFull):
            while True:
                await tell(busy.add, "filling")
        chatting = asyncio.ensure_future(chat(node.ref(Note, keys[1])))
        for _ in range(6):
            with pytest.raises(MailboxFull):
                await busy.add("asked")
            with pytest.raises(MailboxFull):
                await tell(busy.add, "told")
        chatting.cancel()

    async with cluster(2, **STORE) as c:
        keys = keys_of(c, 0)
        await c.degrade(0, 1, Quality(delay=0.04))
        await c.node(1).run(send)


@simulated
async def test_no_call_is_written_to_a_connection_that_its_dialler_has_given_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    on_hello, hellos = PeerConnections._on_hello, list[object]()

    def read_late(peers: PeerConnections, connection: Any, hello: Any) -> None:
        hellos.append(asyncio.get_running_loop().call_later(0.5, on_hello, peers, connection, hello))

    async with cluster(2, **STORE) as c:
        dialler, slow = sorted((0, 1), key=lambda number: c.node(number).id)
        await c.reset(0, 1)
        await asyncio.sleep(0.01)
        monkeypatch.setattr(PeerConnections, "_on_hello", read_late)
        lost = asyncio.ensure_future(c.node(dialler).ref(Note, keys_of(c, slow)[0]).all())
        await c.until(lambda: bool(hellos), 1, "a hello arrives")
        note = c.node(slow).ref(Note, keys_of(c, dialler)[0])
        await c.power_off(dialler)
        assert await note.add("late") == "late"
        lost.cancel()
        await asyncio.gather(lost, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("caller", [1, 2])
@simulated
async def test_a_node_that_leaves_passes_no_call_to_one_that_is_suspected(caller: int) -> None:
    async with cluster(4, **STORE) as c:
        for node in c.nodes[1:3]:
            await asyncio.gather(*(node.ref(Note, key).all() for key in range(24)))
        keys = keys_of(c, 1)[:8]
        notes = [c.node(caller).ref(Note, key) for key in keys]
        working = asyncio.gather(*(c.node(3).ref(Note, key).work(2.5) for key in keys))  # until it is suspected
        await asyncio.sleep(0.1)
        waiting = asyncio.gather(*(note.add(number) for number, note in enumerate(notes)))
        await asyncio.sleep(0.1)
        await c.power_off(0)
        await asyncio.sleep(0.1)
        await c.leave(1)  # the view that says so still has the silent node, and gives it some of the keys
        assert await waiting == list(range(len(notes)))
        await working


@pytest.mark.parametrize("after", [0, 1, 4])
@simulated
async def test_an_erasure_right_after_a_loss_waits_for_the_takeover(after: float) -> None:
    async def erase(node: Node) -> list[bool]:
        return await asyncio.gather(*map(node.erase, ledgers))

    async with cluster(2, **STORE) as c:
        ledgers = [c.node(1).ref(Ledger, keys_of(c, number, Ledger)[0]) for number in (0, 1)]
        await asyncio.gather(*(ledger.add("erased") for ledger in ledgers))
        await c.power_off(0)
        await asyncio.sleep(after)
        assert list(await c.node(1).run(erase)) == [True, True]


@simulated
async def test_calls_that_wait_at_a_node_which_leaves_while_the_store_is_away_get_their_answers() -> None:
    async with cluster(2, **STORE) as c:
        notes = [c.node(1).ref(Note, key) for key in keys_of(c, 0)]
        await notes[0].all()
        await c.degrade_store(refuses=1)
        await asyncio.sleep(6)
        waiting = asyncio.gather(*(note.add(number) for number, note in enumerate(notes)))
        await asyncio.sleep(1)
        leaving = asyncio.ensure_future(c.leave(0))
        await asyncio.sleep(8)
        await c.heal_store()
        assert await waiting == list(range(len(notes)))
        await leaving


@simulated
async def test_no_call_fails_at_a_node_that_leaves_while_the_store_is_slow() -> None:
    async with cluster(2, **STORE) as c:
        note = c.node(1).ref(Note, keys_of(c, 0)[0])
        await c.degrade_store(delay=0.6)  # a view then takes over 2 s
        await asyncio.sleep(1)
        leaving = asyncio.ensure_future(c.leave(0))
        while not leaving.done():
            await note.all()
            await asyncio.sleep(0.1)
        assert not any("no view has confirmed" in entry.event for entry in c.sim.log)


@pytest.mark.parametrize(("has_calls", "limit"), [(False, 20), (True, 30)])
@simulated
async def test_a_node_leaves_although_the_store_stays_away(has_calls: bool, limit: float) -> None:
    async with cluster(2, **STORE) as c:
        note = using(c.node(1).ref(Note, keys_of(c, 0)[0]), timeout=60)
        await c.degrade_store(refuses=1)
        await asyncio.sleep(6)
        waiting = asyncio.gather(*[note.all() for _ in range(has_calls)], return_exceptions=True)
        await asyncio.sleep(1)
        began = c.now
        await c.leave(0)
        assert c.now - began < limit
        assert all(isinstance(error, CallError) and error.certainty is NOT_SENT for error in await waiting)

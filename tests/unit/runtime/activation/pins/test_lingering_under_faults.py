"""Actors linger through random joins, leaves and faults. A key never has two activations, and all move in the end."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from ringcast import Actor, CallError, Node, handler
from ringcast.discovery.partitions.handoff import Handoff
from ringcast.discovery.partitions.pins import Pins
from ringcast.runtime.routing.pin_exchange import PinExchange
from ringcast.testing import Cluster, ClusterNode, ProcessGone, Quality, cluster, run
from tests.simulation.epochs import Epochs, mark

pytestmark = pytest.mark.slow

KEYS = 16
SEEDS = int(os.environ.get("LINGERING_SEEDS", "3"))
PLANNED = ["join", "join", "leave"]
FAULTS = [*PLANNED, *PLANNED, "kill", "power", "pause", "partition", "reset", "block"]


@dataclass
class Record:
    epochs: Epochs
    is_loading: bool = True
    finished: int = 0
    lingered: int = 0
    failed: list[CallError] = field(default_factory=list[CallError])


records: list[Record] = []


class Talker(Actor):
    def _mark(self) -> str:
        return mark("Talker", self.context.key, self.context.epoch)

    @handler(read_only=True, timeout=10)
    async def talk(self, words: int) -> AsyncIterator[str]:
        for _ in range(words):
            await asyncio.sleep(0.5)
            yield self._mark()

    @handler(timeout=20)
    async def think(self, seconds: float) -> str:
        await asyncio.sleep(seconds)
        return self._mark()

    async def status(self) -> str:
        records[-1].epochs.began("Talker", self.context.key, self.context.epoch)
        return self._mark()


@pytest.fixture(autouse=True)
def _slow_pins(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the reports of the hand-off, which take another connection, overtake some of the pins."""
    receive = PinExchange._on_update

    async def slowly(self: PinExchange, sender: Any, to: Any, number: int, changes: list[list[Any]]) -> bool:
        records[-1].lingered += 1
        await asyncio.sleep(0.4 * (number % 2))
        return await receive(self, sender, to, number, changes)

    monkeypatch.setattr(PinExchange, "_on_update", slowly)


async def load(node: Node, rng: Random, record: Record) -> None:
    async def call(talker: Any, draw: float) -> None:
        try:
            if draw < 0.1:
                words = rng.choice([1, 8, 16])
                assert len([word async for word in talker.talk(words)]) == words
            else:
                await (talker.think(rng.choice([0.1, 3])) if draw < 0.14 else talker.status())
            record.finished += 1
        except CallError as error:
            record.failed.append(error)

    async with asyncio.TaskGroup() as calls:
        while record.is_loading:
            calls.create_task(call(node.ref(Talker, rng.randrange(KEYS)), rng.random()))
            await asyncio.sleep(rng.expovariate(8))


async def harm(c: Cluster, rng: Random, fault: str) -> None:
    """Change the cluster. The first two nodes carry the load, and stay."""
    spare: list[ClusterNode] = [node for node in c.nodes[2:] if node.is_running]
    down = [node for node in c.nodes if not node.is_running]
    node, seconds = rng.choice(spare), rng.choice([0.3, 2.0, 7.0])
    if fault in ("join", "leave", "kill", "power") and down and (fault == "join" or len(spare) == 1):
        await c.start(down[0], bootstrap="join")
        await asyncio.gather(*(down[0].ref(Talker, key).status() for key in range(KEYS)), return_exceptions=True)
    elif fault in ("join", "leave", "kill", "power"):
        await {"kill": c.kill, "power": c.power_off}.get(fault, c.leave)(node)
    elif fault == "reset":
        c.sim.reset(node.name, rng.choice(c.running).name)
    elif fault == "block":
        await c.block(rng.choice(c.running), min(seconds, 2.0))
    else:
        await (c.pause(node) if fault == "pause" else c.partition([node], [c.node(0)]))
        await asyncio.sleep(seconds)
        await (c.resume(node) if fault == "pause" else c.heal())
    await c.settled()


def story(seed: int, faults: list[str]) -> Record:
    async def main() -> Record:
        rng = Random(seed)
        async with cluster(5, hosts=[__name__]) as c:
            await asyncio.gather(c.leave(3), c.leave(4))
            records[:] = [record := Record(Epochs(c.sim))]
            c.sim.observers.append(record.epochs)
            delay = rng.choice([0.0005, 0.02])
            c.sim.network.quality = Quality(delay, delay / 2)
            loads = [
                asyncio.create_task(node.run(lambda node: load(node, Random(rng.random()), record)))
                for node in c.nodes[:2]
            ]
            await asyncio.sleep(3)
            for _ in range(7):
                with contextlib.suppress(ProcessGone):
                    await harm(c, rng, rng.choice(faults))
                await asyncio.sleep(rng.choice([0, 0.03, 1.5]))
            record.is_loading = False
            await asyncio.gather(*loads)
            await asyncio.sleep(12)
            for node in c.running:
                gauges = ("actors_lingering", "partitions_draining", "partitions_opening")
                assert [node.stats()[gauge] for gauge in gauges] == [0, 0, 0]
                assert not node.node._host.classes.pins.holders
                await asyncio.gather(*(node.ref(Talker, key).status() for key in range(KEYS)))
            return record

    return run(main, seed)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_call_fails_during_joins_and_planned_leaves(seed: int) -> None:
    record = story(seed, PLANNED)
    assert not record.failed
    assert record.lingered
    assert record.epochs.effects


@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_key_has_one_activation_under_faults(seed: int) -> None:
    assert story(seed, FAULTS).finished


def ignore(*_: object) -> list[object]:
    return []


@pytest.mark.parametrize(
    ("cls", "name", "planted"),
    [
        (Pins, "receive", ignore),
        (Pins, "is_announced", property(lambda _: True)),
        (Handoff, "held", property(lambda self: sum({share.draining for share in self.shares.values()}))),
    ],
    ids=["pins are ignored", "partitions do not wait for pins", "later members are not waited for"],
)
def test_a_planted_bug_is_found(cls: type, name: str, planted: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cls, name, planted)

    def search() -> None:
        for seed in range(30):
            story(seed, PLANNED)

    with pytest.raises(AssertionError, match=r"has it since|after one of epoch"):
        search()

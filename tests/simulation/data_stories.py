"""A queue, a kept topic and a dict on three simulated nodes, while nodes, connections and the store fail.

Checked: whatever was acknowledged is handled; whatever was certainly refused is not; a second run happens only after
the incarnation of the first has ended; a key's messages stay in order; a counter has each acknowledged increment.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Awaitable

from ringcast import NOT_SENT, CallError, Node, StoreError, task
from ringcast.runtime.simulation import Simulation
from ringcast.runtime.simulation.checks.store import SimulatedStore, Weather

NAMES = ("a", "b", "c")
FAULTS = ("kill", "kill", "power_off", "stop", "pause", "partition", "reset")


@task
def increment(count: int) -> int:
    return count + 1


def incarnation_of(node: Node) -> tuple[str, int]:
    return node.id, node._parts.peers.incarnation


class Workload:
    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.is_producing = True
        self.producers: dict[str, asyncio.Future[None]] = {}
        self.consumers: dict[str, asyncio.Future[tuple[None, None]]] = {}
        self.numbers = itertools.count()
        self.outcomes: dict[tuple[str, int], str] = {}
        self.handled: dict[tuple[str, int], list[tuple[str, int]]] = {}
        """The incarnations that handled each item and message, in the order of the first handling."""

    async def start(self, name: str) -> None:
        sim = self.sim
        await sim.start(name, hosts=[], bootstrap="join" if sim.nodes else "auto")
        self.producers[name] = asyncio.ensure_future(sim.ask(name, self._produce))
        self.consumers[name] = asyncio.gather(sim.ask(name, self._serve), sim.ask(name, self._read))

    def forget(self, name: str) -> None:
        assert not self.consumers[name].done(), self.consumers[name].result()
        for job in (self.producers.pop(name), self.consumers.pop(name)):
            job.add_done_callback(lambda job: job.cancelled() or job.exception())

    async def _record(self, kind: str, number: int, call: Awaitable[object]) -> None:
        self.outcomes[kind, number] = "unknown"
        try:
            await call
            self.outcomes[kind, number] = "stored"
        except (CallError, StoreError) as error:
            if error.certainty is NOT_SENT:
                self.outcomes[kind, number] = "refused"

    async def _produce(self, node: Node) -> None:
        name, previous = self.sim.name_of(node.id), None
        while self.is_producing and name in self.producers:
            number = next(self.numbers)
            await asyncio.gather(
                self._record("queue", number, node.queue("jobs", max_waiting=3).put(number, delay=number % 3 / 4)),
                self._record("topic", number, node.topic("news", keep=3600).publish([number, previous], key=name)),
                self._record("dict", number, node.dict("counts", int).update(number % 4, increment)),
            )
            if self.outcomes["topic", number] == "stored":
                previous = number
            await asyncio.sleep(self.sim.rng.uniform(0, 0.8))

    async def _handle(self, kind: str, number: int, node: Node) -> None:
        incarnation = incarnation_of(node)
        await asyncio.sleep(self.sim.rng.uniform(0, 0.3))
        if kind == "queue" and self.sim.rng.random() < 0.1:
            raise ValueError("try again")
        self.handled.setdefault((kind, number), []).append(incarnation)

    async def _serve(self, node: Node) -> None:
        await node.queue("jobs", tries=100).serve(lambda number: self._handle("queue", number, node), at_once=2)

    async def _read(self, node: Node) -> None:
        while True:
            with contextlib.suppress(StoreError):
                async with node.topic("news", keep=3600).subscribe(cursor="all") as inbox:
                    async for number, previous in inbox:
                        assert previous is None or ("topic", previous) in self.handled, "out of order"
                        await self._handle("topic", number, node)

    def is_done(self) -> bool:
        return all(one in self.handled for one, how in self.outcomes.items() if how == "stored" and one[0] != "dict")

    async def check(self) -> None:
        living = set(map(incarnation_of, self.sim.nodes.values()))
        for one, incarnations in self.handled.items():
            assert self.outcomes[one] != "refused", f"{one} was refused, and handled"
            assert len(set(incarnations)) == len(incarnations), f"{one} was handled twice by one node"
            assert len(living.intersection(incarnations)) <= 1, f"{one} was handled twice"
        counts = await self.sim.ask("a", lambda node: node.dict("counts", int).get_many(range(4)))
        updates = Counter(how for (kind, _), how in self.outcomes.items() if kind == "dict")
        assert 0 < updates["stored"] <= sum(counts.values()) <= updates["stored"] + updates["unknown"]


async def _inject_fault(work: Workload, fault: str, name: str, other: str) -> None:
    sim = work.sim
    if fault in ("kill", "power_off", "stop"):
        work.forget(name)
    match fault:
        case "stop":
            await sim.stop(name)
        case "partition":
            sim.partition([name], [other])
        case "reset":
            for _ in range(10):
                sim.reset(name, other)
                await asyncio.sleep(0.2)
        case _:
            getattr(sim, fault)(name)
    await asyncio.sleep(sim.rng.uniform(0, 1 if fault in ("kill", "stop", "reset") else 10))
    sim.heal()
    if fault == "pause":
        sim.resume(name)
    elif name not in sim.nodes:
        await work.start(name)


async def data(sim: Simulation) -> None:
    sim.store = store = SimulatedStore(sim.world, sim.seed)
    sim.observers.append(store.rows)
    work = Workload(sim)

    async def recovery() -> None:
        await sim.until(lambda: not sim.serves() and all(map(sim.watches_all, NAMES)), 90, "one cluster")
        await asyncio.sleep(1.5)

    for name in NAMES:
        await work.start(name)
    await recovery()
    store.weather = Weather(delay=0.04, refuses=0.03, unanswered=0.05)
    for fault in sim.rng.sample(FAULTS, 3):
        await _inject_fault(work, fault, *sim.rng.sample(NAMES, 2))
        await recovery()
    store.weather, work.is_producing = Weather(), False
    await asyncio.wait_for(asyncio.gather(*work.producers.values()), 60)
    await sim.until(work.is_done, 60, "all that was acknowledged is handled")
    await work.check()
    for name in NAMES:
        work.forget(name)

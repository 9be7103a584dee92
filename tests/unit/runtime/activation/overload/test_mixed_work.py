"""Whatever shares an overloaded node, each kind of work progresses, and cheap, urgent calls are answered."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import time
from collections import defaultdict
from dataclasses import dataclass

import pytest

from benchmarks.overload.goodput import compute
from ringcast import Actor, At, CallError, CallTimeout, DurableActor, Node, handler, tell, using
from ringcast.testing import cluster, simulated

SEEDS = int(os.environ.get("MIXTURE_SEEDS", "12"))

SECONDS = 6
"""For how long work arrives."""

finished: defaultdict[int, list[float]] = defaultdict(list)
"""When each turn has ended, by the number of its flow."""


async def work(flow: int, wait: float, cost: float) -> None:
    if wait:
        await asyncio.sleep(wait)
    compute(cost)
    finished[flow].append(time.time())


class Shelf(Actor, name="mixed.Shelf"):
    async def serve(self, flow: int, wait: float, cost: float) -> None:
        await work(flow, wait, cost)

    async def show(self, flow: int, wait: float, cost: float) -> None:
        await work(flow, wait, cost)

    @handler(read_only=True)
    async def read(self, flow: int, wait: float, cost: float) -> None:
        await work(flow, wait, cost)

    async def forward(self, flow: int, wait: float, cost: float) -> None:
        await self.context.ref(Shelf, f"behind {self.context.key}").serve(flow, wait, cost)


class Stock(DurableActor[int], name="mixed.Stock"):
    async def save(self, flow: int, wait: float, cost: float) -> None:
        await work(flow, wait, cost)
        self.state += 1

    async def recount(self, flow: int, wait: float, cost: float) -> None:
        await work(flow, wait, cost)

    async def plan(self, when: float, method: str, arguments: list[float]) -> None:
        await self.context.remind("due", At(when), getattr(self, method), *arguments)

    async def send_all(self, keys: list[str], method: str, arguments: list[float]) -> None:
        for key in keys:
            await self.context.send(getattr(self.context.ref(class_of(method), key), method), *arguments)


def class_of(method: str) -> type[Actor]:
    return Stock if method in ("save", "recount") else Shelf


@dataclass(frozen=True)
class Flow:
    """One kind of work, which needs the fraction `load` of the loop. Flows with the same `keys` share their actors."""

    source: str
    method: str
    load: float
    cost: float = 0.03
    wait: float = 0.0
    timeout: float = 30.0
    is_at_once: bool = False
    keys: str = ""

    @property
    def count(self) -> int:
        return round(self.load * SECONDS / self.cost)


VISITORS = Flow("ask", "show", load=0.02, cost=0.002, wait=0.005, timeout=1)


async def offer(node: Node, number: int, flow: Flow, began: float) -> float:
    """Bring a flow's work from the Unix time `began` on. Return the share of it that was answered in time."""
    arguments = [number, flow.wait, flow.cost]
    keys = [f"{flow.keys or number}-{index}" for index in range(flow.count)]
    rng = random.Random(number)

    async def bring(key: str, due: float) -> bool:
        ref = node.ref(class_of(flow.method), key)
        if flow.source == "reminder":
            await node.ref(Stock, key).plan(due, flow.method, arguments)
            return False
        await asyncio.sleep(due - time.time())
        if flow.source == "tell":
            await tell(getattr(ref, flow.method), *arguments)
        elif flow.source == "send":
            await tell(
                node.ref(Stock, f"for {key}").send_all, keys if flow.is_at_once else [key], flow.method, arguments
            )
        else:
            with contextlib.suppress(CallError):
                await getattr(using(ref, timeout=flow.timeout), flow.method)(*arguments)
                return time.time() <= due + flow.timeout
        return False

    if flow.source == "send" and flow.is_at_once:
        return await bring("all", began)
    calls = [bring(key, began if flow.is_at_once else began + rng.uniform(0, SECONDS)) for key in reversed(keys)]
    return sum(await asyncio.gather(*calls)) / flow.count


async def check_mixture(flows: list[Flow], *, is_remote: bool = False) -> list[float]:
    """Check that no flow starves or loses accepted work. Return the share of timely answers of each."""
    finished.clear()
    async with cluster(1, hosts=[__name__]) as c:
        caller = await c.add(hosts=[]) if is_remote else c.node(0)
        await c.settled()
        await c.degrade_store(delay=0.004)
        began = time.time() + 2

        async def offer_all(node: Node) -> list[float]:
            return await asyncio.gather(*(offer(node, number, flow, began) for number, flow in enumerate(flows)))

        answered = await caller.run(offer_all)
        counts = {number: flow.count for number, flow in enumerate(flows) if flow.source != "ask"}
        await c.until(lambda: all(len(finished[n]) == count for n, count in counts.items()), 60, "all accepted work")

    for number, flow in enumerate(flows):
        times = [began, *finished[number]]
        assert max(later - earlier for earlier, later in itertools.pairwise(times)) < SECONDS / 2, (flow, flows)
        share = sum(at < began + SECONDS for at in finished[number]) * flow.cost / SECONDS
        assert share >= min(flow.load / 2, 0.05), (flow, flows)
    return answered


@pytest.mark.parametrize(
    "bulk",
    [
        Flow("ask", "serve", load=2, wait=0.02),
        Flow("ask", "save", load=1, is_at_once=True),
        Flow("tell", "serve", load=1, is_at_once=True),
        Flow("send", "serve", load=1, is_at_once=True),
        Flow("send", "save", load=1, cost=0.01, is_at_once=True),
        Flow("reminder", "save", load=1, is_at_once=True),
    ],
    ids=lambda flow: f"{flow.source}-{flow.method}",
)
@simulated
async def test_visitors_are_answered_beside_bulk_work(bulk: Flow) -> None:
    visitors, bulk_calls = await check_mixture([VISITORS, bulk])
    assert visitors >= 0.9
    assert bulk.source != "ask" or bulk_calls == 1


@simulated
async def test_visitors_are_answered_by_actors_that_wait_with_bulk_work() -> None:
    bulk = Flow("tell", "serve", load=1.5, is_at_once=True, keys="0")
    visitors, _ = await check_mixture([VISITORS, bulk])
    assert visitors >= 0.9


@simulated
async def test_a_flood_of_urgent_calls_starves_nothing() -> None:
    others = [Flow("send", "save", 0.1), Flow("reminder", "recount", 0.1), Flow("tell", "serve", 0.1)]
    _, patient, *_ = await check_mixture([Flow("ask", "show", 3, timeout=1), Flow("ask", "serve", 0.1), *others])
    assert patient == 1


@simulated
async def test_a_sent_message_passes_another_handler_that_keeps_the_loop_busy() -> None:
    await check_mixture(
        [Flow("reminder", "recount", load=1.5, is_at_once=True), Flow("send", "save", 0.01, cost=0.002)]
    )


@pytest.mark.parametrize(("method", "keys"), [("show", 50), ("save", 600)])
@simulated
async def test_a_call_with_a_longer_timeout_does_not_end_the_rejection_of_a_flood(method: str, keys: int) -> None:
    """A timeout of 1.5 s is similar both to 1.3 s and to 5.2 s, which are not similar to each other."""
    timeouts = 0

    async def call(node: Node, key: int, delay: float, seconds: float) -> None:
        nonlocal timeouts
        await asyncio.sleep(delay)
        try:
            await getattr(using(node.ref(class_of(method), key), timeout=seconds), method)(0, 0, 0.03)
        except CallError as error:
            timeouts += isinstance(error, CallTimeout) and delay > 3

    async def flood(node: Node) -> None:
        others = [call(node, -1, 1.5, seconds=1.3), call(node, -2, 2, seconds=5.2)]
        await asyncio.gather(*others, *(call(node, number % keys, number / 100, seconds=1.5) for number in range(600)))

    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.004)  # A call grows older while its actor is loaded.
        await c.node(0).run(flood)
    assert timeouts < 10


@simulated
async def test_a_flood_that_fits_two_lanes_leaves_the_urgent_one_free() -> None:
    """A timeout of 1.5 s fits both lanes, and is nearer to that of the calls with 1.3 s."""

    async def call(node: Node, key: int, delay: float, seconds: float) -> bool:
        await asyncio.sleep(delay)
        try:
            await using(node.ref(Shelf, key), timeout=seconds).show(0, 0, 0.03)
        except CallError:
            return False
        return True

    async def calls(node: Node) -> None:
        flood = asyncio.gather(*(call(node, number, number / 100, seconds=1.5) for number in range(500)))
        await asyncio.gather(call(node, -1, 1.5, seconds=1.3), call(node, -2, 2, seconds=5.2))
        assert all(await asyncio.gather(*(call(node, -1, delay, seconds=1.3) for delay in (1, 1.5, 2))))
        await flood

    async with cluster(1, hosts=[__name__]) as c:
        await c.node(0).run(calls)


def draw_bulk(rng: random.Random) -> list[Flow]:
    flows: list[Flow] = []
    methods = rng.sample(["serve", "read", "forward", "save", "recount"], k=rng.randint(1, 3))
    load = rng.uniform(1.2, 3) / len(methods)
    for method in methods:
        sources = ["ask", "tell", "send", "reminder"] if class_of(method) is Stock else ["ask", "tell", "send"]
        source = "ask" if method == "read" else rng.choice(sources)
        wait = rng.choice([0, 0, 0.01, 0.05])
        # Turns that all start before the first of them computes cannot be paced. Calls share a lane by their timeouts.
        is_at_once = not wait and source != "ask" and rng.random() < 0.5
        flows.append(Flow(source, method, load, rng.choice([0.005, 0.01, 0.02]), wait, rng.choice([5, 30]), is_at_once))
    return flows


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(SEEDS), 4606888, 843432926])
@simulated
async def test_nothing_starves_in_a_generated_mixture(seed: int) -> None:
    rng = random.Random(seed)
    flows = [VISITORS, *draw_bulk(rng)]
    visitors, *_ = await check_mixture(flows, is_remote=rng.random() < 0.3)
    assert visitors >= 0.9, flows

"""Nothing grows with the everyday cycles that have ended: a cluster holds as much after 10 N of each as after N.

The cluster runs in virtual time. Its objects are found by following references from its nodes, tasks and timers, and
each entry of a container counts too. Memories that have a limit get a small one, so that N cycles fill them.
"""

from __future__ import annotations

import asyncio
import gc
import types
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from dataclasses import replace
from typing import Any, cast

import pytest

from ringcast import Actor, At, Client, DurableActor, Node, props, using, watching
from ringcast.discovery.member import View
from ringcast.discovery.profile import LAN
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import Cluster, cluster, simulated

pytestmark = pytest.mark.slow

N = 4

REST, WINDOW = 420.0, 30.0
"""Virtual seconds in which all that has a timeout ends, and in which an idle cluster's requests are counted."""

REMEMBERED = 60.0
"""Virtual seconds for which the members remember a former node."""

SLACK = 4 * N
"""How much one kind of object may differ, as the timing does. A leak of one for each cycle adds 9 N."""

LIMITS = (
    "ringcast.runtime.supervision.watches.recent_stops.STOPS_MAX",
    "ringcast.runtime.supervision.rejoining.stop_log.STOPS_MAX",
    "ringcast.runtime.supervision.watches.always_on.STOPS_MAX",
    "ringcast.runtime.supervision.watches.ended_watches.ENDS_MAX",
    "ringcast.runtime.supervision.names.exchange.ENDS_MAX",
    "ringcast.runtime.supervision.spawning.lost_spawners.GONE_MAX",
    "ringcast.runtime.routing.locations.STOPPED_MAX",
    "ringcast.runtime.durable.outbox.receiver.REMEMBERED_IDS_MAX",
    "ringcast.runtime.links.peers.REMOVED_MAX",
    "ringcast.discovery.agreement.view_log.VIEWS_KEPT",
    "ringcast.runtime.routing.locations.KNOWN_MAX",
    "ringcast.runtime.links.sealed_calls.CALLERS_MAX",
    "ringcast.runtime.clients.listener.ROUTES_MAX",
    "ringcast.discovery.transport.admission.HOSTS_MAX",
)


class Session(Actor, expose=True, idle_after=1):
    async def ping(self) -> None: ...

    async def lines(self) -> AsyncIterator[int]:
        for line in range(1000):
            yield line

    async def follow(self) -> None:
        await self.context.watch(self.context.ref(Lobby, 0))

    async def on_stop(self, reason: str) -> None:
        await self.context.unwatch(self.context.ref(Lobby, 0))


class Lobby(Actor, idle_after=None):
    async def ping(self) -> None: ...


class Order(DurableActor[int], name="cycles.Order", idle_after=1):
    async def plan(self, seconds: float) -> None:
        await self.context.remind("deadline", At.after(seconds), self.count)

    async def report(self, to: int) -> None:
        await self.context.send(self.context.ref(Order, ("total", to)).count)
        await self.context.send(self.context.ref(Session, ("told", to)).ping)

    async def count(self) -> None:
        self.state += 1


async def client(node: Node, number: int) -> None:
    async with Client([node.address], cluster=node.cluster, secret=SECRET) as connected:
        await connected.ref(Session, ("client", number)).ping()


async def activation(node: Node, number: int) -> None:
    await node.ref(Session, number).ping()
    await using(node.ref(Order, number), idempotency_key="once").count()


async def spawn(node: Node, number: int) -> None:
    for name in (None, f"job {number}"):
        job = await node.spawn(props(Order), name=name)
        await job.plan(10)
        await node.stop(job)


async def watch(node: Node, number: int) -> None:
    await node.ref(Session, ("watcher", number)).follow()
    async with watching(node.ref(Lobby, 0)):
        await (watched := node.ref(Session, ("watched", number))).ping()
    async with watching(watched) as ended:
        await node.stop(watched)
        await ended


async def stream(node: Node, number: int) -> None:
    async for _ in node.ref(Session, ("stream", number)).lines():
        break


async def lock(node: Node, number: int) -> None:
    async with node.lock(f"lock {number}"), node.limiter(f"limiter {number}", 5, 1.0):
        pass


async def queue_item(node: Node, number: int) -> None:
    for queue in (node.queue(f"queue {number}", int, durable=durable) for durable in (True, False)):
        await queue.put(number)
        async with queue.take():
            pass


async def subscription(node: Node, number: int) -> None:
    topic = node.topic(f"topic {number}", int)
    async with topic.subscribe() as inbox:
        await topic.publish(number)
        await anext(inbox)


async def cache_name(node: Node, number: int) -> None:
    await node.cache(f"cache {number}", str, ttl=1).get_or("key", lambda: "value")


async def reminder(node: Node, number: int) -> None:
    await node.ref(Order, ("reminded", number)).plan(3)


async def send(node: Node, number: int) -> None:
    await node.ref(Order, ("sender", number)).report(number)


CYCLES: tuple[Callable[[Node, int], Awaitable[None]], ...] = (
    *(client, activation, spawn, watch, stream, lock),
    *(queue_item, subscription, cache_name, reminder, send),
)


async def run_cycles(c: Cluster, numbers: range) -> None:
    """Have nodes join and leave, and run the other cycles afterwards, because a new view would tidy up after them."""

    async def on_node(node: Node) -> None:
        for cycle in CYCLES:
            for number in numbers:
                await cycle(node, number)

    for number in numbers:
        if number == numbers[-1]:
            await asyncio.sleep(REMEMBERED + 10)  # some of what is known of former nodes goes with the next view
        await c.leave(await c.add())
        await c.settled()
    await c.node(0).run(on_node)
    await asyncio.sleep(REST)


class CountingStore(MemoryStore):
    """Counts requests, and the due rows that they return."""

    def __init__(self) -> None:
        super().__init__("counting")
        self.counts = Counter[str]()

    def __getattribute__(self, name: str) -> Any:
        if name in ("claim", "write", "reply", "due", "items", "find_items", "ids"):
            self.counts["store requests"] += 1
        return super().__getattribute__(name)

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        rows = await super().due(before, after, limit)
        self.counts["rows polled"] += len(rows)
        return rows


def objects(roots: list[object]) -> Counter[str]:
    """Count what the roots keep alive by type, and the entries of containers by the attribute that holds them."""
    counts, seen = Counter[str](), set[int]()
    waiting = deque((root, "") for root in roots)
    while waiting:
        one, holder = waiting.popleft()
        kind = type(one)
        is_outside = kind.__module__.startswith("ringcast.runtime.simulation") and not isinstance(one, Node)
        if id(one) in seen or is_outside or isinstance(one, type | types.ModuleType | MemoryStore | Cluster):
            continue
        seen.add(id(one))
        attributes: dict[str, object] = getattr(one, "__dict__", {}) if kind.__module__.startswith("ringcast") else {}
        if isinstance(one, dict | list | set | deque):
            counts[f"entries of {holder}"] += len(cast("Collection[object]", one))
        elif not isinstance(one, str | bytes | int | float | tuple):
            holder = kind.__qualname__
            # Each link or codec has several methods, so their sum would multiply what the timing changes.
            counts[f"method {getattr(one, '__qualname__', '')}" if kind is types.MethodType else holder] += 1
        if isinstance(one, types.FunctionType):  # not its globals
            waiting += ((cell, holder) for cell in one.__closure__ or ())
            continue
        if isinstance(one, View):  # Which of its few cached results a kept view has depends on the timing.
            counts["results of one view"] = max(counts["results of one view"], len(getattr(one, "_results", ())))
            waiting += ((member, holder) for member in one.members)
            continue
        if attributes:
            waiting += ((value, f"{holder}.{name}") for name, value in attributes.items())
            seen.add(id(attributes))
        if isinstance(one, types.CoroutineType):
            counts[f"coroutine {one.__qualname__}"] += 1
        waiting += ((part, holder) for part in gc.get_referents(one))
    return counts


async def held(c: Cluster, store: CountingStore) -> tuple[Counter[str], Counter[str]]:
    """Return the resources of the idle cluster, and its objects."""
    store.counts.clear()
    await asyncio.sleep(WINDOW)
    gc.collect()  # a simulation collects nothing by itself
    processes = [c.sim.process(node.name) for node in c.running]
    loops = [loop for process in processes for loop in process.loops]
    tasks = [task for loop in loops for task in asyncio.all_tasks(loop)]
    timers = [timer[-1] for timer in c.sim.world._due if timer[-2] in loops and not timer[-1].cancelled()]
    descriptors = sum(len(process._sockets) for process in processes)
    resources = store.counts + Counter(tasks=len(tasks), descriptors=descriptors)
    return resources, objects([*(node.node for node in c.running), *tasks, *timers])


def grown(before: Counter[str], after: Counter[str], slack: int) -> list[str]:
    return [f"{name}: {before[name]} -> {count}" for name, count in after.items() if count > before[name] + slack]


@pytest.mark.timeout(600)
@simulated(tls=True, profile=replace(LAN, dead_remembered=REMEMBERED))
async def test_nothing_grows_with_the_cycles_that_have_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit in LIMITS:
        monkeypatch.setattr(limit, N)
    monkeypatch.setattr("ringcast.discovery.transport.seal.STARTS_MAX", 2 * N)  # above the nodes that run
    monkeypatch.setattr("ringcast.runtime.shared.shared.GUARDED_MAX", 0)
    monkeypatch.setattr("ringcast.runtime.supervision.watches.backups.partition_of", bool)  # one of the 1,024
    monkeypatch.setattr("ringcast.runtime.activation.tasks.runner.PARKED_MAX", 1)
    monkeypatch.setattr("ringcast.runtime.shared.owner.SHARDS", 1)
    monkeypatch.setattr("ringcast.runtime.registry.rows._partition_of_tree", len)  # a few of them
    store = CountingStore()
    async with cluster(3, store=store) as c:
        await run_cycles(c, range(N))
        resources, few = await held(c, store)
        await run_cycles(c, range(N, 10 * N))
        later, many = await held(c, store)
    growth = grown(resources, later, N) + grown(few, many, SLACK)
    assert not growth, "\n".join(growth)

"""More work than a node can do at once: a burst of calls, and a backlog of stored work."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable

from ringcast import Actor, After, CallError, DurableActor, Node, RunHandle, Unreachable, handler, start, tell, using
from ringcast.testing import Cluster

from ..record import Fault, record
from .actors import TIRELESS

TURN = 0.01
TIMEOUT = 1.5
BURST = 8.0
"""Only the calls of its second half count, by which time the node must have got over the burst's sudden start."""
CALM = 4.0
KEYS = 300
UNACKNOWLEDGED = 5.0
"""Seconds after which TCP ends a connection whose data is not acknowledged."""
SOURCES = ("application", "send", "reminder", "workflow")


def _compute(seconds: float) -> None:
    time.sleep(seconds)


class Counter(Actor, name="swarm.SurgeCounter"):
    async def machine(self) -> str:
        return record.cluster.here().name

    async def note(self, number: int) -> None:
        _compute(TURN / 50)
        record.told_in_burst[self.context.key].append(number)

    async def serve(self, wait: float) -> None:
        if wait:
            await asyncio.sleep(wait)
        _compute(TURN)

    @handler(read_only=True)
    async def look(self, wait: float) -> None:
        await self.serve(wait)


async def _offer(call: Callable[[int], Awaitable[None]], load: float, seconds: float) -> list[bool]:
    """Make calls at a multiple of one node's capacity. Return which of the second half were answered in time."""
    began = time.monotonic()

    async def one(number: int) -> bool:
        due = began + number * TURN / load
        await asyncio.sleep(due - time.monotonic())
        try:
            await call(number)
        except CallError:
            return False
        return time.monotonic() <= due + TIMEOUT

    answers = await asyncio.gather(*map(one, range(int(seconds * load / TURN))))
    return answers[len(answers) // 2 :]


def _has_just_healed(fault: Fault) -> bool:
    has_dropped_packets = fault.kind in ("cut", "partition", "suspend")
    return has_dropped_packets and record.now <= fault.at + fault.seconds + UNACKNOWLEDGED


async def burst(c: Cluster) -> None:
    """Overload one node with calls, perhaps while its loop has other work too, and then call it at a low rate."""
    rng = record.random("overload")
    caller = rng.choice(c.running)
    method = rng.choice(["serve", "look"])
    wait = rng.choice([0.0, 0.02])
    other_work = rng.choice([0.0, 0.005, 0.01])
    is_over = False

    async def locate(node: Node) -> list[str]:
        return await asyncio.gather(*(using(node.ref(Counter, key), timeout=30).machine() for key in range(KEYS)))

    try:
        machines = await caller.run(locate)
    except Unreachable:
        # TCP doubles its pauses, so it may give up on data from before a path has healed without sending it again.
        if not any(_has_just_healed(fault) for fault in record.faults):
            raise
        await asyncio.sleep(UNACKNOWLEDGED)
        machines = await caller.run(locate)
    keys = [key for key, machine in enumerate(machines) if machine == machines[0]]
    host = next(node for node in c.running if node.name == machines[0])

    async def do_other_work(node: Node) -> None:
        while other_work and not is_over:
            _compute(other_work)
            await asyncio.sleep(0)

    async def make_calls(node: Node) -> None:
        async def call(number: int) -> None:
            await getattr(using(node.ref(Counter, keys[number % len(keys)]), timeout=TIMEOUT), method)(wait)

        record.burst_goodput = sum(await _offer(call, rng.choice([2, 4]), BURST)) / (BURST / 2 / TURN)
        record.is_loading = False
        record.calls_after_surge += await _offer(call, 0.3, CALM)

    record.faults.append(Fault(c.now, "block", host.name, f"a burst of {method}({wait})", BURST + 2 * TIMEOUT + CALM))
    working = asyncio.create_task(host.run(do_other_work))
    await caller.run(make_calls)
    is_over = True
    await working


async def wait_for_sound_connections() -> None:
    """Wait until TCP has ended the connections that it will give up because of a fault which has healed."""
    if any(_has_just_healed(fault) for fault in record.faults):
        await asyncio.sleep(UNACKNOWLEDGED)


async def tell_many(node: Node) -> None:
    """Tell so many actors twice that most of them wait for their turns while the faults begin."""
    for number, key in itertools.product(range(2), range(2 * KEYS)):
        _compute(TURN / 500)
        record.told_in_burst.setdefault(f"told {key}", [])
        await tell(node.ref(Counter, f"told {key}").note, number)


class Chore(DurableActor[int], name="swarm.SurgeChore", idle_after=0.5, supervision=TIRELESS):
    """Writes its key into a table, once for each piece of stored work."""

    async def write(self) -> None:
        record.worked()
        session = await self.context.transaction(record.backlog_rows)
        session.add(str(self.context.key))
        self.state += 1
        await asyncio.sleep(0.2)

    async def send_to(self, keys: list[str]) -> None:
        for key in keys:
            await self.context.send(self.context.ref(Chore, key).write)

    async def write_later(self, seconds: float) -> None:
        await self.context.remind("write", After(seconds), self.write)

    @handler(resumable=True)
    async def write_in_a_run(self, seconds: float) -> None:
        await self.context.sleep(seconds, name="wait")
        await self.context.step("write", self.write, tries=100)

    async def ping(self) -> None: ...


async def store_backlog(node: Node) -> None:
    """Store much work from two of the sources, which becomes due at once while the faults happen."""
    rng = record.random("backlog")
    delay = rng.uniform(1, 6)
    for source in rng.sample(SOURCES, 2):
        keys = [f"{source} {number}" for number in range(rng.choice([100, 400]))]
        chores = [using(node.ref(Chore, key), timeout=60) for key in keys]
        record.backlog += keys
        if source == "application":
            session = record.backlog_rows()
            for key in keys:
                await node.send(session, node.ref(Chore, key).write)
            await session.commit()
            await session.close()
        elif source == "send":
            await chores[0].send_to(keys)
        elif source == "reminder":
            await asyncio.gather(*(chore.write_later(delay) for chore in chores))
        else:
            runs = await asyncio.gather(*(start(chore.write_in_a_run, delay) for chore in chores))
            record.backlog_runs = {key: run.id for key, run in zip(keys, runs, strict=True)}


async def call_after_backlog(node: Node) -> None:
    """Call new actors of the backlog's class. A call to one that has work would hide that the work was forgotten."""
    record.calls_after_surge += await _offer(lambda number: node.ref(Chore, number).ping(), 0.2, 1.0)


async def find_overdue_work(node: Node) -> None:
    """Note the work that has written no row, except retries that were scheduled while the date was ahead."""
    # Count the rows first, because a question activates the actor, which would resume a forgotten run.
    record.backlog_overdue = set(record.backlog) - set(record.backlog_rows.rows)
    for key, run_id in record.backlog_runs.items():
        if key in record.backlog_overdue:
            steps = await RunHandle(node.ref(Chore, key).write_in_a_run, run_id).steps()
            attempt_ends = [ended for step in steps if step.status == "waiting" for _, ended in step.times]
            if any(ended is not None and ended > time.time() for ended in attempt_ends):
                record.backlog_overdue.remove(key)

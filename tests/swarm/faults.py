"""The faults of a run.

Harsh and planned faults come in rounds, of one fault, or of two that overlap if `together` is on. After each round the
cluster settles. A round ends no node unless three others stay, so a majority returns and every promise has to hold.
Light faults come all the time beside the rounds, and each kind beside the others.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from ringcast import Node, NodeConfig, StoreError
from ringcast.testing import Cluster, ClusterClient, ClusterNode, Quality

from ..sick_machines import brief_contact, read_only_disk
from .record import Fault, process_of, record
from .switches import DATE, HARSH, LIGHT, PLANNED, TOGETHER, WITH_ARBITER, is_borrowed
from .workload.load import start_load

FEWEST = 3
DAY = 86_400
STORE_DELAY = 0.001
"""The longest time that an operation of a sound store takes."""

STORE_FAULTS = (
    {"delay": 0.2},
    {"delay": STORE_DELAY, "refuses": 1.0},
    {"delay": 0.01, "refuses": 0.2, "unanswered": 0.3},
    {"delay": STORE_DELAY, "unanswered": 1.0},
)


def first_size() -> int:
    """Return the number of nodes that a run begins with."""
    return FEWEST + ("join" not in record.on) + (TOGETHER in record.on)


def drawn_weight(c: Cluster) -> float:
    """Return the weight of a node that starts now."""
    if "weights" not in record.on:
        return 1.0
    return record.random(f"weight {len(c)} {c.now}").choice([0.25, 1.0, 2.0, 4.0])


async def _serve_later(seconds: float, node: Node) -> None:
    """Do what `serve_forever` does after a service's set-up."""
    asyncio.get_running_loop().call_later(seconds, node._instance.declare_serving)


async def _begin_no_jobs(seconds: float, node: Node) -> None:
    line = node._parts.workers.job_line
    line.pause()
    asyncio.get_running_loop().call_later(seconds, line.resume)


class Faults:
    """Injects the faults that are switched on, for some seconds."""

    def __init__(self, c: Cluster, seconds: float, config: NodeConfig) -> None:
        self._c = c
        self._config = config
        self._end = c.now + seconds
        self._most = len(c) + 2
        self._broken_paths = self._joins = 0
        self._healed_at = c.now
        self._is_misdated = False
        """No node starts meanwhile. It would take the wrong date for right, and let replies and messages expire."""

    async def run(self) -> None:
        """Return when the last fault has healed."""
        dates = [self._dates()] if DATE in record.on else []
        job_waits = [self._job_waits()] if "job_waits" in record.on else []
        light = (self._light(kind) for kind in LIGHT if kind in record.on)
        await asyncio.gather(self._rounds(), *light, *dates, *job_waits)

    async def _job_waits(self) -> None:
        c, rng = self._c, record.random("job_waits")
        while (pause := rng.uniform(0.5, 3.0)) < self._end - c.now:
            await asyncio.sleep(pause)
            node, seconds = rng.choice(c.running), rng.choice([0.05, 0.5, 2.0])
            record.faults.append(Fault(c.now, "job_wait", node.name, seconds=seconds))
            with contextlib.suppress(Exception):  # The node may be ending.
                await node.run(partial(_begin_no_jobs, seconds))
            await asyncio.sleep(seconds)

    async def _dates(self) -> None:
        c, rng = self._c, record.random(DATE)
        # OpenSSL goes by the real date, and would refuse a certificate from one that is off by an hour.
        steps = [90, 1800] if "clients" in record.on else [90, 7200, DAY, DAY, 400 * DAY]
        while (pause := rng.uniform(0.5, 4.0)) < self._end - c.now:
            await asyncio.sleep(pause)
            if self._joins:
                continue
            step, seconds = rng.choice(steps) * rng.choice([1, 1, -1]), rng.choice([0.1, 1.5, 5.0])
            nodes = rng.choice([[], [rng.choice(c.running)]])
            record.faults.append(Fault(c.now, DATE, nodes[0].name if nodes else "", f"{step:+}", seconds))
            self._is_misdated = True
            await c.step_date(step, *nodes)
            await asyncio.sleep(seconds)
            await c.step_date(-step, *nodes)
            self._is_misdated = False

    async def _light(self, kind: str) -> None:
        c, rng = self._c, record.random(kind)
        while True:
            await asyncio.sleep(min(rng.expovariate(1.0), max(self._end - c.now, 0)))
            if c.now >= self._end:
                return
            node, seconds = rng.choice(c.running), rng.choice([0.05, 0.3, 1.5])
            if kind == "reset":
                others: list[ClusterNode | ClusterClient] = [*c.nodes, *c.clients]
                other = rng.choice([other for other in others if other is not node])
                record.faults.append(Fault(c.now, kind, node.name, other.name))
                await c.reset(node, other)
            elif kind == "block":
                record.faults.append(Fault(c.now, kind, node.name, seconds=seconds))
                await c.block(node, seconds)
                await asyncio.sleep(seconds)
            else:
                fault = rng.choice(STORE_FAULTS)
                record.faults.append(Fault(c.now, kind, other=str(fault), seconds=2 * seconds))
                if "arbiter" in record.on and seconds > 1:  # long enough for anchors to expire
                    record.faults.append(Fault(c.now, "storeless", seconds=2 * seconds))
                await c.degrade_store(**fault)
                await asyncio.sleep(2 * seconds)
                await c.degrade_store(delay=STORE_DELAY)

    async def _rounds(self) -> None:
        c, rng = self._c, record.random("rounds")
        kinds = [kind for kind in (*HARSH, *PLANNED) if kind in record.on]
        kinds = [kind for kind in kinds if kind not in WITH_ARBITER or "arbiter" in record.on]
        kinds = [kind for kind in kinds if kind != "disk" or "folders" in record.on]
        while c.now < self._end:
            await asyncio.sleep(rng.uniform(0.5, 2.5))
            if kinds:
                await asyncio.gather(*self._round(kinds, rng))
                await c.settled()

    def _round(self, kinds: list[str], rng: Random) -> list[Coroutine[Any, Any, None]]:
        c = self._c
        voters = [node for node in c.running if node not in record.callers]
        staying, down = len(voters), [node for node in c.nodes if not node.is_running]
        faults: list[Coroutine[Any, Any, None]] = []
        for node in rng.sample(voters, 2 if TOGETHER in record.on else 1):
            kind, delay = rng.choice(kinds), rng.choice([0, 0.01, 0.3, 1.5]) if faults else 0
            ends_it = kind in ("leave", "kill", "power")
            if kind == "join" or (ends_it and staying <= FEWEST):
                if down or ("join" in kinds and len(c) < self._most):
                    faults.append(self.join(delay, down.pop() if down else None))
            elif ends_it:
                staying -= 1
                faults.append(self.end_node(delay, kind, node))
            elif kind == "flap":
                faults.append(self._flap(delay, node))
            elif kind == "disk":
                faults.append(self._fail_disk(delay, node, rng.choice([1.5, 3.0, 7.0])))
            elif kind in WITH_ARBITER:
                faults.append(self._lose_store(delay, kind, node, rng.choice([3.0, 7.0, 12.0])))
            else:
                other = rng.choice([other for other in c.running if other is not node])
                faults.append(self._harm(delay, kind, node, other, rng.choice([0.3, 1.5, 3.0, 7.0])))
        return faults

    async def join(self, delay: float, node: ClusterNode | None) -> None:
        await asyncio.sleep(delay)
        c = self._c
        self._joins += 1
        if self._is_misdated:
            await c.until(lambda: not self._is_misdated, 10, "the right date")
        number = len(c)
        record.faults.append(Fault(c.now, "join", node.name if node else f"node-{number}"))
        options: dict[str, Any] = {"bootstrap": "join"}
        if "weights" in record.on:
            options["config"] = replace(self._config, weight=drawn_weight(c))
        if "even_loads" in record.on and record.random(f"even loads {c.now}").random() < 0.5:
            # This switches even loads off in the whole cluster, until the node ends.
            options["config"] = replace(options.get("config", self._config), even_loads=False)
        rng = record.random(f"script {c.now}")
        is_script = "scripts" in record.on and rng.random() < 0.7
        options["_is_script"] = is_script
        try:
            if node is None:
                node = await c.add(**options)
            else:
                await c.start(node, **options)
        except StoreError:
            if "arbiter" not in record.on:
                raise
            # A node whose store decides does not start during an outage. A later round tries again.
            await c.kill(number if node is None else node)
            return
        finally:
            self._joins -= 1
        if is_script and rng.random() < 0.5:
            await node.run(partial(_serve_later, rng.uniform(0, 3)))
        await node.run(start_load)

    async def end_node(self, delay: float, kind: str, node: ClusterNode) -> None:
        await asyncio.sleep(delay)
        c, process = self._c, process_of(node)
        record.faults.append(Fault(c.now, kind, node.name))
        if kind == "leave":
            record.leaving[process] = c.now
        await {"leave": c.leave, "kill": c.kill, "power": c.power_off}[kind](node)
        record.gone[process] = c.now
        if is_borrowed(record.on) and node is c.nodes[0]:  # It has the store, so it must return.
            seconds = record.random("lender", c.now).choice([0.1, 3.0, 7.0])
            record.faults.append(Fault(c.now, "store", other="its lender is away", seconds=seconds))
            await self.join(seconds, node)

    async def _lose_store(self, delay: float, kind: str, node: ClusterNode, seconds: float) -> None:
        """Cut a node off from the store; or for a takeover, all others from the store and from that node."""
        await asyncio.sleep(delay)
        c = self._c
        record.faults.append(Fault(c.now, kind, node.name, seconds=seconds))
        if kind == "storeless":
            await c.cut_store(node)
        else:
            await c.cut_store(*(other for other in c.nodes if other is not node))
            await c.partition([node], [])
        await self._heal_after(seconds)

    async def _flap(self, delay: float, node: ClusterNode) -> None:
        """Cut a node off twice, with too little time in between for the cluster to settle."""
        await asyncio.sleep(delay)
        c = self._c
        rng = record.random("flap", node.name, c.now)
        for _ in range(2):
            seconds = rng.choice([2.0, 4.0, 10.0])
            record.faults.append(Fault(c.now, "partition", node.name, "flaps", seconds))
            await c.partition([node], [])
            await self._heal_after(seconds)
            await brief_contact([node], rng)

    async def _fail_disk(self, delay: float, node: ClusterNode, seconds: float) -> None:
        await asyncio.sleep(delay)
        record.faults.append(Fault(self._c.now, "disk", node.name, seconds=seconds))
        with read_only_disk(self._c, node):
            await asyncio.sleep(seconds)

    async def _heal_after(self, seconds: float) -> None:
        self._broken_paths += 1
        await asyncio.sleep(seconds)
        self._broken_paths -= 1
        if not self._broken_paths:
            # Paths heal together, so a short cut lasts as long as the faults that overlap it.
            for index, fault in enumerate(record.faults):
                if fault.kind in ("cut", "partition") and fault.at >= self._healed_at:
                    record.faults[index] = fault._replace(seconds=self._c.now - fault.at)
            self._healed_at = self._c.now
            await self._c.heal()
            self._c.sim.store.cut_off.clear()  # `heal_store` would also end a light fault

    async def _harm(self, delay: float, kind: str, node: ClusterNode, other: ClusterNode, seconds: float) -> None:
        await asyncio.sleep(delay)
        c = self._c
        record.faults.append(Fault(c.now, kind, node.name, other.name if kind in ("cut", "loss") else "", seconds))
        if kind == "pause":
            await c.pause(node)
            await asyncio.sleep(seconds)
            await c.resume(node)
            return
        if kind == "suspend":
            await c.suspend(node)
            await asyncio.sleep(seconds)
            await c.resume(node)
            # A machine often wakes before its network does.
            kind, seconds = "partition", record.random(f"wake {c.now}").choice([0.0, 0.5, 2.0])
        if kind == "partition":
            await c.partition([node], [other])
        elif kind == "cut":
            await c.cut(node, other)
        else:
            await c.degrade(node, other, Quality(0.002, 0.002, loss=0.1))
        await self._heal_after(seconds)

"""Series of faults that random ones would seldom form, such as the crash of each node that one call reaches.

They come last, one after the other and in a random order. The load goes on for their first seconds, unless an earlier
part of the run has ended it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random

from ringcast import Local, Node, NodeConfig, props, tell, using
from ringcast.testing import Cluster, ClusterNode, Quality

from ..unit.runtime.durable.deployments import imported
from .faults import FEWEST, Faults
from .record import CrashingRead, Fault, Note, PoolRestart, process_of, record
from .switches import CRASHING_READ, MOVED_TELLS, RETYPED, ROLLING_RESTART
from .workload import shelves
from .workload.episode_actors import CRASHING, Decoder, Diary, Replica
from .workload.operations import ERRORS, attempt
from .workload.surges import wait_for_sound_connections

LOAD = 4.0
"""Virtual seconds of load, which is dear to simulate."""

PATIENCE = 60.0
LATE_FAULT = 3.0
"""Seconds for which a moved actor's former node is blocked, long after the move."""


class Episodes:
    """Plays the episodes that are switched on."""

    def __init__(self, c: Cluster, faults: Faults, config: NodeConfig) -> None:
        self._c = c
        self._faults = faults
        self._config = config

    async def run(self) -> None:
        episodes = {
            ROLLING_RESTART: self._restart_under_a_pool,
            MOVED_TELLS: self._tell_a_moved_actor,
            CRASHING_READ: self._crash_with_a_read,
            RETYPED: self._deploy_other_types,
        }
        names = [name for name in episodes if name in record.on]
        if not names:
            return
        record.random("episodes").shuffle(names)
        asyncio.get_running_loop().call_later(LOAD, setattr, record, "is_loading", False)
        await wait_for_sound_connections()
        for name in names:
            await episodes[name](record.random(name))
            await self._c.settled()

    @property
    def _voters(self) -> list[ClusterNode]:
        return [node for node in self._c.running if node not in record.callers]

    async def _make_room(self, ends: int) -> None:
        """Add nodes, until enough of them stay if so many end."""
        while len(self._voters) < FEWEST + ends:
            await self._faults.join(0, None)
        await self._c.settled()

    def _way_to_end(self, rng: Random) -> str:
        return rng.choice(["leave", *(kind for kind in ("kill", "power") if kind in record.on)])

    # ---- a rolling restart -------------------------------------------------------------------------

    async def _restart_under_a_pool(self, rng: Random) -> None:
        c = self._c
        await self._make_room(1)
        size = 3 * len(self._voters)
        await rng.choice(self._voters).pool(props(Replica), size=size, name="replicas")

        async def placement() -> Counter[str]:
            def is_whole() -> bool:
                return sum(process not in record.gone for process in record.replica_homes.values()) == size

            await c.until(is_whole, PATIENCE, "a home for each actor of the pool")
            return Counter(record.replica_homes.values())

        for node in rng.sample(self._voters, 2):
            before = await placement()
            hosts = [process_of(other) for other in self._voters if other is not node and _is_serving(other)]
            await self._faults.end_node(0, self._way_to_end(rng), node)
            record.pool_restarts.append(PoolRestart(hosts, before, await placement()))
            await c.settled()
            if not node.is_running:
                await self._faults.join(0, node)
                await c.settled()

    # ---- tells to an actor that has moved ----------------------------------------------------------

    async def _tell_a_moved_actor(self, rng: Random) -> None:
        """Let the former node stall while the sender learns of the move, and fail again long afterwards."""
        c = self._c
        await self._make_room("power" in record.on)
        sender, former, home = rng.sample(self._voters, 3)
        # A name that is spawned again moves to a node that the episode can choose.
        first = await former.spawn(props(Diary), "diary", on=Local())
        diary = await sender.run(lambda node: node.lookup(Diary, "diary"))
        assert diary is not None
        await sender.run(partial(_write, diary, 1))
        await c.until(lambda: bool(record.notes[0].arrivals), PATIENCE, "the first note")
        await former.stop(first)
        await home.spawn(props(Diary), "diary", on=Local())

        await c.degrade(sender, former, Quality(0.1, 0))  # Some tells are under way when it has passed the first on.
        writing = asyncio.create_task(sender.run(partial(_write, diary, 40)))
        await c.until(lambda: any(note.arrivals for note in record.notes[1:]), PATIENCE, "a note after the move")
        await self._block(former, rng.choice([0.3, 1.5, 3.0]))
        await writing
        await c.heal()
        await asyncio.sleep(2)

        is_ended = "power" in record.on and rng.random() < 0.5
        fault = self._faults.end_node(0, "power", former) if is_ended else self._block(former, LATE_FAULT)
        await asyncio.gather(fault, sender.run(partial(_write, diary, 5, due=c.now + LATE_FAULT - 0.1)))

    async def _block(self, node: ClusterNode, seconds: float) -> None:
        record.faults.append(Fault(self._c.now, "block", node.name, seconds=seconds))
        await self._c.block(node, seconds)
        await asyncio.sleep(seconds)

    # ---- a read_only call that crashes its node ----------------------------------------------------

    async def _crash_with_a_read(self, rng: Random) -> None:
        c = self._c
        crashes = rng.choice([1, 2, 2, 2])
        await self._make_room(crashes)
        caller = rng.choice(c.running)
        key = next(key for key in range(1000) if c.owner(caller.ref(Decoder, key)) is not caller)

        async def decode(node: Node) -> None:
            with contextlib.suppress(*ERRORS):  # Over an open connection, the call is sent again without a pause.
                await asyncio.gather(*(node.ref(Decoder, other).decode(0) for other in range(1000, 1030)))
            record.crashing_read = read = CrashingRead(crashes=crashes)
            with attempt(read):
                await using(node.ref(Decoder, key), timeout=PATIENCE).decode(CRASHING)

        calling = asyncio.create_task(caller.run(decode))
        ends: dict[str, asyncio.Task[None]] = {}
        while not calling.done():
            await asyncio.sleep(0.05)
            doomed = record.crashing_read.doomed if record.crashing_read else []
            for node in c.running:
                if node.name in doomed:
                    doomed.remove(node.name)
                    ends[process_of(node)] = asyncio.create_task(self._faults.end_node(0, "kill", node))
        await asyncio.gather(calling, *ends.values())

    # ---- a deployment that changes stored types ----------------------------------------------------

    async def _deploy_other_types(self, rng: Random) -> None:
        """On a machine of their own, store values, deploy other types for them, and roll back."""
        c = self._c
        changes = rng.sample(shelves.CHANGES, 4)
        options = {"hosts": [shelves.MODULE], "config": replace(self._config, task_slots=0), "bootstrap": "join"}
        machine: ClusterNode | None = None
        for is_new in (False, True, False):
            with imported(**{shelves.MODULE: shelves.source_of(changes, is_new=is_new)}) as module:
                record.faults.append(Fault(c.now, "join", machine.name if machine else f"node-{len(c)}"))
                if machine is None:
                    machine = await c.add(**options)
                    await machine.run(partial(shelves.put, module, changes))
                else:
                    await c.start(machine)
                    await machine.run(partial(shelves.read, module, changes, is_new=is_new))
                await c.settled()
                await self._faults.end_node(0, self._way_to_end(rng), machine)
                await c.settled()


def _is_serving(node: ClusterNode) -> bool:
    return node.node._instance.has_declared_serving


async def _write(diary: Diary, count: int, node: Node, due: float | None = None) -> None:
    for _ in range(count):
        note = Note(due=due)
        record.notes.append(note)
        with attempt(note):
            await tell(diary.note, len(record.notes) - 1)
        await asyncio.sleep(0.01)

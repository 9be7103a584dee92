"""The load of one process: each activity that is switched on starts again and again, at random times."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from ringcast import Client, Node, ViewChanged

from ..record import record
from . import (
    accounts,
    callouts,
    calls,
    chats,
    checkpoints,
    crews,
    devices,
    ends,
    enqueued,
    isolated,
    job_functions,
    jobs,
    lessons,
    long_work,
    oracles,
    pools,
    redeployed,
    rooms,
    runs,
    shared,
    supervision,
    tables,
    tallies,
    tasks,
)
from .operations import ERRORS

Activity = Callable[[Any, Random], Coroutine[Any, Any, None]]

ALWAYS = ""

REPEATED: list[tuple[str, Activity, float]] = [
    (ALWAYS, calls.few, 6.4),
    ("bursts", calls.burst, 0.1),
    ("relay", calls.relay, 0.7),
    ("stops", calls.stop, 0.16),
    ("watches", supervision.watch_and_stop, 0.5),
    ("trees", supervision.change_tree, 0.25),
    ("lookups", supervision.look_up_leaf, 1.0),
    ("crews", crews.hire, 0.8),
    ("queues", shared.put, 1.0),
    ("dicts", shared.use_dict, 3.0),
    ("locks", shared.hold, 1.5),
    ("limiters", shared.pass_limiter, 3.0),
    ("tasks", tasks.submit, 2.0),
    ("tasks", tasks.spread, 0.3),
    ("pools", pools.predict, 0.6),
    ("pool_tells", lessons.teach, 1.0),
    ("isolate", isolated.scan, 1.5),
    ("own_node", callouts.start, 1.0),
    ("devices", devices.use_device, 0.8),
    ("transfers", accounts.transfer, 1.2),
    ("tables", tables.book, 1.5),
    ("enqueue", enqueued.transact, 1.0),
    ("collections", accounts.edit, 2.0),
    ("follow", rooms.say, 2.0),
    ("presence", rooms.visit, 1.0),
    ("checkpoints", checkpoints.take_ticket, 2.0),
    ("long", long_work.long_work, 0.4),
    ("background", chats.chat, 1.0),
    ("background_keys", oracles.ask_twice, 1.0),
    ("runs", runs.errand, 0.8),
    ("redeployed", redeployed.run_and_deploy, 0.5),
    ("jobs", jobs.queue_job, 1.2),
    ("pauses", jobs.pause_queue, 0.3),
    ("functions", job_functions.enqueue, 0.6),
    ("fleet", job_functions.enqueue_burst, 0.25),
    ("job_backlogs", job_functions.enqueue_backlog, 0.08),
    ("shares_commit", tallies.crowd, 1.0),
    ("indexes", tallies.crowd_and_count, 0.5),
    ("indexes", tallies.look_up, 0.5),
    ("ends", ends.visit, 0.6),
    ("ends", ends.come_back, 0.15),
    ("ends", ends.erase, 0.15),
]
"""The switch of each activity, and how often a process starts it in a second."""

STANDING: list[tuple[str, Activity]] = [
    ("queues", shared.take),
    ("topics", shared.publish),
    ("topics", shared.subscribe),
    ("ticker", shared.tick),
    ("ticker", shared.listen),
    ("follow", rooms.follow),
    ("presence", rooms.stay_and_watch),
]
"""Activities that a node starts once. They have to end by themselves when it leaves."""

OF_CLIENTS = (calls.few, calls.burst)

AFTER_LEAVE = 0.3
"""Seconds for which a process goes on after its node has left. With a blocked loop it still ends within 2 s."""


class Load:
    """The tasks of one process. It goes on calling while its node leaves, as a web server would."""

    def __init__(self, origin: Node | Client) -> None:
        self._origin = origin
        self._process = record.here()
        self._has_left = False
        self._tasks: dict[asyncio.Task[None], None] = {}
        record.letters.append(origin.dead_letters)

    def start(self) -> None:
        origin, on = self._origin, record.on | {ALWAYS}
        for switch, activity, rate in REPEATED:
            if switch in on and (isinstance(origin, Node) or activity in OF_CLIENTS):
                self._start(self._repeat(activity, rate))
        if isinstance(origin, Node):
            standing = {self._start(self._stand(one)): one for switch, one in STANDING if switch in on}
            self._start(self._follow(origin, standing))

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def _repeat(self, activity: Activity, rate: float) -> None:
        rng = record.random(activity.__name__, self._process)
        while True:
            await asyncio.sleep(rng.expovariate(rate))
            if not record.is_loading or self._has_left:
                return
            self._start(self._once(activity, Random(rng.random())))

    async def _once(self, activity: Activity, rng: Random) -> None:
        record.unfinished[self._process, activity.__name__] += 1
        try:
            await activity(self._origin, rng)
        except ERRORS:
            pass
        except Exception as error:
            self._surprised(activity, error)
        finally:
            record.unfinished[self._process, activity.__name__] -= 1

    async def _stand(self, activity: Activity) -> None:
        try:
            await activity(self._origin, record.random(activity.__name__, self._process))
        except Exception as error:
            self._surprised(activity, error)

    def _surprised(self, activity: Activity, error: Exception) -> None:
        # The end of a simulation closes the coroutines of killed processes, and all of them if the story has failed.
        if self._process not in record.gone and not record.is_over:
            record.surprises.append((f"{activity.__name__} on {self._process} at {record.now:.4f}", error))

    async def _follow(self, node: Node, standing: dict[asyncio.Task[None], Activity]) -> None:
        record.generations.add(node.view.lineage)
        members = {member.identity for member in node.members}
        async for event in node.events():
            if isinstance(event, ViewChanged):
                before, members = members, {member.identity for member in event.view.members}
                record.most_lost = max(record.most_lost, len(before - members))
                record.views.append(record.now)
                record.generations.add(event.view.lineage)
        self._has_left = True
        await asyncio.sleep(AFTER_LEAVE)
        for task, activity in standing.items():
            if not task.done() and activity not in (shared.publish, shared.tick):  # which may be asleep
                record.outliving.append((self._process, activity.__name__))
        for task in self._tasks:
            task.cancel()


async def start_load(origin: Node | Client) -> None:
    Load(origin).start()

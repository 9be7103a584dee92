"""A generated story: rooms are written, followed and visited from all nodes, under faults. `model` judges it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from random import Random
from typing import Any
from unittest import mock

from ringcast import CallError, DurableActor, Node, NodeConfig, StoreError, handler, stored_list
from ringcast.stores import Write
from ringcast.testing import Cluster, ClusterNode, ProcessGone, cluster, run

from .model import STALE_MAX, STALE_MAX_WITHOUT_FAULTS, Delivery, Item, ListModel, OnlineList, Visit

ROOMS = ("red", "blue")
FAULTS = ("kill", "power_off", "leave", "pause", "partition", "reset", "unanswered", "cut_store")
LOAD = 20.0
REST = 45.0
"""Virtual seconds: more than the 30 within which a lost announcement is made up for."""

ERRORS = (CallError, StoreError)

models: dict[str, ListModel] = {}


class ModelledRoom(DurableActor[str], name="stories.Room", idle_after=1):
    """Changes its list, and tells the model what it expects the list to hold then."""

    history = stored_list(Item, followed=True)

    async def edit(self, count: int, keep: int | None, fails: bool) -> None:
        """Append `count` items, and then trim the list to `keep`."""
        after_turn = models[self.context.key].after_turn
        turn = len(after_turn)
        before = after_turn[int(self.state[6:-1] or 0)]
        appended = before.appended(turn, count)
        after_turn.append(appended if keep is None else appended.trimmed(keep))
        self.state = f"<turn {turn}>"

        await self.history.extend(appended.items[len(before.items) :])
        if keep == 0 and turn % 2:
            await self.history.clear()
        elif keep is not None:
            await self.history.trim(keep)
        if fails:
            raise KeyError(turn)

    @handler(shares_commit=True)
    async def edit_together(self, count: int, keep: int | None, fails: bool) -> None:
        await self.edit(count, keep, fails)


@dataclass
class Browser:
    """A reader that outlives its nodes, and continues from its position on another."""

    room: str
    position: str = ""
    deliveries: list[Delivery] = field(default_factory=list[Delivery])


class RoomStory:
    """One run. Each seed has only some of the faults, and a few have none."""

    def __init__(self, c: Cluster, seed: int) -> None:
        self.c = c
        self.rng = Random(seed)
        self.faults = [fault for fault in FAULTS if self.rng.random() < 0.4 and seed % 8]
        self.removal_rate = self.rng.choice([0, 0.03, 0.15])
        self.is_loading = True
        self.browsers = [Browser(room) for room in ROOMS for _ in range(3)]
        self.visits: dict[str, Visit] = {}
        self.online_lists: list[OnlineList] = []

    async def play(self) -> None:
        """Run the load and the faults, let the cluster come to rest, and check."""
        async with asyncio.TaskGroup() as group:
            work = [self._on_any_node(self._browse, browser) for browser in self.browsers]
            work += [self._on_any_node(self._write) for _ in range(3)]
            work += [self._on_any_node(self._visit) for _ in range(5)]
            work += [self._on_any_node(self._watch) for _ in range(3)]
            tasks = [group.create_task(one) for one in work]

            end = self.c.now + LOAD
            while self.c.now < end:
                await asyncio.sleep(self.rng.uniform(0.5, 4))
                if self.faults:
                    await self._inject(self.rng.choice(self.faults))
            self.is_loading = False
            await asyncio.sleep(REST)
            self._check()
            for task in tasks:
                task.cancel()

    async def _on_any_node(self, activity: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Run an activity again and again, each time on a random node."""
        while True:
            await asyncio.sleep(self.rng.uniform(0.01, 0.3))
            with contextlib.suppress(ProcessGone, *ERRORS):
                await self.rng.choice(self.c.running).run(lambda node: _until_it_leaves(node, activity(node, *args)))

    def _here(self) -> tuple[str, int]:
        node = self.c.here()
        assert isinstance(node, ClusterNode)
        return node.name, node.starts

    async def _stay_at_rest(self) -> None:
        if not self.is_loading:
            await asyncio.Event().wait()

    # ---- activities ----

    async def _write(self, node: Node) -> None:
        await self._stay_at_rest()
        rng = self.rng
        room = node.ref(ModelledRoom, rng.choice(ROOMS))
        if rng.random() < self.removal_rate / 3:
            await node.erase(room)
            return
        calls: list[Coroutine[Any, Any, None]] = []
        for _ in range(rng.choice([1, 1, 1, 5])):
            [count] = rng.choices([0, 1, 3, 300], [5, 80, 14, 1])
            keep = rng.choice([0, 1, 5, 50]) if rng.random() < self.removal_rate else None
            calls.append(rng.choice([room.edit, room.edit_together])(count, keep, rng.random() < 0.1))
        await asyncio.gather(*calls, return_exceptions=True)

    async def _browse(self, node: Node, browser: Browser) -> None:
        """Read from the browser's position, sometimes slowly, until it chooses to reconnect."""
        counted = 0
        async with node.follow(
            node.ref(ModelledRoom, browser.room), ModelledRoom.history, after=browser.position
        ) as inbox:
            async for item in inbox:
                browser.deliveries.append(Delivery(self.c.now, item, inbox.missed - counted))
                browser.position = inbox.position
                counted = inbox.missed
                if self.is_loading and self.rng.random() < 0.02:
                    await asyncio.sleep(self.rng.choice([0.1, 0.9, 3.0]))
                if self.is_loading and self.rng.random() < 0.02:
                    return

    async def _visit(self, node: Node) -> None:
        visit = Visit(self._here())
        async with node.presence("online", int).enter(visit.value) as me:
            self.visits[me.id] = visit
            for _ in range(self.rng.choice([0, 3, 40])):
                await asyncio.sleep(self.rng.uniform(0, 0.5))
                await self._stay_at_rest()
                visit.value += 1
                me.set(visit.value)
            visit.ended_at = self.c.now

    async def _watch(self, node: Node) -> None:
        async with node.presence("online", int).subscribe() as inbox:
            online = OnlineList(self._here())
            self.online_lists.append(online)
            async for changes in inbox:
                online.apply(self.c.now, changes)
                await asyncio.sleep(self.rng.choice([0, 0, 0, 2]))

    # ---- faults and checks ----

    async def _inject(self, fault: str) -> None:
        """Cause a fault, mostly on a room's node, and heal it after a while."""
        c = self.c
        rng = self.rng
        victim = rng.choice([rng.choice(c.running), c.owner(c.ref(ModelledRoom, rng.choice(ROOMS)))])
        others = [node for node in c.running if node is not victim]
        if fault == "partition":
            await c.partition([victim], others)
        elif fault == "reset":
            await c.reset(victim, rng.choice(others))
        elif fault == "unanswered":
            await c.degrade_store(delay=0.02, refuses=0.1, unanswered=0.9)
        else:
            await getattr(c, fault)(victim)
        await asyncio.sleep(rng.choice([0.3, 2, 8]))

        await c.heal()
        await c.heal_store()
        await c.degrade_store(delay=0.01)
        if fault == "pause":
            await c.resume(victim)
        elif not victim.is_running:
            await c.settled()
            await c.start(victim)
        await c.settled()

    def _check(self) -> None:
        for browser in self.browsers:
            models[browser.room].check(browser.deliveries, STALE_MAX if self.faults else STALE_MAX_WITHOUT_FAULTS)
        running = {(node.name, node.starts) for node in self.c.running}
        steady = {(node.name, node.starts) for node in self.c.running if not node.stats()["membership_fences"]}
        for online in self.online_lists:
            online.check(self.visits, running, steady)


async def _until_it_leaves(node: Node, work: Coroutine[Any, Any, None]) -> None:
    """Run some work, and cancel it when its node has left, as a web server would."""

    async def wait_for_leave() -> None:
        async for _ in node.events():
            pass

    # There is no `finally` that awaits, because the coroutines of a killed node are closed without a loop.
    working = asyncio.create_task(work)
    leaving = asyncio.create_task(wait_for_leave())
    working.add_done_callback(lambda _: leaving.cancel())
    leaving.add_done_callback(lambda _: working.cancel())
    outcome, _ = await asyncio.gather(working, leaving, return_exceptions=True)
    if isinstance(outcome, Exception):
        raise outcome


def play(seed: int) -> RoomStory:
    """Run the story of a seed, and return it. A broken promise raises `AssertionError`, perhaps in a group."""

    async def main() -> RoomStory:
        async with cluster(3, hosts=[__name__], config=NodeConfig(ask_timeout=8, store_timeout=1)) as c:
            note_for_checker = c.sim.store.rows.wrote

            def note_write(now: float, write: Write, version: int) -> None:
                note_for_checker(now, write, version)
                for room, model in models.items():
                    if write.id == f'["stories.Room","{room}"]':
                        model.note_write(c.now, write.payload)

            await c.degrade_store(delay=0.01)
            story = RoomStory(c, seed)
            with mock.patch.object(c.sim.store.rows, "wrote", note_write):
                await story.play()
            return story

    models.update({room: ListModel() for room in ROOMS})
    return run(main, seed)

"""Plays the generated workflows of a seed, and records what their steps have done and what their callers were told.

The programs and their actors are those of `tests.simulation.workflows`. Its trial is not used, because it strikes
while messages are under way, and gives many steps the same duration, so that races decide what happens. Here each
duration is stretched by a factor of its own, and the network is far faster than any step.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from ringcast import NodeConfig, RunHandle, start, using
from ringcast.testing import Cluster, Quality, cluster, run
from tests.released.generated.comparison import Effects
from tests.released.generated.journal import Journal, restore
from tests.simulation.trees.story import CALM
from tests.simulation.workflows import actors
from tests.simulation.workflows.actors import Flow, Log, Register, Saga, SharedRegister
from tests.simulation.workflows.handles import followed
from tests.simulation.workflows.programs import Node, draw, draw_saga

UNDO = "-undo"
"""The end of the name of each part that stands in an ``except`` or a ``finally``."""
CANCELLED = "is cancelled"
"""The words of the act that stands for a call of ``cancel``."""
WITH_CHILDREN = f"{CANCELLED} with its children"
SETTINGS = ("one node", "two nodes", "replay", "upgrade")
"""With "replay", each run is resumed after each step. With "upgrade", the runs begin on a node of the release, which
is killed, and go on with the same store under a deployment that adds and drops some steps."""

MOMENT = 0.002
"""Seconds within which two acts count as simultaneous, and are listed by name."""
FAST = Quality(delay=0.00001, jitter=0.00001)
FIRST_START = 5.0
"""The virtual time at which the workflows start, or go on after an upgrade. The nodes are ready well before."""
TIME_LIMIT = 90.0
OPTIONS: dict[str, Any] = {"hosts": [actors.__name__], "config": NodeConfig(task_slots=0)}


@dataclass(frozen=True)
class Workflow:
    """A program, and how it is used.

    Attributes:
        program: Its steps.
        cls: `Flow` swallows the exception that ends the program, and `Saga` raises it.
        cancel_times: The seconds after its start at which it is cancelled.
        cancels_children: Whether these cancellations have ``children=True``.
    """

    program: Node
    cls: type[Flow]
    cancel_times: tuple[float, ...] = ()
    cancels_children: bool = False


def draw_workflows(rng: Random) -> list[Workflow]:
    """Return workflows that run to their end, that may fail, that are cancelled, and that compensate."""

    def unguarded(name: str) -> Node:
        program = draw(rng, name)
        program.parts = [part.parts[0] if part.kind == "try" else part for part in program.parts]
        return program

    def cancel_times(count: int) -> tuple[float, ...]:
        first = rng.uniform(0.05, rng.choice([1, 4, 12]))
        return (first, first + rng.uniform(0.05, 3))[:count]

    workflows = [
        Workflow(draw(rng, "plain"), Flow),
        Workflow(unguarded("failing"), Saga),
        Workflow(draw(rng, "swallowing"), Flow, cancel_times(rng.choice([1, 2])), rng.random() < 0.5),
        Workflow(unguarded("cancelled"), Saga, cancel_times(1), rng.random() < 0.5),
        Workflow(draw_saga(rng, "saga"), Saga, cancel_times(rng.choice([1, 1, 2])), cancels_children=True),
    ]
    for workflow in workflows:
        stretch(workflow.program, rng)
        mark_compensations(workflow.program)
    return workflows


def stretch(program: Node, rng: Random) -> None:
    """Give each part that takes time a duration of its own, which is far above the network's delay.

    A call that fails always takes time. Otherwise, the number of the runtime's own callbacks would decide whether it
    cuts off another call that takes no time, and no other timing would show that as a race.
    """
    for node in program.walk():
        if node.seconds or node.fails:
            node.seconds = round(max(node.seconds, 0.2) * rng.uniform(0.7, 1.3), 4)


def mark_compensations(program: Node) -> None:
    """Add `UNDO` to the name of each part that stands in an ``except`` or a ``finally``."""
    for node in program.walk():
        if node.kind in ("try", "finally", "compensate", "clean up"):
            for part in node.parts[1].walk():
                part.name = part.name.removesuffix(UNDO) + UNDO


def owners(node: Node, key: str) -> Iterator[tuple[Node, str]]:
    """Yield each part of a program, with the key of the actor whose run plays it."""
    yield node, key
    for part in node.parts:
        yield from owners(part, node.name if node.kind == "child" else key)


class Player:
    """Starts, signals and cancels one workflow, as its user would, and then reads its effects."""

    def __init__(self, log: Log, workflow: Workflow) -> None:
        self._log = log
        self._c = log.c
        self._workflow = workflow
        self._name = workflow.program.name
        self._names = {node.name for node in workflow.program.walk()}
        self._cancellation = WITH_CHILDREN if workflow.cancels_children else CANCELLED
        self._acts_before_upgrade: list[str] = []
        self._answers: list[str] = []

    def _actor(self, key: str) -> Flow:
        return self._c.ref(self._workflow.cls, key)

    def _handle(self) -> RunHandle[str]:
        return RunHandle(self._actor(self._name).run, "k")

    async def play(self, elapsed: float) -> None:
        """Do what the user does, from `elapsed` seconds after the start of the run. End only when cancelled."""
        if not elapsed:
            method: Any = using(self._actor(self._name), idempotency_key="k").run
            await start(method, self._name)
        async with asyncio.TaskGroup() as group:
            for seconds in self._workflow.cancel_times:
                if seconds > elapsed:
                    group.create_task(self._cancel(seconds - elapsed))
                else:
                    self._acts_before_upgrade.append(f"act {self._name} {self._cancellation}")
            for node, key in owners(self._workflow.program, self._name):
                if node.kind == "until" and node.seconds and Random(node.seconds).random() < 0.6:
                    group.create_task(self._signal(node, key))

    async def _cancel(self, delay: float) -> None:
        await asyncio.sleep(delay)
        self._log.timeline.append((self._c.now, self._name, self._cancellation))
        answer = await self._handle().cancel(children=self._workflow.cancels_children)
        self._answers.append(f"answer of cancel() {answer}")

    async def _signal(self, node: Node, key: str) -> None:
        """Make a condition true when the run has waited for some part of its time."""
        await self._c.until(lambda: node.name in self._log.waiting_since, math.inf, "the wait")
        await asyncio.sleep(self._log.waiting_since[node.name] + 0.2 + node.seconds * 0.37 - self._c.now)
        await self._actor(key).signal(node.name)

    async def effects(self) -> list[str]:
        """Return the lines that are compared. The program itself comes first, for whoever reads a difference."""
        return [
            *(f"program {line}" for line in str(self._workflow.program).splitlines()),
            *self._acts_before_upgrade,
            *self._acts(),
            *self._answers,
            *self._outcomes(),
            *await self._states(),
            *await self._run(),
        ]

    def _acts(self) -> list[str]:
        """Return each beginning and end of a try, in the order of time."""
        moments: list[list[str]] = []
        previous = 0.0
        for time, name, what in self._log.timeline:
            if name in self._names:
                if time > previous + MOMENT:
                    moments.append([])
                moments[-1].append(f"act {name} {what}")
                # A cancellation stands alone, so that it comes before the acts that it causes.
                previous = 0.0 if what.startswith(CANCELLED) else time
        return [line for moment in moments for line in sorted(moment)]

    def _outcomes(self) -> list[str]:
        """Return what each part has returned or raised in the handler, and which handlers have not ended."""
        lines: list[str] = []
        for (name, _), passes in self._log.passes.items():
            if name in self._names:
                lines += [f"outcome {part} {what}" for part, what in passes[-1].seen]
                lines.append(f"handler {name} {'has ended' if passes[-1].has_ended else 'goes on'}")
        return sorted(lines)

    async def _states(self) -> list[str]:
        """Return the marks that steps have left in the saved states of actors."""
        marks: list[str] = []
        for key in {key for _, key in owners(self._workflow.program, self._name)}:
            state = await self._c.read(self._actor(key))
            marks += state.marks if state else []
        for cls in (Register, SharedRegister):
            marks += await self._c.read(self._c.ref(cls, self._name)) or []
        return [f"saved {mark}" for mark in sorted(marks)]

    async def _run(self) -> list[str]:
        """Return what the run's handle says."""
        handle = self._handle()
        status = await handle.status()
        lines = sorted(
            f"step {step.name} {step.kind} {step.status}, tries: {step.tries}, error: {step.error}"
            for step in await handle.steps()
        )
        lines.append(f"status {status}")
        if status in ("done", "failed", "cancelled"):
            page = await followed(self._handle)
            lines += sorted(f"items {step} {items}" for step, items in page.items())
            try:
                lines.append(f"result {await handle.result()}")
            except Exception as error:
                lines.append(f"result raises {type(error).__name__}")
        return lines


class Scene:
    """The workflows of a seed, in one simulation."""

    def __init__(self, seed: int) -> None:
        rng = Random(seed)
        self._setting = setting_of(seed)
        self._workflows = draw_workflows(rng)
        self._killed_after = rng.uniform(0.1, rng.choice([2, 6, 15]))

    @contextlib.asynccontextmanager
    async def _playing(self, c: Cluster, elapsed: float = 0.0) -> AsyncIterator[list[Player]]:
        """Let a `Player` use each workflow for as long as the block lasts."""
        players = [Player(actors.log, workflow) for workflow in self._workflows]
        await asyncio.sleep(FIRST_START - c.now)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(player.play(elapsed)) for player in players]
            yield players
            for task in tasks:
                task.cancel()

    def _prepare(self, c: Cluster) -> Log:
        c.sim.network.quality = FAST
        actors.log = Log(c, {node.name: node for one in self._workflows for node in one.program.walk()})
        return actors.log

    async def _finish(self, c: Cluster, elapsed: float = 0.0) -> Effects:
        async with self._playing(c, elapsed) as players:
            while c.now < TIME_LIMIT:
                await asyncio.sleep(3)
                if await self._have_ended(c):
                    break
            await asyncio.sleep(3)  # a step that has lost a race may still be under way
        return {one.program.name: await player.effects() for one, player in zip(self._workflows, players, strict=True)}

    async def _have_ended(self, c: Cluster) -> bool:
        for cls in (Flow, Saga):
            async for found in c.runs(cls):
                if found.status not in ("done", "failed", "cancelled"):
                    return False
        return True

    async def play(self) -> Effects:
        """Play the workflows from their start to their end."""
        count = 2 if self._setting == "two nodes" else 1
        async with cluster(count, replay=self._setting == "replay", **OPTIONS) as c:
            self._prepare(c)
            return await self._finish(c)

    async def begin(self) -> bytes:
        """Play the workflows until their node is killed, and return the journal of the store."""
        journal = Journal()
        async with cluster(1, store=journal.store, **OPTIONS) as c:
            self._prepare(c)
            async with self._playing(c):
                await asyncio.sleep(self._killed_after)
            await c.kill(0)
        return journal.dump()

    async def resume(self, journal: bytes) -> Effects:
        """Play the rest of the workflows, from the journal that `begin` has returned."""
        store = await restore(journal)
        async with cluster(0, store=store, **OPTIONS) as c:
            self._prepare(c).is_released = True
            await c.step_date(FIRST_START + self._killed_after)
            await c.add()
            return await self._finish(c, self._killed_after)


def setting_of(seed: int) -> str:
    """Return which of the `SETTINGS` a seed has."""
    return SETTINGS[seed % len(SETTINGS)]


def begin(seed: int, file: str) -> None:
    """If the seed has an upgrade, play its first part, and save the store to a file."""
    if setting_of(seed) == "upgrade":
        Path(file).write_bytes(run(Scene(seed).begin, seed, profile=CALM, drifts=False))


def record(seed: int, timing: int, file: str) -> Effects:
    """Play the workflows of a seed. Each `timing` decides races in its own way. An upgrade goes on from `file`."""
    scene = Scene(seed)
    main = (lambda: scene.resume(Path(file).read_bytes())) if setting_of(seed) == "upgrade" else scene.play
    return run(main, seed + 1000 * timing, profile=CALM, drifts=False)

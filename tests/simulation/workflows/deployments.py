"""Deploys changed code under drawn workflows while they run, and holds what they do against the promise of `strict`.

The promise: a strict run acts only if its replay has matched its history. It is never blocked by unchanged code, by a
change ahead of it or by one behind `patched`, and a blocked run goes on when the former code is deployed again.

    python -m tests.simulation.workflows.deployments --first 0 --count 100

With `--default` the workflows are not strict, and deployments only add steps. That mode promises less, and a few seeds
fail; runtime/durable/workflows/replay/deviations.py lists the kinds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import copy
import itertools
import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ringcast import RunCancelled, RunHandle, handler, start, using
from ringcast.testing import Cluster, cluster, run
from tests.simulation.workflows import actors, rollbacks
from tests.simulation.workflows.actors import Flow, Log, Player, Trace
from tests.simulation.workflows.handles import Violation
from tests.simulation.workflows.programs import CALLS, SIDE_BY_SIDE, SIGNALLING, Node, draw

WORKFLOWS = 10
"""The workflows of one seed."""

STEPS = (*CALLS, "sleep", "until")
"""The kinds of parts that have a record under their name."""

EDITS = ("add", "add", "add tasks", "add beside", "drop", "rename", "swap", "other way", "other time")


@dataclass
class Execution(Trace):
    """What one execution has seen, and which parts it has entered."""

    is_after_any_change: bool = False
    entered: set[str] = field(default_factory=set[str])


@dataclass
class Workflow:
    """One run and the code that is deployed for it: a program for each of its rounds."""

    rounds: list[Node]
    executions: defaultdict[int, list[Execution]] = field(default_factory=lambda: defaultdict(list))
    has_any_change: bool = False

    def parts(self) -> list[Node]:
        return [part for program in self.rounds for part in program.walk()]


workflows: dict[str, Workflow] = {}


class Deployed(Flow, name="workflows.Deployed"):
    @handler(resumable=True, strict=True)
    async def strict(self, round: int) -> None:
        workflow = workflows[self.context.key]
        execution = Execution(is_after_any_change=workflow.has_any_change)
        workflow.executions[round].append(execution)
        player = DeployedPlayer(self, execution, is_released=False)
        with contextlib.suppress(Exception):
            await player.play(workflow.rounds[round])
        for number in range(100 * (round + 1 < len(workflow.rounds))):
            try:
                with contextlib.suppress(RuntimeError):  # the losers of a race are still in their steps
                    await self.context.continue_as_new(round + 1)
            except RunCancelled:
                return
            with contextlib.suppress(Exception):
                await self.context.sleep(5, name=f"stragglers {number}")

    @handler(resumable=True)
    async def default(self, round: int) -> None:
        await self.strict(round)


@dataclass
class DeployedPlayer(Player):
    """Also plays what deployments add. An added part leaves no mark in the trace."""

    async def play(self, node: Node) -> str:
        assert isinstance(self.trace, Execution)
        self.trace.entered.add(node.name)
        if node.kind not in ("patched", "added", "added tasks"):
            return await super().play(node)
        context = self.flow.context
        if sum(part.kind.startswith("added") for part in workflows[context.key].parts()) > 1:
            # One statement plays them all, and so looks like one in a loop.
            for name in (node.name, f"{node.name} a", f"{node.name} b"):
                context.is_recorded(name)
        if node.kind == "added tasks":
            await asyncio.gather(*(context.step(f"{node.name} {side}", asyncio.sleep, node.seconds) for side in "ab"))
        elif node.kind == "added" or await context.patched(node.name):
            await context.step(node.name, asyncio.sleep, node.seconds)
        return await self.play(node.parts[0])


class Editor:
    """Changes the code of one workflow."""

    def __init__(self, rng: Random, name: str) -> None:
        self._rng = rng
        self._names = (f"{name}.new{number}" for number in itertools.count())

    def _node(self, kind: str, *parts: Node) -> Node:
        node = Node(kind, next(self._names), self._rng.choice([0, 0.5, 2]), parts=list(parts))
        actors.log.nodes[node.name] = node
        return node

    def _places(self, tree: Node) -> list[tuple[Node, int]]:
        return [(node, index) for node in tree.walk() for index in range(len(node.parts))]

    def put_in_front(self, tree: Node, kind: str) -> None:
        """Put a part of a kind in front of a step, or of the timer around a step."""
        kinds = (*STEPS, "timeout", "wait_for", "wait a while")
        parent, index = self._rng.choice(
            [(node, index) for node, index in self._places(tree) if node.parts[index].kind in kinds]
        )
        parent.parts[index] = self._node(kind, parent.parts[index])

    def edit(self, tree: Node) -> None:
        """Make any one change below the top of a tree."""
        rng = self._rng
        parent, index = rng.choice(self._places(tree))
        old = parent.parts[index]
        added = self._node(rng.choice(["function", "method", "ask", "sleep", "pause"]))
        match rng.choice(EDITS):
            case "add":
                parent.parts[index] = self._node("sequence", *rng.sample([added, old], 2))
            case "add tasks":
                parent.parts[index] = self._node("added tasks", old)
            case "add beside":
                parent.parts[index] = self._node("gather", *rng.sample([added, old], 2))
            case "drop":
                parent.parts[index] = self._node("sequence")
            case "rename":
                parent.parts[index] = added
            case "swap":
                rng.shuffle(parent.parts)
            case "other way" if old.kind in SIDE_BY_SIDE:
                old.kind = rng.choice([*SIDE_BY_SIDE, "sequence"])
            case _:
                old.seconds = rng.choice([0.5, 3, 20])

    def edit_ahead(self, workflow: Workflow) -> None:
        """Change a part that no execution has come to."""
        entered = {name for its in workflow.executions.values() for execution in its for name in execution.entered}
        for program in workflow.rounds:
            count = len(list(itertools.takewhile(lambda part: _is_entered(part, entered), program.parts)))
            if count < len(program.parts) and not any(_is_entered(part, entered) for part in program.parts[count:]):
                rest = Node("sequence", "", parts=program.parts[count:])
                self.edit(rest)
                program.parts[count:] = rest.parts


def _is_entered(part: Node, entered: set[str]) -> bool:
    return any(node.name in entered for node in part.walk())


def _draw_round(rng: Random, name: str) -> Node:
    program = draw(rng, name, SIDE_BY_SIDE + SIGNALLING)
    for node in program.walk():
        node.release = None
        node.kind = "sequence" if node.kind == "child" else node.kind
    actors.log.nodes |= {node.name: node for node in program.walk()}
    return program


class DeploymentTrial:
    """One node, with the workflows and the deployments of a seed."""

    def __init__(self, c: Cluster, seed: int, count: int, *, is_strict: bool) -> None:
        self.c = c
        self.rng = Random(seed)
        self.is_strict = is_strict
        self.violations: list[Violation] = []
        actors.log = Log(c)
        workflows.clear()
        for name in (f"w{number}" for number in range(count)):
            workflows[name] = Workflow(
                [_draw_round(self.rng, f"{name}r{n}") for n in range(self.rng.choice([1, 1, 2]))]
            )
        self.editors = {name: Editor(self.rng, name) for name in workflows}

    def _method(self, name: str) -> Any:
        ref = using(self.c.ref(Deployed, name), idempotency_key="k")
        return ref.strict if self.is_strict else ref.default

    async def play(self) -> list[Violation]:
        """Return the promises that were broken."""
        rng = self.rng
        for name in workflows:
            await start(self._method(name), 0)
        for _ in range(2):
            await asyncio.sleep(rng.choice([0.001, 0.5, 1.001, 3, 7]))
            if self.is_strict:
                await RunHandle(self._method(rng.choice(list(workflows))), "k").cancel()
            await self._deploy_harmless_changes()
        await asyncio.sleep(rng.choice([0.5, 3, 7, 12]))
        self._expect_no_block("blocked-without-cause")
        if self.is_strict:
            await self._deploy_any_changes_and_roll_back()
        await self._run_until_quiet()
        self.violations += [("run-stopped", f"{name}: {it}") for name, it in await self._statuses() if it != "done"]
        return [*self.violations, *actors.log.violations, *self._decisions()]

    async def _deploy_harmless_changes(self) -> None:
        # A method step that a crash cuts off leaves no record, so `patched` cannot know that it had started.
        is_crash = self.is_strict and self.rng.random() < 0.4
        await (self.c.kill if is_crash else self.c.leave)(0)
        for name, workflow in workflows.items():
            program = self.rng.choice(workflow.rounds)
            change = self.rng.choice(["none", "ahead", "in front"])
            if change == "ahead" and self.is_strict:
                self.editors[name].edit_ahead(workflow)
            elif change != "none" and not is_crash:
                kind = "patched" if self.is_strict else self.rng.choice(["added", "added tasks"])
                self.editors[name].put_in_front(program, kind)
        await self._restart()

    async def _deploy_any_changes_and_roll_back(self) -> None:
        await self.c.leave(0)
        former = {name: copy.deepcopy(workflow.rounds) for name, workflow in workflows.items()}
        for name, workflow in workflows.items():
            workflow.has_any_change = True
            for program in workflow.rounds * self.rng.choice([1, 1, 2]):
                self.editors[name].edit(program)
        effects = {step: len(ids) for step, ids in actors.log.effects.items()}
        await self._restart()
        await self._run_until_quiet()

        blocked = [found.key async for found in self.c.runs(Deployed, status="blocked")]
        await self.c.leave(0)
        for name in blocked:
            workflows[name].rounds = former[name]
            acted = [step for step, ids in actors.log.effects.items() if len(ids) > effects.get(step, 0)]
            if any(step.startswith((f"{name}r", f"{name}.")) for step in acted):
                self.violations.append(("blocked-after-acting", name))
        self.c.sim.log.clear()
        await self._restart()

    async def _restart(self) -> None:
        await self.c.start(0)
        await self._statuses()  # which wakes each actor

    async def _statuses(self) -> list[tuple[str, str | None]]:
        found = await asyncio.gather(*(RunHandle(self._method(name), "k").status() for name in workflows))
        return list(zip(workflows, found, strict=True))

    async def _run_until_quiet(self) -> None:
        """Wait until each run has ended or is blocked."""
        for _ in range(60):
            await asyncio.sleep(10)
            if all([found.status in ("done", "blocked") async for found in self.c.runs(Deployed)]):
                return

    def _expect_no_block(self, kind: str) -> None:
        self.violations += [(kind, str(entry)) for entry in self.c.sim.log if entry.event == "a run cannot go on"]

    def _decisions(self) -> Iterator[Violation]:
        """An execution that acts has seen what the earlier ones had seen when they acted."""
        for name, workflow in workflows.items():
            for executions in workflow.executions.values():
                for earlier, later in itertools.combinations(executions, 2):
                    past = earlier.seen[: earlier.acted_on]
                    seen = later.seen
                    if later.is_after_any_change:  # the parts around the steps may be others now
                        past, seen = _steps_in(past), _steps_in(seen)
                    if later.acted_on and seen[: len(past)] != past:
                        at = next((n for n, pair in enumerate(zip(past, seen, strict=False)) if len(set(pair)) > 1), 0)
                        yield "other-past", f"{name} at {at}: {past[at : at + 3]}, then {seen[at : at + 3]}"


def _steps_in(seen: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the steps whose outcomes an execution has got, in their order."""
    return [(name, "") for name, _ in seen if actors.log.nodes[name].kind in STEPS]


def violations(seed: int, count: int = WORKFLOWS, *, is_strict: bool = True) -> list[Violation]:
    """Play the workflows and the deployments of a seed."""

    async def main() -> list[Violation]:
        async with cluster(1, hosts=[actors.__name__, __name__]) as c:
            return await DeploymentTrial(c, seed, count, is_strict=is_strict).play()

    return run(main, seed, limit=3000)


def main() -> int:
    parser = argparse.ArgumentParser(description="Play generated workflows under deployments.")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=100, help=f"seeds, of {WORKFLOWS} workflows each")
    parser.add_argument("--default", action="store_true", help="without strict=True")
    parser.add_argument("--rollbacks", action="store_true", help="roll patches back, without strict=True")
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "critical")
    failed = 0
    for seed in range(options.first, options.first + options.count):
        found = rollbacks.violations(seed) if options.rollbacks else violations(seed, is_strict=not options.default)
        if found:
            failed += 1
            print(
                f"replay it with: {'--rollbacks ' * options.rollbacks}--first {seed} --count 1",
                *found[:8],
                sep="\n  ",
                flush=True,
            )
    print(f"{options.count - failed} of {options.count} seeds are clean, with {WORKFLOWS} workflows each")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())

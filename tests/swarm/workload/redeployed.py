"""Workflows whose steps are added, moved and renamed while they run.

All simulated processes share their code, so a run's code is data here. An activation keeps the code that it has started
with, and a deployment stops the activation, as the restart of its node would.
"""

from __future__ import annotations

import asyncio
import contextlib
from random import Random

from ringcast import DurableActor, Node, handler, start
from ringcast.testing import Cluster

from ..record import RedeployedRun, Step, record
from .actors import TIRELESS
from .operations import ERRORS, attempt

KINDS = ("quick", "quick", "slow", "cancelled")
SECONDS = {"quick": 0.01, "slow": 0.4, "cancelled": 1.0}
"""How long each kind of step would take."""

CANCELLED_AFTER = 0.2
WAIT = 1.0
ENDS_WITHIN = 60.0

Code = list[list[Step]]


class Voyage(DurableActor[None], name="swarm.Voyage", idle_after=0.5, supervision=TIRELESS):
    async def on_start(self) -> None:
        self._run = record.redeployed_runs[int(str(self.context.key))]
        self._code = self._run.code
        self._is_repaired = self._run.is_repaired

    async def wake(self) -> None: ...

    @handler(resumable=True)
    async def travel(self) -> None:
        for group in self._code:
            await asyncio.gather(*map(self._step, group))
        await self.context.step("end", _end, self._run)

    async def _step(self, step: Step) -> None:
        name = self._name_of(step)
        self._run.asked_for.add(name)
        if step.kind == "wait":
            await self.context.sleep(WAIT, name=name)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CANCELLED_AFTER if step.kind == "cancelled" else None):
                result = await self.context.step(name, _work, self._run, step)
                if type(result) is str:  # A look-ahead gets a placeholder, and `isinstance` would decide by that.
                    self._run.done.add(step.work)

    def _name_of(self, step: Step) -> str:
        """Return a step's name. Repaired code keeps the latest one that the run has recorded."""
        recorded = [name for name in step.names if self._is_repaired and self.context.is_recorded(name)]
        return (recorded or step.names)[-1]


async def _work(run: RedeployedRun, step: Step) -> str:
    if step.work in run.done:
        run.repeated.append(step.work)
    record.worked()
    await asyncio.sleep(SECONDS[step.kind])
    return step.work


async def _end(run: RedeployedRun) -> None:
    run.has_ended = True


def _new_step(rng: Random, work: str) -> Step:
    return Step(rng.choice(KINDS), (work,))


def _first_code(rng: Random) -> Code:
    code: Code = []
    for stage in range(3):
        code.append([_new_step(rng, f"work {stage}.{number}") for number in range(rng.choice([1, 1, 2]))])
        code.append([Step("wait", (f"wait {stage}",))])
    return code


def _edited(code: Code, rng: Random, label: str) -> Code:
    """Return the code with one step added, moved or renamed. A step gets a place of its own, or one beside others."""
    groups = [list(group) for group in code]
    edit = rng.choice(["add", "move", "rename"])
    home, step = rng.choice([(group, step) for group in groups for step in group if step.kind != "wait"])
    if edit == "rename":
        home[home.index(step)] = Step(step.kind, (*step.names, f"{step.work} as {label}"))
        return groups
    if edit == "move":
        home.remove(step)
    else:
        step = _new_step(rng, f"work {label}")
    place = rng.randrange(len(groups))
    if rng.random() < 0.5:
        groups[place].append(step)
    else:
        groups.insert(place, [step])
    return [group for group in groups if group]


async def _restart(node: Node, run: RedeployedRun) -> None:
    voyage = node.ref(Voyage, run.id)
    await node.stop(voyage)
    await voyage.wake()


async def run_and_deploy(node: Node, rng: Random) -> None:
    run = RedeployedRun(code=_first_code(rng))
    record.redeployed_runs[run.id] = run
    with attempt(run):
        await start(node.ref(Voyage, run.id).travel)
    for release in range(rng.choice([1, 2, 3])):
        await asyncio.sleep(rng.uniform(0, 2))
        for number in range(rng.choice([1, 2])):
            run.code = _edited(run.code, rng, f"{release}-{number}")
        await _restart(node, run)


async def repair_and_wait(c: Cluster) -> None:
    """Deploy code that fits to the runs which may rightly be blocked, and wait until all runs have ended."""

    async def repair(node: Node) -> None:
        for run in record.redeployed_runs.values():
            if run.is_owed and run.has_met_a_former_name and not run.is_repaired:
                run.is_repaired = True
                with contextlib.suppress(*ERRORS):  # The check finds a run that stays blocked.
                    await _restart(node, run)

    end = c.now + ENDS_WITHIN
    while c.now < end and any(run.is_owed for run in record.redeployed_runs.values()):
        await c.running[0].run(repair)
        await asyncio.sleep(1)
